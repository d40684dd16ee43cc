//! Stores drill reports on this master. A drill's coordinator sends its report to every master, so
//! that operators can read it at any of them.
//!
//! A report is a JSON object with a name that begins with its date. Names that could be paths, and
//! content that is not a JSON object, are rejected. Only the newest reports are retained.
//!
//! Reports are not replicated, so a master that missed one does not have it. The authoritative
//! record of a drill is its entry in the audit log.

use saltern_api_types::drill_reports::{REPORT_BYTES_MAX, ReportName, ReportSummary};
use saltern_wire::io::Disk;
use saltern_wire::{Decoder, Value};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name of the subdirectory of the data directory that holds the reports of fault-injection
/// drills.
const DIR: &str = "drills";

/// The maximum number of reports of fault-injection drills to retain, enough for two years of
/// weekly drills. The oldest are removed first.
const REPORTS_MAX: usize = 100;

/// The file name suffix of the reports of fault-injection drills.
const SUFFIX: &str = ".json";

/// The reports of fault-injection drills on one master's disk. All methods do blocking I/O.
#[derive(Clone)]
pub struct DrillReports {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl DrillReports {
    /// Returns the report store inside the data directory `data_dir`.
    pub fn in_dir(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self { disk, dir: data_dir.join(DIR) }
    }

    /// Stores `report` durably, replacing any report of the same name. Then removes the oldest
    /// reports beyond the limit.
    ///
    /// Fails if a disk operation fails.
    pub fn save(&self, name: &ReportName, report: &Value) -> std::io::Result<()> {
        self.disk.make_dir(&self.dir)?;
        self.disk.replace(&self.path(name), &serde_json::to_vec(report)?)?;
        let names = self.names()?;
        for old in names.iter().take(names.len().saturating_sub(REPORTS_MAX)) {
            self.disk.remove(&self.path(old))?;
        }
        Ok(())
    }

    /// Returns the report with this name, or `None` if there is none.
    ///
    /// Fails if the file cannot be read or is not valid JSON.
    pub fn read(&self, name: &ReportName) -> std::io::Result<Option<Value>> {
        let Some(bytes) = self.disk.read(&self.path(name), REPORT_BYTES_MAX)? else {
            return Ok(None);
        };
        Ok(Some(Decoder::RECORD.json(&bytes)?))
    }

    /// Returns summaries of the newest `count_max` reports, newest first. An unreadable report is
    /// listed with only its name.
    ///
    /// Fails if the directory cannot be listed.
    pub fn list(&self, count_max: usize) -> std::io::Result<Vec<ReportSummary>> {
        let summarise = |name: ReportName| {
            let report = self.read(&name).ok().flatten().unwrap_or_default();
            let text = |key: &str| report[key].as_str().map(str::to_owned);
            ReportSummary {
                scenario: text("scenario"),
                verdict: text("verdict"),
                started: text("started"),
                name,
            }
        };
        Ok(self.names()?.into_iter().rev().take(count_max).map(summarise).collect())
    }

    /// Returns the names of the stored reports, oldest first. Other files in the directory are
    /// ignored.
    fn names(&self) -> std::io::Result<Vec<ReportName>> {
        let files = self.disk.list(&self.dir)?;
        Ok(files.iter().filter_map(|file| file.strip_suffix(SUFFIX)?.parse().ok()).collect())
    }

    fn path(&self, name: &ReportName) -> PathBuf {
        self.dir.join(format!("{name}{SUFFIX}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::disk::SystemDisk;
    use serde_json::json;

    #[test]
    fn only_the_newest_reports_are_retained_and_other_files_are_ignored() {
        let home = tempfile::tempdir().expect("a directory");
        let reports = DrillReports::in_dir(Arc::new(SystemDisk), home.path());
        assert_eq!(reports.list(10).expect("none"), []);

        let name =
            |at: usize| format!("20261123-{at:06}-leader").parse::<ReportName>().expect("a name");
        for at in 0..REPORTS_MAX + 5 {
            reports
                .save(&name(at), &json!({ "scenario": "leader", "verdict": "pass", "at": at }))
                .expect("the report is stored");
        }

        // A stray file is ignored, and a corrupt report is listed without details.
        std::fs::write(home.path().join("drills/.hidden"), "x").expect("written");
        std::fs::write(home.path().join("drills/20261124-broken.json"), "{").expect("written");
        let list = reports.list(3).expect("read");
        assert_eq!(
            (list.len(), list[0].name.as_str(), &list[0].verdict),
            (3, "20261124-broken", &None)
        );
        assert_eq!(
            (&list[1].name, list[1].verdict.as_deref()),
            (&name(REPORTS_MAX + 4), Some("pass"))
        );
        assert_eq!(reports.read(&name(4)).expect("read"), None, "the oldest reports were removed");
        assert_eq!(reports.read(&name(5)).expect("read").expect("the report is stored")["at"], 5);
    }
}
