//! Compatibility with Salt's command lines. When this program is invoked as `salt`, `salt-key`,
//! `salt-run`, `salt-cp` or `salt-call`, it accepts Salt's flags and prints Salt's output.
//!
//! The file name in `argv[0]` selects the command. Each command has a module for its flags, prompts
//! and exit codes, and talks to the masters through the same [`Session`] as `saltern` does. The
//! module [`form`] formats values as Salt's outputters do, without any I/O.
//!
//! These commands use the master that `--config-dir` configures, or the masters in `SALTERN_SERVER`
//! and the related variables, or else the socket of this machine's master. A Salt flag that Saltern
//! does not support is never ignored. It is rejected with the explanation in its
//! [`UnsupportedFlag`].
//!
//! `ops/docs/reference/differences-from-salt.md` lists the intended differences from Salt. The
//! tests read that page: the output must equal each transcript of stock Salt byte for byte, unless
//! the page gives a replacement.
//!
//! This module emulates only these five programs, and adds no commands of its own to them.

mod config_dir;
pub mod form;
mod salt;
mod salt_call;
mod salt_cp;
mod salt_key;
mod salt_run;

use crate::cli::{CliError, EXIT_PIPE, EXIT_USAGE, GlobalOptions, Session};
use crate::output::{ColorWhen, Format, Screen};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser};
use saltern_pubsub::stdio;
use saltern_wire::io::Entropy;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

/// One of Salt's programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaltCommand {
    /// `salt`, which runs functions on minions.
    Salt,
    /// `salt-key`, which lists, accepts, rejects and deletes minion keys.
    SaltKey,
    /// `salt-run`, which runs runners: functions that concern the masters.
    SaltRun,
    /// `salt-call`, which runs a function on this machine.
    SaltCall,
    /// `salt-cp`, which copies files to minions.
    SaltCp,
}

impl SaltCommand {
    /// All Salt programs that Saltern emulates.
    pub const ALL: [Self; 5] =
        [Self::Salt, Self::SaltKey, Self::SaltRun, Self::SaltCall, Self::SaltCp];

    /// Returns the program's file name, such as `salt-key`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Salt => "salt",
            Self::SaltKey => "salt-key",
            Self::SaltRun => "salt-run",
            Self::SaltCall => "salt-call",
            Self::SaltCp => "salt-cp",
        }
    }

    /// Returns the unsupported flags that are specific to this Salt program. Those common to all
    /// programs are in [`REFUSED_BY_ALL`].
    pub fn unsupported_flags(self) -> &'static [UnsupportedFlag] {
        match self {
            Self::Salt => salt::REFUSED,
            Self::SaltKey => salt_key::REFUSED,
            Self::SaltRun => salt_run::REFUSED,
            Self::SaltCall => salt_call::REFUSED,
            Self::SaltCp => salt_cp::REFUSED,
        }
    }

    /// Returns the clap definition of the program's command line.
    pub fn command(self) -> clap::Command {
        match self {
            Self::Salt => salt::Arguments::command(),
            // In `salt-key`, `-l` means `--list`, so `--log-level` loses its short form.
            Self::SaltKey => salt_key::Arguments::command()
                .mut_arg("log_level", |argument| argument.short(clap::builder::Resettable::Reset)),
            Self::SaltRun => salt_run::Arguments::command(),
            Self::SaltCall => salt_call::Arguments::command(),
            Self::SaltCp => salt_cp::Arguments::command(),
        }
    }
}

/// A Salt flag that Saltern does not support, with advice for the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnsupportedFlag {
    /// All spellings of the flag, and of related flags that get the same advice.
    pub flags: &'static [&'static str],
    /// The reason why the flag is unsupported, or the alternative to use.
    pub instead: &'static str,
}

/// The flags that all of Salt's programs accept and that Saltern supports in none of them.
pub const REFUSED_BY_ALL: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["--saltfile"],
        instead: "Saltern does not read Salt's configuration; set SALTERN_SERVER to choose the \
                  masters",
    },
    UnsupportedFlag {
        flags: &[
            "-a",
            "--auth",
            "--eauth",
            "--external-auth",
            "-T",
            "--make-token",
            "--username",
            "--password",
        ],
        instead: "external authentication is not supported; set SALTERN_TOKEN_FILE to a file with \
                  an API token",
    },
    UnsupportedFlag { flags: &["-V", "--versions-report"], instead: "use --version" },
    UnsupportedFlag {
        flags: &["--hard-crash"],
        instead: "there are no Python tracebacks to show; remove the option",
    },
    UnsupportedFlag {
        flags: &["--config-dump"],
        instead: "use `saltern config get` to show the cluster settings",
    },
];

/// Returns the Salt program that the file name in `program_path` (usually `argv[0]`) denotes, or
/// `None` for any other name.
pub fn salt_command_from_path(program_path: &str) -> Option<SaltCommand> {
    let name = Path::new(program_path).file_name()?.to_str()?;
    SaltCommand::ALL.into_iter().find(|salt_command| salt_command.name() == name)
}

/// Options that Salt's programs have in common.
#[derive(Debug, Clone, clap::Args)]
pub struct CommonOptions {
    /// The directory of Saltern's configuration. salt-call reads its minion.yaml. The other
    /// programs connect to the socket that its master.yaml names
    #[arg(short, long, value_name = "DIR")]
    pub config_dir: Option<std::path::PathBuf>,
    /// The output format
    #[arg(
        long = "out",
        visible_alias = "output",
        value_name = "OUTPUTTER",
        help_heading = "Output Options"
    )]
    pub out: Option<form::Outputter>,
    /// Indent JSON by this many spaces; a negative number prints it on one line
    #[arg(
        long,
        visible_alias = "output-indent",
        value_name = "N",
        allow_negative_numbers = true,
        help_heading = "Output Options"
    )]
    pub out_indent: Option<i32>,
    /// Write the result to this file
    #[arg(
        long,
        visible_alias = "output-file",
        value_name = "FILE",
        help_heading = "Output Options"
    )]
    pub out_file: Option<std::path::PathBuf>,
    /// Append to the --out-file instead of overwriting it
    #[arg(
        long,
        visible_alias = "output-file-append",
        requires = "out_file",
        help_heading = "Output Options"
    )]
    pub out_file_append: bool,
    /// Options for displaying the returns of state runs.
    #[command(flatten)]
    pub states: crate::output::highstate::Highstate,
    /// Do not use colours
    #[arg(long, visible_alias = "no-colour", help_heading = "Output Options")]
    pub no_color: bool,
    /// Use colours even if the output is not a terminal
    #[arg(
        long,
        visible_alias = "force-colour",
        conflicts_with = "no_color",
        help_heading = "Output Options"
    )]
    pub force_color: bool,
    /// The log level. At info, salt-call prints each state as it starts. The other programs ignore
    /// this option
    #[arg(short, long, value_name = "LEVEL", help_heading = "Logging Options")]
    pub log_level: Option<String>,
    /// Accepted for compatibility with scripts, and ignored
    #[arg(long, value_name = "FILE", help_heading = "Logging Options")]
    pub log_file: Option<String>,
    /// Accepted for compatibility with scripts, and ignored
    #[arg(long, value_name = "LEVEL", help_heading = "Logging Options")]
    pub log_file_level: Option<String>,
}

impl CommonOptions {
    /// Returns whether standard output must contain a single JSON document and nothing else.
    fn is_json(&self) -> bool {
        self.out == Some(form::Outputter::Json)
    }

    /// Prints a message for the operator. It goes to standard output as in Salt, or to standard
    /// error if the output format is JSON. A closed pipe is not an error, because the command may
    /// still have changes to make.
    fn print_message(&self, message: &str, session: &mut Session) -> std::io::Result<()> {
        if self.is_json() {
            session.screen.note(message)
        } else {
            stdio::ignore_closed_pipe(session.screen.write_data(&format!("{message}\n")))
        }
    }

    /// Prints `value` if the output format is JSON, and otherwise nothing. Commands that normally
    /// print only messages use this to produce a JSON document.
    fn print_if_json(
        &self,
        value: &saltern_wire::Value,
        session: &mut Session,
    ) -> std::io::Result<()> {
        if self.is_json() { session.screen.write_data(&self.form().value(value)) } else { Ok(()) }
    }

    /// Returns the output format that these options select.
    pub fn form(&self) -> form::SaltFormat {
        // Without `--out`, or with `--out=highstate`, state runs get the highstate layout.
        let other = self.out.filter(|out| *out != form::Outputter::Highstate);
        form::SaltFormat {
            outputter: other.unwrap_or_default(),
            indent: self.out_indent,
            states: other.is_none().then_some(self.states),
        }
    }

    /// Returns the screen for the command's output, which writes to `--out-file` if that is given
    /// and otherwise to standard output. Fails with `Input` if the file cannot be opened.
    fn screen(&self) -> Result<Screen, CliError> {
        let when = match (self.no_color, self.force_color) {
            (true, _) => ColorWhen::Never,
            (_, true) => ColorWhen::Always,
            (false, false) => ColorWhen::Auto,
        };

        let Some(path) = &self.out_file else { return Ok(Screen::standard(Format::Nested, when)) };
        let mut options = std::fs::OpenOptions::new();
        options
            .create(true)
            .write(true)
            .append(self.out_file_append)
            .truncate(!self.out_file_append);
        let input_error = |error: std::io::Error| CliError::Input {
            path: path.clone(),
            cause: error.to_string(),
        };

        let file = options.open(path).map_err(input_error)?;
        Ok(Screen::new(
            Box::new(file),
            Box::new(std::io::stderr()),
            Format::Nested,
            self.force_color,
            false,
        ))
    }
}

/// Returns the error for `--doc` with more than one name.
fn too_many_doc_names() -> CliError {
    CliError::Usage("You can only get documentation for one method at one time.".into())
}

/// An empty `saltern` command line, which is parsed only to read the global options from their
/// environment variables.
#[derive(Debug, Parser)]
#[command(name = "saltern")]
struct EnvironmentGlobals {
    #[command(flatten)]
    global: GlobalOptions,
}

/// Creates a client session with the masters that `SALTERN_SERVER` and the related environment
/// variables name, unless `common` has a `--config-dir`. `common` also selects where output goes.
fn session_from_environment(
    common: &CommonOptions,
    entropy: Arc<dyn Entropy>,
) -> Result<Session, CliError> {
    let mut words = vec!["saltern".to_owned()];
    if let Some(dir) = &common.config_dir {
        words.push(format!("--server={}", config_dir::master_address(dir)?));
    }

    let parsed = EnvironmentGlobals::try_parse_from(words);
    let EnvironmentGlobals { global } =
        parsed.map_err(|error| CliError::Usage(error.to_string().trim_end().to_owned()))?;
    Ok(Session::new(global.client(entropy)?, common.screen()?))
}

/// Parses and runs the command line of a Salt program. Prints any error and returns the process's
/// exit code.
pub async fn main(
    salt_command: SaltCommand,
    arguments: Vec<OsString>,
    entropy: Arc<dyn Entropy>,
) -> u8 {
    let matches = match salt_command.command().try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => return report_usage_error(salt_command, &error),
    };

    let result = match salt_command {
        SaltCommand::Salt => run_in_session(&matches, entropy, salt::run).await,
        SaltCommand::SaltKey => run_in_session(&matches, entropy, salt_key::run).await,
        SaltCommand::SaltRun => run_in_session(&matches, entropy, salt_run::run).await,
        SaltCommand::SaltCp => run_in_session(&matches, entropy, salt_cp::run).await,
        SaltCommand::SaltCall => salt_call::run(&matches).await,
    };

    result.unwrap_or_else(|error| {
        let code = error.exit_code();
        if code != EXIT_PIPE {
            // If stderr is closed as well, only the exit code can report the error.
            let _ = Screen::standard(Format::Nested, ColorWhen::Auto).error(&error.to_string());
        }
        code
    })
}

/// Converts `matches` into the program's argument type, creates a session, and runs `program` with
/// both. Returns its exit code.
async fn run_in_session<A: FromArgMatches + AsRef<CommonOptions>>(
    matches: &clap::ArgMatches,
    entropy: Arc<dyn Entropy>,
    program: impl AsyncFnOnce(A, &mut Session) -> Result<u8, CliError>,
) -> Result<u8, CliError> {
    let arguments =
        A::from_arg_matches(matches).map_err(|error| CliError::Usage(error.to_string()))?;
    let mut session = session_from_environment(arguments.as_ref(), entropy)?;
    program(arguments, &mut session).await
}

/// Prints a command-line error, or the help or version text, and returns the exit code. For an
/// unsupported Salt flag, prints the alternative to use.
fn report_usage_error(salt_command: SaltCommand, error: &clap::Error) -> u8 {
    if error.kind() == ErrorKind::UnknownArgument
        && let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg)
        && let Some(refused) = find_unsupported_flag(salt_command, flag)
    {
        stdio::print_error(format_args!(
            "ERROR: {} does not support {flag} in Saltern: {}",
            salt_command.name(),
            refused.instead
        ));
        return EXIT_USAGE;
    }

    // If the terminal is gone, there is nowhere to report a write error.
    let _ = error.print();
    if error.use_stderr() { EXIT_USAGE } else { 0 }
}

/// Returns the explanation for `flag` if it is an unsupported flag of this Salt program, and
/// otherwise `None`. A `=VALUE` suffix is ignored.
pub fn find_unsupported_flag(
    salt_command: SaltCommand,
    flag: &str,
) -> Option<&'static UnsupportedFlag> {
    let flag = flag.split('=').next().unwrap_or(flag);
    salt_command
        .unsupported_flags()
        .iter()
        .chain(REFUSED_BY_ALL)
        .find(|refused| refused.flags.contains(&flag))
}

#[cfg(test)]
mod tests;
