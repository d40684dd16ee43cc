//! Runs Nagios plugins, and turns their status and their performance data into series.
//!
//! The exit code is the status. The output has this form, where only the text is required:
//!
//! ```text
//!   DISK OK - free space: 77 GB | /=15GB;200;250;0;270
//!   more text
//!   more text | 'next label'=1s
//!   last=2c
//! ```

use crate::plugin::Plugin;
use crate::program::{Account, Group, Output, ProgramError, TIME_LIMIT};
use crate::sample::{Reading, quote};
use std::collections::BTreeMap;

/// The names of the exit codes 0 to 3.
const STATUS_NAMES: [&str; 4] = ["OK", "WARNING", "CRITICAL", "UNKNOWN"];

/// The status of a check that could not determine its result.
const STATUS_UNKNOWN: u8 = 3;

/// The maximum length of a check's name, in bytes. It is a label of each of its series.
const NAME_BYTES_MAX: usize = 100;

/// A Nagios plugin with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NagiosCheck {
    name: String,
    program: String,
    arguments: Vec<String>,
    user: Option<String>,
    groups: Vec<Group>,
}

/// The reason why a Nagios check is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCheck {
    /// The name is empty, too long, or has unusual characters.
    #[error("the name must have 1 to {NAME_BYTES_MAX} letters, digits, `_`, `-` or `.`")]
    Name,
    /// The command cannot be split into words.
    #[error("the command has an unclosed quotation mark, or ends in a backslash")]
    Quoting,
    /// The command does not begin with an absolute path.
    #[error(
        "the command must begin with an absolute path, such as /usr/lib/nagios/plugins/check_load"
    )]
    Program,
}

impl NagiosCheck {
    /// Creates the check `name`. `command` is split into words as a shell would, but no shell runs
    /// it. Without `user`, it runs as `nobody`. `group` is a supplementary group.
    ///
    /// Fails if the name or the command is malformed. The program and the accounts do not have to
    /// exist yet.
    pub fn new(
        name: &str,
        command: &str,
        user: Option<String>,
        group: Option<String>,
    ) -> Result<Self, InvalidCheck> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
            return Err(InvalidCheck::Name);
        }

        let mut words = shlex::split(command).ok_or(InvalidCheck::Quoting)?.into_iter();
        let program = words.next().filter(|program| program.starts_with('/'));
        Ok(Self {
            name: name.into(),
            program: program.ok_or(InvalidCheck::Program)?,
            arguments: words.collect(),
            user,
            groups: group.into_iter().map(|name| Group { name, is_optional: false }).collect(),
        })
    }

    async fn execute(&self) -> Result<Output, ProgramError> {
        let account = Account::find(self.user.as_deref(), &self.groups).await?;
        account.check_program(&self.program)?;

        let mut command = account.command(&self.program, &BTreeMap::new());
        command.args(&self.arguments);
        account.run(command, TIME_LIMIT).await
    }
}

impl Plugin for NagiosCheck {
    async fn run(&mut self) -> Reading {
        let result = self.execute().await;
        interpret(&self.name, result)
    }
}

/// Returns the series of the check `name`. A status other than OK is also reported as a problem,
/// which carries the plugin's explanation to the masters.
fn interpret(name: &str, result: Result<Output, ProgramError>) -> Reading {
    let mut reading = Reading::new(format!("nagios check {name:?}"));
    let (status, stdout) = match result {
        Ok(output) => (report_status(&output, &mut reading), output.stdout),
        Err(error) => {
            reading.report(error);
            (STATUS_UNKNOWN, String::new())
        }
    };
    reading.gauge("nagios_status", &[("check", name)], status.into());

    // Performance data follows the `|` of the first line, and the first `|` of all other lines.
    let (first_line, other_lines) = stdout.split_once('\n').unwrap_or((stdout.as_str(), ""));
    for part in [first_line, other_lines] {
        if let Some((_, data)) = part.split_once('|') {
            add_performance_data(name, data, &mut reading);
        }
    }
    reading
}

/// Returns the status of a check that has exited, and reports it unless it is OK.
fn report_status(output: &Output, reading: &mut Reading) -> u8 {
    let code = output.status.code().and_then(|code| u8::try_from(code).ok());
    let Some(status) = code.filter(|code| *code <= STATUS_UNKNOWN) else {
        reading.report(output.describe_failure());
        return STATUS_UNKNOWN;
    };

    if status > 0 {
        let status_name = STATUS_NAMES[usize::from(status)];
        let text = output.stdout.split(['|', '\n']).next().unwrap_or_default().trim();
        if text.is_empty() {
            reading.report(format_args!("{status_name}: {}", output.describe_failure()));
        } else if text.contains(status_name) {
            reading.report(text);
        } else {
            reading.report(format_args!("{status_name}: {text}"));
        }
    }
    status
}

/// Adds a series for each item of `data`, and reports the first item that is malformed.
fn add_performance_data(check: &str, data: &str, reading: &mut Reading) {
    for item in split_items(data) {
        let Some((label, value, unit)) = parse_item(item) else {
            reading.report(format_args!(
                "it printed the performance data {}; expected label=value",
                quote(item)
            ));
            continue;
        };

        let (unit_name, value) = to_base_unit(value, unit);
        let labels = [("check", check), ("label", label.as_str()), ("unit", unit_name)];
        if unit == "c" {
            reading.counter("nagios_perfdata_total", &labels, value);
        } else {
            reading.gauge("nagios_perfdata", &labels, value);
        }
    }
}

/// Splits performance data at the white space that is not inside single quotation marks.
fn split_items(data: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let is_separator = move |character: char| {
        is_quoted ^= character == '\'';
        !is_quoted && character.is_whitespace()
    };
    data.split(is_separator).filter(|item| !item.is_empty())
}

/// Parses `'label'=value[unit];warning;critical;min;max` into its label, value and unit.
fn parse_item(item: &str) -> Option<(String, f64, &str)> {
    let (label, fields) = item.rsplit_once('=')?;
    let unquoted = label.strip_prefix('\'').and_then(|label| label.strip_suffix('\''));
    let label = unquoted.unwrap_or(label).replace("''", "'");

    // `U` stands for a value that could not be determined.
    let measurement = fields.split(';').next()?;
    if measurement == "U" {
        return Some((label, f64::NAN, ""));
    }

    let digits_end = measurement.rfind(|character: char| character.is_ascii_digit())? + 1;
    let (number, unit) = measurement.split_at(digits_end);
    Some((label, number.replace(',', ".").parse().ok()?, unit))
}

/// Converts `value` from a plugin's `unit`, and returns the name of the base unit with the result.
fn to_base_unit(value: f64, unit: &str) -> (&'static str, f64) {
    // The plugins' guidelines leave the size of a KB open. `check_disk` and `check_swap` mean 1024.
    let bytes = |power: i32| ("bytes", value * 1024f64.powi(power));
    match unit {
        "%" => ("percent", value),
        "s" => ("seconds", value),
        "ms" => ("seconds", value / 1e3),
        "us" => ("seconds", value / 1e6),
        "B" => bytes(0),
        "KB" | "kB" | "KiB" => bytes(1),
        "MB" | "MiB" => bytes(2),
        "GB" | "GiB" => bytes(3),
        "TB" | "TiB" => bytes(4),
        _ => ("number", value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    fn read(code: i32, stdout: &str) -> Reading {
        let status = ExitStatus::from_raw(code << 8);
        interpret("c", Ok(Output { status, stdout: stdout.into(), stderr: String::new() }))
    }

    #[test]
    fn performance_data_of_all_lines_is_converted_to_base_units() {
        let reading = read(
            0,
            "OK | /=2KB;5;6;0;9 'it''s a=b'=-1,5ms\nmore text\nmore | loss=3% lost=U;1\nsent=7c\n",
        );

        assert_eq!(reading.problem, None);
        assert_eq!(
            reading.lines(),
            [
                r#"nagios_status{check="c"} 0"#,
                r#"nagios_perfdata{check="c",label="/",unit="bytes"} 2048"#,
                r#"nagios_perfdata{check="c",label="it's a=b",unit="seconds"} -0.0015"#,
                r#"nagios_perfdata{check="c",label="loss",unit="percent"} 3"#,
                r#"nagios_perfdata{check="c",label="lost",unit="number"} NaN"#,
                r#"nagios_perfdata_total{check="c",label="sent",unit="number"} 7"#,
            ]
        );
    }

    #[test]
    fn a_status_other_than_ok_is_reported_with_its_text() {
        for (code, stdout, status, problem) in [
            (1, "LOAD WARNING - 9.1|load=9.1\n", 1.0, "LOAD WARNING - 9.1"),
            (2, "Connection refused\n", 2.0, "CRITICAL: Connection refused"),
            (2, "", 2.0, "CRITICAL: it failed (exit status: 2) and printed nothing"),
            (127, "oops\n", 3.0, "it failed (exit status: 127) and printed \"oops\""),
        ] {
            let reading = read(code, stdout);

            assert_eq!(reading.values[0].1, status);
            assert_eq!(reading.problem.as_deref(), Some(problem));
        }
    }

    #[test]
    fn malformed_performance_data_is_reported_and_the_rest_is_kept() {
        let reading = read(0, "OK | nonsense a=b good=1\n");

        assert_eq!(reading.values.len(), 2);
        assert!(reading.problem.unwrap().contains("\"nonsense\""));
    }

    #[test]
    fn malformed_checks_are_refused() {
        let error = |name, command| NagiosCheck::new(name, command, None, None).unwrap_err();

        assert_eq!(error("two words", "/bin/true"), InvalidCheck::Name);
        assert_eq!(error("a", "/bin/echo 'open"), InvalidCheck::Quoting);
        assert_eq!(error("a", "check_load"), InvalidCheck::Program);
        assert_eq!(error("a", ""), InvalidCheck::Program);
    }
}
