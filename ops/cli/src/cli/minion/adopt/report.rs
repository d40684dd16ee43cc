//! The results of `saltern migrate adopt`, as the operator sees them.
//!
//! Text from hosts is shortened and sanitized when it enters an [`AdoptedMinion`].

use crate::cli::minion::install::{clean, summarize};
use crate::output::progress::{Mark, Row};
use crate::output::style::{self, BAD, TEXT, WARN};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_wire::shadow::Comparison;
use saltern_wire::text::plural;
use saltern_wire::{MinionId, Value};
use schemars::JsonSchema;
use serde::Serialize;

/// The number of differences that are listed for one host, so that it cannot bury the others.
const DIFFERENCES_MAX: usize = 100;

/// The result of `saltern migrate adopt` on one host.
#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::cli) struct AdoptedMinion {
    /// The id of the minion.
    minion: MinionId,
    /// What the command has done.
    result: AdoptResult,
    /// The cause and its remedy. Absent unless `result` is `refused` or `failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// The number of states on which the two minions agree. Absent if they were not compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    same: Option<usize>,
    /// The differences between the two minions. After the first 100, a last line counts the rest.
    differences: Vec<String>,
}

/// What `saltern migrate adopt` has done on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum AdoptResult {
    /// The native minion manages the host now.
    Adopted,
    /// The stock minion manages the host again.
    Undone,
    /// The wanted minion managed the host already.
    Unchanged,
    /// Without `--dry-run`, the command would work on the host.
    Ready,
    /// The minions agree. The host stays on its stock minion because of `--compare-only`.
    Same,
    /// The minions differ, so the host stays on its stock minion.
    Different,
    /// The host is not suitable, and has not run any job.
    Refused,
    /// A step has failed.
    Failed,
}

/// The results of all hosts, sorted by id.
pub(super) struct AdoptReport(Vec<AdoptedMinion>);

impl AdoptedMinion {
    pub(super) fn new(minion: MinionId, result: AdoptResult) -> Self {
        Self { minion, result, error: None, same: None, differences: Vec::new() }
    }

    pub(super) fn with_result(self, result: AdoptResult) -> Self {
        Self { result, ..self }
    }

    pub(super) fn with_error(self, error: &str) -> Self {
        Self { error: Some(clean(error)), ..self }
    }

    pub(super) fn set_comparison(&mut self, comparison: &Comparison) {
        let all = &comparison.differences;
        self.same = Some(comparison.same);
        self.differences = all.iter().take(DIFFERENCES_MAX).map(|line| clean(line)).collect();
        if all.len() > DIFFERENCES_MAX {
            self.differences.push(format!("and {} more", all.len() - DIFFERENCES_MAX));
        }
    }

    /// Returns the host's last row in the progress display.
    pub(super) fn row(&self) -> Row {
        let mark = if self.result.is_failure() { Mark::Failed } else { Mark::Succeeded };
        Row::new(mark, self.minion.as_str(), self.result.as_str().to_owned())
    }
}

impl AdoptResult {
    fn is_failure(self) -> bool {
        matches!(self, Self::Different | Self::Refused | Self::Failed)
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Adopted => "adopted",
            Self::Undone => "undone",
            Self::Unchanged => "unchanged",
            Self::Ready => "ready",
            Self::Same => "same",
            Self::Different => "different",
            Self::Refused => "refused",
            Self::Failed => "failed",
        }
    }
}

impl AdoptReport {
    pub(super) fn new(mut hosts: Vec<AdoptedMinion>) -> Self {
        hosts.sort_by(|a, b| a.minion.cmp(&b.minion));
        Self(hosts)
    }

    /// Returns whether any host differs, was refused or has failed.
    pub(super) fn has_failure(&self) -> bool {
        self.0.iter().any(|host| host.result.is_failure())
    }

    fn summary(&self) -> String {
        let mut text = summarize(self.0.iter().map(|host| host.result), AdoptResult::as_str);
        if self.0.iter().any(|host| host.result == AdoptResult::Different) {
            text += " To accept a difference, name it, as in --accept-difference state:ID.";
        }
        text
    }
}

impl Printable for AdoptReport {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let mut out = String::new();
        for AdoptedMinion { minion, result, error, same, differences } in &self.0 {
            let color = if result.is_failure() { BAD } else { TEXT };
            out += &format!("{}: {}\n", style::paint(color, minion.as_str()), result.as_str());

            if let Some(error) = error {
                out += &format!("    {}\n", style::paint(BAD, error));
            }
            if let Some(same) = same {
                out += &format!("    the minions agree on {}\n", plural(*same, "state"));
            }
            for difference in differences {
                out += &format!("    {}\n", style::paint(WARN, difference));
            }
        }

        out + &self.summary() + "\n"
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "RESULT", "DETAIL"]);
        for host in &self.0 {
            let details: Vec<&str> =
                host.error.iter().chain(&host.differences).map(String::as_str).collect();
            table.row([host.minion.to_string(), host.result.as_str().into(), details.join("; ")]);
        }

        table.note(self.summary());
        table
    }
}
