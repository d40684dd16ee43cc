//! `saltern-master check`, which verifies the data directory of a stopped master without changing
//! it.
//!
//! [`saltern_store::check`](fn@saltern_store::check) verifies the log and the tables. This module
//! adds the other files: the quarantine marker, the credentials and the master list.

use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::credentials::MASTER_LIST_FILE;
use saltern_consensus::quarantine::{EXIT_CORRUPT, Quarantine};
use saltern_consensus::raft::StoredEntry;
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::{CheckItem, CheckReport, CheckVerdict, StoreError, check};
use saltern_system::disk::SystemDisk;
use serde_json::json;
use std::fmt::Write;
use std::path::Path;

/// The output format of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// A human-readable table.
    Table,
    /// One JSON document.
    Json,
}

/// Verifies the Raft log, the tables, the credentials and the stored master list in the data
/// directory `dir`, and looks for the marker file of a master that was quarantined for corrupt
/// data. Damage is listed in the report.
///
/// Fails if the stores cannot be examined at all, for example because a running master has locked
/// them.
pub fn check_data_dir(dir: &Path) -> Result<CheckReport, StoreError> {
    let mut report = check::<StoredEntry>(&RocksEngine, dir)?;
    let item =
        |name: &str, verdict, detail: String| CheckItem { name: name.into(), verdict, detail };

    // A quarantine marker means that an earlier run has found corrupt data.
    let quarantine = match Quarantine::read(&SystemDisk, dir) {
        Ok(None) => {
            item("the quarantine", CheckVerdict::Absent, "this master is not quarantined".into())
        }
        Ok(Some(marker)) => item(
            "the quarantine",
            CheckVerdict::Corrupt,
            format!("since {}: {}", marker.since, marker.cause),
        ),
        Err(error) => item("the quarantine", CheckVerdict::Unreadable, error.to_string()),
    };

    report.items.push(quarantine);

    match Credentials::load(&SystemDisk, dir) {
        Ok(credentials) => {
            let detail = format!(
                "master {} {:?} of cluster {}",
                credentials.master, credentials.name, credentials.cluster
            );
            report.items.push(item("the credentials", CheckVerdict::Intact, detail));

            // A damaged copy of the master list is not corruption. Loading skips it, because the
            // tables hold the list too.
            let stored_list = match credentials.load_newer_master_list(&SystemDisk, dir) {
                Ok(_) => item(
                    "the kept master list",
                    CheckVerdict::Intact,
                    describe_master_list(&credentials),
                ),
                Err(cause) => item(
                    "the kept master list",
                    CheckVerdict::Unfinished,
                    format!("{cause}; the master will rewrite it, so no action is needed"),
                ),
            };
            report.items.push(stored_list);
        }
        Err(error) => {
            report.items.push(item("the credentials", CheckVerdict::Unreadable, error.to_string()))
        }
    }

    Ok(report)
}

/// Describes the newest master list in `credentials` by its version and its masters' names.
fn describe_master_list(credentials: &Credentials) -> String {
    match credentials.master_list.verify(&credentials.ca) {
        Ok(master_list) => {
            let names: Vec<&str> =
                master_list.masters.iter().map(|master| master.name.as_str()).collect();
            format!("version {}, with the masters {}", master_list.version, names.join(", "))
        }
        Err(error) => format!("{MASTER_LIST_FILE}: {error}"),
    }
}

/// Returns the exit code for `report`: 0 if a master may start on the directory, 78 if only a newer
/// version may, and 65 if the data is corrupt.
pub fn exit_code(report: &CheckReport) -> u8 {
    match (report.is_usable(), report.first_corruption()) {
        (true, _) => 0,
        (false, None) if report.is_newer() => 78,
        (false, _) => EXIT_CORRUPT,
    }
}

/// Formats `report` on the directory `dir` for printing. `remedy` is the command that is suggested
/// if the data is corrupt.
pub fn render(report: &CheckReport, dir: &Path, format: Format, remedy: &str) -> String {
    match format {
        Format::Json => {
            let row = |item: &CheckItem| json!({ "name": item.name, "state": item.verdict.as_str(), "detail": item.detail });
            let items: Vec<_> = report.items.iter().map(row).collect();
            let document = json!({ "dir": dir, "sound": report.is_usable(), "items": items });
            format!("{document:#}\n")
        }
        Format::Table => {
            let width = |column: fn(&CheckItem) -> usize| {
                report.items.iter().map(column).max().unwrap_or(0)
            };

            let state_width = width(|item| item.verdict.as_str().len());
            let name_width = width(|item| item.name.len());
            let mut text = String::new();
            for item in &report.items {
                let state = item.verdict.as_str();
                let name = &item.name;
                // Writing to a String does not fail.
                let _ = writeln!(text, "{state:state_width$}  {name:name_width$}  {}", item.detail);
            }

            // Finish with the overall result and what to do about it. Exit code 78 means that the
            // data needs a newer version.
            let _ = if exit_code(report) == 78 {
                writeln!(
                    text,
                    "\n{} was written by a newer version of Saltern; install that version and \
                     check again",
                    dir.display()
                )
            } else if report.is_usable() {
                writeln!(text, "\n{} is intact: the master can be started", dir.display())
            } else {
                writeln!(
                    text,
                    "\n{} is NOT intact; to replace its data from the other masters, run: \
                     {remedy}",
                    dir.display()
                )
            };

            text
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(verdict: CheckVerdict) -> CheckReport {
        let item = |name: &str, verdict| CheckItem {
            name: name.into(),
            verdict,
            detail: "entry 7".into(),
        };
        CheckReport {
            items: vec![
                item("the Raft log", verdict),
                item("the Raft log's sync record", CheckVerdict::Intact),
            ],
        }
    }

    #[test]
    fn each_verdict_has_its_exit_code_and_advice() {
        let dir = Path::new("/data");
        for (verdict, code, expected) in [
            (CheckVerdict::Intact, 0, "/data is intact"),
            (CheckVerdict::Unfinished, 0, "/data is intact"),
            (
                CheckVerdict::Corrupt,
                65,
                "NOT intact; to replace its data from the other masters, run: saltern-master \
                 rejoin",
            ),
            (CheckVerdict::Newer, 78, "a newer version of Saltern; install that version"),
            (CheckVerdict::Unreadable, 65, "NOT intact"),
        ] {
            let report = report(verdict);
            let text = render(&report, dir, Format::Table, "saltern-master rejoin");
            assert!(exit_code(&report) == code && text.contains(expected), "{text}");

            let json: serde_json::Value =
                serde_json::from_str(&render(&report, dir, Format::Json, "")).expect("a document");
            assert_eq!(
                (&json["sound"], &json["items"][0]["state"]),
                (&json!(code == 0), &json!(verdict.as_str()))
            );
        }
    }
}
