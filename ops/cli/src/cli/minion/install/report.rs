//! The progress and the results of `saltern minion install`, as the operator sees them.
//!
//! Text from hosts is shortened and sanitized when it enters a [`HostReport`].

use crate::output::progress::{Mark, Row};
use crate::output::style::{self, BAD, TEXT, WARN};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_ssh::login::Upload;
use saltern_tunnel::install::{Change, LOG_LINES_MAX};
use saltern_wire::{MinionId, Value};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// The maximum number of characters in one message or line of a log.
const LINE_CHARS_MAX: usize = 1000;

/// The step in which an upload is shown, in percent. Each step is a line in the log of a CI job.
const UPLOAD_STEP_PERCENT: u64 = 20;

/// The step that the installation on a host has reached.
#[derive(Debug, Clone)]
pub(super) enum Stage {
    Pending,
    LoggingIn,
    Uploading(Upload),
    Installing,
    Connecting,
    Ended(HostReport),
}

/// The result of the installation on one host.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub(in crate::cli) struct HostReport {
    /// The host's id in the roster, which is also its minion id.
    minion: MinionId,
    /// What the command has done. Unless it is `failed`, the minion has answered a ping.
    result: InstallResult,
    /// The cause of the failure, and its remedy. Absent unless `result` is `failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// The conditions on the host that need attention.
    warnings: Vec<String>,
    /// The last lines of the agent's log. Empty unless the agent was started and has failed.
    log: Vec<String>,
}

/// What the installation has done on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum InstallResult {
    /// The host had no minion program before.
    Installed,
    /// The agent runs another program than before.
    Upgraded,
    /// The program is the same, but the agent was configured, enabled, enrolled or started.
    Configured,
    /// Everything was in place, and the agent has kept running.
    Unchanged,
    /// The installation was refused or did not finish, or the minion did not answer.
    Failed,
}

/// The results of all hosts, sorted by id.
#[derive(Debug)]
pub(super) struct InstallReport(Vec<HostReport>);

impl Stage {
    /// Returns the row of the progress display for the host `minion`.
    pub(super) fn row(&self, minion: &MinionId) -> Row {
        let (mark, detail) = match self {
            Self::Pending => (Mark::Pending, String::new()),
            Self::LoggingIn => (Mark::Running, "logging in".into()),
            Self::Uploading(Upload { sent_bytes, total_bytes }) => {
                let percent = (sent_bytes * 100).checked_div(*total_bytes).unwrap_or(0);
                let shown = percent - percent % UPLOAD_STEP_PERCENT;
                (Mark::Running, format!("uploading the program, {shown}%"))
            }
            Self::Installing => (Mark::Running, "installing".into()),
            Self::Connecting => (Mark::Running, "waiting for the minion to answer".into()),
            Self::Ended(HostReport { error: Some(error), .. }) => (Mark::Failed, error.clone()),
            Self::Ended(report) => (Mark::Succeeded, report.result.as_str().into()),
        };
        Row::new(mark, minion.as_str(), detail)
    }
}

impl HostReport {
    /// Creates the report for a host whose minion has answered.
    pub(super) fn success(minion: MinionId, result: InstallResult, warnings: &[String]) -> Self {
        Self { minion, result, error: None, warnings: clean_lines(warnings), log: Vec::new() }
    }

    /// Creates the report for a host that has failed with `error`.
    pub(super) fn failure(
        minion: MinionId,
        error: &str,
        warnings: &[String],
        log: &[String],
    ) -> Self {
        Self {
            minion,
            result: InstallResult::Failed,
            error: Some(clean(error)),
            warnings: clean_lines(warnings),
            log: clean_lines(log),
        }
    }
}

impl InstallResult {
    fn as_str(self) -> &'static str {
        match self {
            Self::Installed => "installed",
            Self::Upgraded => "upgraded",
            Self::Configured => "configured",
            Self::Unchanged => "unchanged",
            Self::Failed => "failed",
        }
    }
}

impl From<Change> for InstallResult {
    fn from(change: Change) -> Self {
        match change {
            Change::Installed => Self::Installed,
            Change::Upgraded => Self::Upgraded,
            Change::Configured => Self::Configured,
            Change::Unchanged => Self::Unchanged,
        }
    }
}

impl InstallReport {
    pub(super) fn new(mut hosts: Vec<HostReport>) -> Self {
        hosts.sort_by(|a, b| a.minion.cmp(&b.minion));
        Self(hosts)
    }

    /// Returns 1 if any host has failed, and otherwise 0.
    pub(super) fn exit_code(&self) -> u8 {
        self.0.iter().any(|host| host.result == InstallResult::Failed).into()
    }

    fn summary(&self) -> String {
        summarize(self.0.iter().map(|host| host.result), InstallResult::as_str)
    }
}

impl Printable for InstallReport {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let mut out = String::new();
        for HostReport { minion, result, error, warnings, log } in &self.0 {
            let color = if error.is_some() { BAD } else { TEXT };
            out += &format!("{}: {}\n", style::paint(color, minion.as_str()), result.as_str());

            if let Some(error) = error {
                out += &format!("    {}\n", style::paint(BAD, error));
            }
            for warning in warnings {
                out += &format!("    {}\n", style::paint(WARN, &format!("warning: {warning}")));
            }
            for line in log {
                out += &format!("    log: {line}\n");
            }
        }

        out + &self.summary() + "\n"
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "RESULT", "DETAIL"]);
        for host in &self.0 {
            let details: Vec<&str> =
                host.error.iter().chain(&host.warnings).map(String::as_str).collect();
            table.row([host.minion.to_string(), host.result.as_str().into(), details.join("; ")]);
        }

        table.note(self.summary());
        table
    }
}

/// Counts the hosts' `results` in a line such as `Hosts: 2 installed, 1 failed.`
pub(in crate::cli) fn summarize<T: Ord>(
    results: impl Iterator<Item = T>,
    name: fn(T) -> &'static str,
) -> String {
    let mut counts: BTreeMap<T, usize> = BTreeMap::new();
    for result in results {
        *counts.entry(result).or_default() += 1;
    }

    let parts = counts.into_iter().map(|(result, count)| format!("{count} {}", name(result)));
    format!("Hosts: {}.", parts.collect::<Vec<_>>().join(", "))
}

/// Returns `text` as one line of bounded length that is safe to print.
pub(in crate::cli) fn clean(text: &str) -> String {
    let line = text.lines().map(str::trim).collect::<Vec<_>>().join(" ");
    style::sanitize(&line.chars().take(LINE_CHARS_MAX).collect::<String>())
}

fn clean_lines(lines: &[String]) -> Vec<String> {
    lines.iter().take(LOG_LINES_MAX).map(|line| clean(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &str) -> MinionId {
        MinionId::new(text).expect("an id")
    }

    #[test]
    fn a_failed_host_shows_its_log_and_fails_the_command() {
        let installed = HostReport::success(id("web-1"), InstallResult::Installed, &[]);
        let failed = HostReport::failure(id("db-1"), "no answer", &[], &["refused".into()]);
        assert_eq!(InstallReport::new(vec![installed.clone()]).exit_code(), 0);

        let report = InstallReport::new(vec![installed, failed]);

        let expected = "db-1: failed\n    no answer\n    log: refused\nweb-1: installed\n\
                        Hosts: 1 installed, 1 failed.\n";
        assert_eq!(style::strip_colors(&report.text()), expected);
        assert_eq!(report.exit_code(), 1);
    }

    #[test]
    fn a_host_can_neither_flood_nor_control_the_terminal_nor_forge_a_line() {
        let flood = vec!["x".repeat(5000); 500];

        let report = HostReport::failure(id("db-1"), "\x1b[2J\nweb-1: installed", &flood, &flood);

        assert_eq!(report.error.as_deref(), Some("?[2J web-1: installed"));
        for lines in [report.warnings, report.log] {
            assert_eq!(lines, vec!["x".repeat(LINE_CHARS_MAX); LOG_LINES_MAX]);
        }
    }
}
