//! Drill reports on this master: files that the drill's coordinator sends to every master, so that
//! operators can read them at any.
//!
//! **Invariants.** A report is a JSON object under a name that begins with its date; only the
//! newest are kept. It is no part of the truth: what counts of a drill is its line in the audit
//! log. A report that a master missed is missing there.
//!
//! **It refuses** names that could be paths, and anything that is not a JSON object.

use saltern_wire::Value;
use saltern_wire::api::drills::{REPORT_BYTES_MAX, ReportName, ReportSummary};
use saltern_wire::io::Disk;
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory in the data directory.
const DIR: &str = "drills";

/// Reports that are kept: two years of one a week. The oldest goes.
const REPORTS_MAX: usize = 100;

/// What a file's name ends with.
const SUFFIX: &str = ".json";

/// The reports of one master. Calls block for the disk.
#[derive(Clone)]
pub struct Reports {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl Reports {
    /// Those in the data directory `home`.
    pub fn in_dir(disk: Arc<dyn Disk>, home: &Path) -> Self {
        Self { disk, dir: home.join(DIR) }
    }

    /// Keeps one, durably; the same name again replaces it.
    pub fn keep(&self, name: &ReportName, report: &Value) -> std::io::Result<()> {
        self.disk.make_dir(&self.dir)?;
        self.disk.replace(&self.path(name), &serde_json::to_vec(report)?)?;
        let names = self.names()?;
        for old in names.iter().take(names.len().saturating_sub(REPORTS_MAX)) {
            self.disk.remove(&self.path(old))?;
        }
        Ok(())
    }

    /// One of them.
    pub fn read(&self, name: &ReportName) -> std::io::Result<Option<Value>> {
        let Some(bytes) = self.disk.read(&self.path(name), REPORT_BYTES_MAX)? else {
            return Ok(None);
        };
        serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|error| Error::new(ErrorKind::InvalidData, error))
    }

    /// What each of the newest says in short, newest first. One that cannot be read is listed with
    /// its name.
    pub fn list(&self, count_max: usize) -> std::io::Result<Vec<ReportSummary>> {
        let short = |name: ReportName| {
            let report = self.read(&name).ok().flatten().unwrap_or_default();
            let text = |key: &str| report[key].as_str().map(str::to_owned);
            ReportSummary {
                scenario: text("scenario"),
                verdict: text("verdict"),
                started: text("started"),
                name,
            }
        };
        Ok(self.names()?.into_iter().rev().take(count_max).map(short).collect())
    }

    /// Oldest first. Whatever else lies there is none.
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
    use saltern_pubsub::disk::SystemDisk;
    use serde_json::json;

    #[test]
    fn the_newest_reports_are_kept_and_nothing_else_is_taken_for_one() {
        let home = tempfile::tempdir().expect("a directory");
        let reports = Reports::in_dir(Arc::new(SystemDisk), home.path());
        assert_eq!(reports.list(10).expect("none"), []);

        let name =
            |at: usize| format!("20261123-{at:06}-leader").parse::<ReportName>().expect("a name");
        for at in 0..REPORTS_MAX + 5 {
            reports
                .keep(&name(at), &json!({ "scenario": "leader", "verdict": "pass", "at": at }))
                .expect("kept");
        }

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
        assert_eq!(reports.read(&name(4)).expect("read"), None, "the oldest went");
        assert_eq!(reports.read(&name(5)).expect("read").expect("kept")["at"], 5);
    }
}
