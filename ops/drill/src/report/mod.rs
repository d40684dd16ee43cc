//! Writes and reads the reports of drills.
//!
//! Each run gets its own directory with four files: an HTML page for people, a JSON document for
//! programs, a JUnit file for CI, and the raw observations (notes) from which the other three were
//! made.
//!
//! ```text
//!   DIR/20261123-180000-leader-crash-0a1b2c/{report.html, report.json, junit.xml, notes.ndjson}
//! ```
//!
//! Everything in a report follows from the notes and from the masters' own status. The HTML page is
//! self-contained and uses no scripts.

pub mod junit;
pub mod page;
pub mod series;

use crate::judge::Findings;
use crate::note::Note;
use crate::plan::Plan;
use crate::scenario::Scenario;
use saltern_api_types::Forecast;
use saltern_system::atomic_file::{AtomicFile, UMASK_MODE};
use saltern_wire::{Decoder, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// The name and version of the format of `report.json`.
pub const SCHEMA: &str = "saltern.drill.report/1";

/// The size of the largest `report.json` that is read back, in bytes.
const DOCUMENT_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The result of one run of a drill, without the raw observations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Report {
    /// The name and version of this document's format: [`SCHEMA`].
    pub schema: String,
    /// The run's id.
    pub drill: String,
    /// The cluster's id.
    pub cluster: String,
    /// The start time of the run in RFC 3339 format, by the clock of the machine that ran the
    /// drill.
    pub started: String,
    /// The duration of the run, in milliseconds.
    pub took_ms: u64,
    /// The operator who ran the drill.
    pub operator: String,
    /// The scenario that was run.
    pub scenario: Scenario,
    /// The steps that were planned from the scenario for this cluster.
    pub plan: Plan,
    /// The measurements and the verdict.
    pub findings: Findings,
    /// The reason why the run was aborted. Absent if it ran to its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aborted: Option<String>,
    /// The impact that was predicted before the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forecast: Option<Forecast>,
    /// The software version of each master, by name. The key `saltern` has the command line's
    /// version.
    pub versions: BTreeMap<String, String>,
    /// A digest of the cluster's settings and of its master list.
    pub digest: String,
    /// The random seed from which the minions that ran the test jobs were chosen.
    pub seed: u64,
    /// The canaries: the minions that ran the drill's test jobs.
    pub canaries: Vec<String>,
    /// The last run of the same scenario on the same cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Previous>,
    /// The actions that the operator should take next.
    pub follow_ups: Vec<String>,
}

/// The figures of an earlier run of a drill, for comparison with the current run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Previous {
    /// The run's id.
    pub drill: String,
    /// The start time of the run, in RFC 3339 format.
    pub started: String,
    /// The run's verdict, such as `pass`.
    pub verdict: String,
    /// The longest time in which the cluster acknowledged no write, in milliseconds.
    pub write_gap_ms: u64,
    /// The 99th percentile of the time that minions were without a master, in milliseconds.
    pub minion_gap_p99_ms: Option<u64>,
    /// A digest of the cluster's configuration during the run.
    pub digest: String,
}

impl Report {
    /// Returns the figures of this run with which a later run is compared.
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

    /// Returns table rows that compare the impact that was predicted before the drill with its
    /// measurements.
    ///
    /// Each row has the measurement's name, the predicted value, the measured value and the
    /// deviation. There are no rows if the run had no forecast.
    pub fn forecast_rows(&self) -> Vec<[String; 4]> {
        let Some(forecast) = &self.forecast else { return Vec::new() };

        // The write gap is the longest pause in writes. The forecast gives a range for it, or none
        // if it expects writes to stop.
        let gap = self.findings.write_gap_ms;
        let (predicted_gap, gap_deviation) = match forecast.write_gap_ms {
            None => ("writes stop".to_owned(), "not comparable".to_owned()),
            Some((from, to)) => {
                let deviation = match gap {
                    _ if gap < from => format!("{} ms shorter than predicted", from - gap),
                    _ if gap > to => format!("{} ms longer than predicted", gap - to),
                    _ => "as predicted".into(),
                };
                (format!("{from} to {to} ms"), deviation)
            }
        };

        // Minions that never came back also count as having left their master.
        let moved = self.findings.minion_gaps_ms.map_or(0, |spread| spread.count)
            + self.findings.minions_missing.len();
        let moved_deviation = match (moved as u64).abs_diff(forecast.minions_moved) {
            0 => "as predicted".into(),
            off => format!("off by {off}"),
        };

        vec![
            ["write gap".to_owned(), predicted_gap, format!("{gap} ms"), gap_deviation],
            [
                "minions that move".to_owned(),
                forecast.minions_moved.to_string(),
                moved.to_string(),
                moved_deviation,
            ],
        ]
    }

    /// Returns the report's name, such as `20261123-180000-leader-crash-0a1b2c`, which sorts by
    /// start time. The report's directory and the summary that masters store both have this name.
    pub fn name(&self) -> String {
        let digits: String = self.started.chars().filter(char::is_ascii_digit).collect();
        let (day, moment) = digits.split_at_checked(8).unwrap_or((digits.as_str(), "0"));
        let drill: String = self.drill.chars().take(6).collect();
        format!("{day}-{moment}-{}-{drill}", self.scenario.id.to_ascii_lowercase())
    }

    /// Returns the summary of the report that is stored on the masters for people to read. The
    /// summary has the report's figures under self-explanatory keys.
    pub fn summary_json(&self) -> Value {
        let findings = &self.findings;
        let forecast: Vec<Value> = self
            .forecast_rows()
            .into_iter()
            .map(|[name, predicted, measured, deviation]| {
                json!({
                    "name": name,
                    "predicted": predicted,
                    "measured": measured,
                    "deviation": deviation,
                })
            })
            .collect();
        let steps: Vec<&str> =
            self.plan.steps.iter().map(|step| step.description.as_str()).collect();

        // `lost` and `duplicated` are pairs of a count and example descriptions.
        let problems: Vec<&String> = findings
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
            "problems": problems,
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

/// Writes the four files of a report into a subdirectory of `reports`, and returns that
/// subdirectory. Each file is renamed into place, so readers never see a partial file.
///
/// Fails if the report cannot be serialized or a file cannot be written.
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
        ("junit.xml", junit::render(report)),
        ("notes.ndjson", lines),
    ] {
        let mut new = AtomicFile::named(&dir.join(format!("{name}.part")), UMASK_MODE)?;
        new.write_all(text.as_bytes())?;
        new.commit_unsynced(&dir.join(name))?;
    }

    Ok(dir)
}

/// Reads every report in the directory `reports`, oldest first, each with its subdirectory. Skips
/// entries whose `report.json` is missing, too large or invalid.
pub fn read_all(reports: &Path) -> Vec<(PathBuf, Report)> {
    let mut runs: Vec<(PathBuf, Report)> = std::fs::read_dir(reports)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let file = entry.path().join("report.json");
            if std::fs::metadata(&file).ok()?.len() > DOCUMENT_BYTES_MAX {
                return None;
            }
            let text = std::fs::read_to_string(&file).ok()?;
            Some((entry.path(), Decoder::RECORD.json::<Report>(&text).ok()?))
        })
        .collect();
    runs.sort_by(|(_, one), (_, other)| one.started.cmp(&other.started));
    runs
}

/// Returns the figures of the latest run of `scenario` on `cluster`, or `None` if the directory
/// `reports` has no such run.
pub fn previous(reports: &Path, scenario: &str, cluster: &str) -> Option<Previous> {
    let mut runs = read_all(reports);
    runs.retain(|(_, report)| report.scenario.id == scenario && report.cluster == cluster);
    runs.last().map(|(_, report)| report.as_previous())
}

/// Returns the actions that the operator should take because of `findings`, one sentence or two
/// each. `aborted` is the reason why the drill was aborted, if it was.
pub fn follow_ups(findings: &Findings, aborted: Option<&str>) -> Vec<String> {
    let mut actions = Vec::new();

    // `lost` and `duplicated` are pairs of a count and example descriptions.
    if findings.lost.0 > 0 || findings.duplicated.0 > 0 {
        actions.push(
            "An acknowledged write or job was lost or ran twice. Report this as a bug, with the \
             drill's notes.ndjson and the output of `saltern-master check` for every master (stop \
             each master while you check it)."
                .into(),
        );
    }

    if let Some(reason) = aborted {
        actions.push(format!(
            "The drill was aborted: {reason}. Find the cause before you run it again."
        ));
    }

    // List the missed objectives. Lost and duplicated operations were covered above.
    for objective in findings.objectives.iter().filter(|objective| {
        objective.met == Some(false) && objective.name != "lost" && objective.name != "duplicated"
    }) {
        actions.push(format!(
            "The objective \"{}\" was missed: measured {}, expected {}. Fix the cause, or change \
             the objective in the scenario file if the result is acceptable.",
            objective.name, objective.measured, objective.objective
        ));
    }

    if !findings.minions_missing.is_empty() {
        actions.push(format!(
            "Check the service and the log of each minion that did not reconnect: {}.",
            findings.minions_missing.join(", ")
        ));
    }

    if !findings.unknown.is_empty() {
        actions
            .push("Some checks were inconclusive. Fix the cause and run the drill again.".into());
    }

    actions
}

#[cfg(test)]
mod tests;
