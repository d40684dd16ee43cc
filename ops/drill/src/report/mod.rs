//! What is kept of a drill: one directory a run, with a page for people, a document for programs, a
//! file for continuous integration, and the notes that all three were made of.
//!
//! ```text
//!   DIR/20261123-180000-leader-crash-0a1b2c/{report.html, report.json, junit.xml, notes.ndjson}
//! ```
//!
//! **Invariants.** A report says nothing that does not follow from the notes and from what the
//! masters said of themselves. A page needs nothing from elsewhere and no script.

pub mod junit;
pub mod page;
pub mod series;

use crate::judge::Findings;
use crate::note::Note;
use crate::plan::Plan;
use crate::scenario::Scenario;
use saltern_wire::Value;
use saltern_wire::api::Forecast;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// The form of the document.
pub const SCHEMA: &str = "saltern.drill.report/1";

/// Longest document that is read back, in bytes.
const DOCUMENT_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Everything that is said of a run but its notes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Report {
    /// [`SCHEMA`].
    pub schema: String,
    /// The run's id.
    pub drill: String,
    /// The cluster's id.
    pub cluster: String,
    /// When it began, by this machine's wall clock, as RFC 3339.
    pub started: String,
    /// How long it took, in milliseconds.
    pub took_ms: u64,
    /// Who ran it.
    pub operator: String,
    /// What was drilled.
    pub scenario: Scenario,
    /// What that came to.
    pub plan: Plan,
    /// What came of it.
    pub findings: Findings,
    /// Why it was broken off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aborted: Option<String>,
    /// What was foretold before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forecast: Option<Forecast>,
    /// The program of every master, and of this one under `saltern`.
    pub versions: BTreeMap<String, String>,
    /// A digest of the cluster's settings and of its master list.
    pub digest: String,
    /// What the choice of canaries was drawn from.
    pub seed: u64,
    /// The canaries.
    pub canaries: Vec<String>,
    /// The last run of the same scenario on the same cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Previous>,
    /// What to do next.
    pub follow_ups: Vec<String>,
}

/// An earlier run, as far as it is compared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Previous {
    /// Its id.
    pub drill: String,
    /// When it began.
    pub started: String,
    /// How it ended.
    pub verdict: String,
    /// Its write gap, in milliseconds.
    pub write_gap_ms: u64,
    /// Its minion gap, 99 of 100, in milliseconds.
    pub minion_gap_p99_ms: Option<u64>,
    /// The digest of the configuration it ran on.
    pub digest: String,
}

impl Report {
    /// This run, for the next one to be compared with.
    pub fn as_previous(&self) -> Previous {
        Previous {
            drill: self.drill.clone(),
            started: self.started.clone(),
            verdict: self.findings.verdict.name().into(),
            write_gap_ms: self.findings.write_gap_ms,
            minion_gap_p99_ms: self.findings.minion_gaps_ms.map(|spread| spread.p99),
            digest: self.digest.clone(),
        }
    }

    /// How far the forecast was off: what, foretold, measured.
    pub fn forecast_rows(&self) -> Vec<[String; 4]> {
        let Some(forecast) = &self.forecast else { return Vec::new() };
        let gap = self.findings.write_gap_ms;
        let (foretold, off) = match forecast.write_gap_ms {
            None => ("writes stop".to_owned(), "it cannot be held against a figure".to_owned()),
            Some((from, to)) => {
                let off = match gap {
                    _ if gap < from => format!("{} ms sooner", from - gap),
                    _ if gap > to => format!("{} ms later", gap - to),
                    _ => "within".into(),
                };
                (format!("{from} to {to} ms"), off)
            }
        };

        let moved = self.findings.minion_gaps_ms.map_or(0, |spread| spread.count)
            + self.findings.minions_missing.len();
        let off = [
            ["write gap".to_owned(), foretold, format!("{gap} ms"), off],
            [
                "minions that move".to_owned(),
                forecast.minions_moved.to_string(),
                moved.to_string(),
                match (moved as u64).abs_diff(forecast.minions_moved) {
                    0 => "exact".into(),
                    off => format!("off by {off}"),
                },
            ],
        ];

        off.into()
    }

    /// The name of its directory, and of what masters keep of it: reports are sorted by it.
    pub fn name(&self) -> String {
        let digits: String = self.started.chars().filter(char::is_ascii_digit).collect();
        let (day, moment) = digits.split_at_checked(8).unwrap_or((digits.as_str(), "0"));
        let drill: String = self.drill.chars().take(6).collect();
        format!("{day}-{moment}-{}-{drill}", self.scenario.id.to_ascii_lowercase())
    }

    /// What people read of it at the masters: the same figures, with names that need no
    /// explanation.
    pub fn brief(&self) -> Value {
        let findings = &self.findings;
        let forecast: Vec<Value> = self
            .forecast_rows()
            .into_iter()
            .map(|[name, predicted, measured, deviation]| {
                json!({ "name": name, "predicted": predicted, "measured": measured, "deviation": deviation })
            })
            .collect();
        let steps: Vec<&str> =
            self.plan.steps.iter().map(|step| step.description.as_str()).collect();

        let found: Vec<&String> = findings
            .lost
            .1
            .iter()
            .chain(&findings.duplicated.1)
            .chain(&findings.violations)
            .chain(&findings.unknown)
            .collect();

        json!({
            "scenario": self.scenario.id,
            "title": self.scenario.title,
            "hypothesis": self.scenario.hypothesis,
            "verdict": findings.verdict.name(),
            "started": self.started,
            "took_ms": self.took_ms,
            "cluster": self.cluster,
            "operator": self.operator,
            "seed": self.seed,
            "aborted": self.aborted,
            "objectives": findings.objectives,
            "recovery": findings.recovery,
            "write_gap_ms": findings.write_gap_ms,
            "minion_gap_ms": findings.minion_gaps_ms,
            "lost": findings.lost.0,
            "duplicated": findings.duplicated.0,
            "problems": found,
            "counts": findings.counts,
            "steps": steps,
            "forecast": forecast,
            "follow_ups": self.follow_ups,
            "canaries": self.canaries,
            "versions": self.versions,
            "configuration": self.digest,
        })
    }
}

/// Writes everything down, in a directory of its own within `reports`. Gives the directory.
pub fn write(reports: &Path, report: &Report, notes: &[Note]) -> io::Result<PathBuf> {
    let dir = reports.join(report.name());
    std::fs::create_dir_all(&dir)?;
    let document = serde_json::to_string_pretty(report).map_err(io::Error::other)?;
    let mut lines = String::new();
    for note in notes {
        lines.push_str(&serde_json::to_string(note).map_err(io::Error::other)?);
        lines.push('\n');
    }

    for (name, text) in [
        ("report.html", page::page(report, notes)),
        ("report.json", document + "\n"),
        ("junit.xml", junit::text(report)),
        ("notes.ndjson", lines),
    ] {
        let part = dir.join(format!("{name}.part"));
        std::fs::write(&part, text)?;
        std::fs::rename(&part, dir.join(name))?;
    }

    Ok(dir)
}

/// Reads every report in `reports`, oldest first. What is none is passed over.
pub fn all(reports: &Path) -> Vec<(PathBuf, Report)> {
    let mut found: Vec<(PathBuf, Report)> = std::fs::read_dir(reports)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let file = entry.path().join("report.json");
            let short =
                std::fs::metadata(&file).is_ok_and(|about| about.len() <= DOCUMENT_BYTES_MAX);
            let text = short.then(|| std::fs::read_to_string(&file).ok()).flatten()?;
            Some((entry.path(), serde_json::from_str::<Report>(&text).ok()?))
        })
        .collect();
    found.sort_by(|(_, one), (_, other)| one.started.cmp(&other.started));
    found
}

/// The last run of a scenario on a cluster.
pub fn previous(reports: &Path, scenario: &str, cluster: &str) -> Option<Previous> {
    let mut runs = all(reports);
    runs.retain(|(_, report)| report.scenario.id == scenario && report.cluster == cluster);
    runs.last().map(|(_, report)| report.as_previous())
}

/// What the operator should do about `findings`.
pub fn follow_ups(findings: &Findings, aborted: Option<&str>) -> Vec<String> {
    let mut todo = Vec::new();
    if findings.lost.0 > 0 || findings.duplicated.0 > 0 {
        todo.push(
            "Something acknowledged is lost or was done twice: \
             keep notes.ndjson and `saltern-master check` of every master, \
             and report it as a bug."
                .into(),
        );
    }

    if let Some(reason) = aborted {
        todo.push(format!("Find out why it was broken off before it is run again: {reason}."));
    }

    for held in findings
        .objectives
        .iter()
        .filter(|held| held.met == Some(false) && held.name != "lost" && held.name != "duplicated")
    {
        todo.push(format!(
            "{}: {} was measured, {} is wanted. Fix it, or change the objective knowingly.",
            held.name, held.measured, held.objective
        ));
    }

    if !findings.minions_missing.is_empty() {
        todo.push(format!(
            "Look at the minions that did not come back: {}.",
            findings.minions_missing.join(", ")
        ));
    }

    if !findings.unknown.is_empty() {
        todo.push("Run it again: not everything could be found out.".into());
    }

    todo
}

#[cfg(test)]
mod tests;
