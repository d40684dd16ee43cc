//! The run log: the file that records the cursors of a minion's schedules, and the runs that are in
//! progress or not reported yet.
//!
//! Changes take effect in memory at once. [`RunLog::sync`] appends all new changes as one record in
//! the format of `record_file`, so a crash keeps either all of them or none.
//!
//! The arguments and the metadata of a run may come from the pillar, so they are sealed.

use super::cursor::Cursor;
use crate::record_file;
use saltern_wire::codec::{Encoded, encode};
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::io::{Disk, Entropy, draw};
use saltern_wire::run_report::RunReport;
use saltern_wire::{Decoder, JobId, Map, Value};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::mem::take;
use std::path::PathBuf;
use std::sync::Arc;

/// The maximum size of a run log that the minion reads, in bytes. Compaction keeps the file far
/// smaller.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The maximum size of a record's body, in bytes. More changes than fit replace the whole file.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// The number of bytes by which the file may exceed twice its compacted size.
const SLACK_BYTES: usize = 256 << 10;

/// The label that is authenticated together with the sealed values of runs.
const SEAL_CONTEXT: &str = "values of scheduled runs";

/// The text that replaces the arguments of a run if their seal cannot be opened.
const UNREADABLE: &str = "(omitted: the minion's key has changed)";

/// The arguments, the keyword arguments and the metadata of one run.
type RunValues = (Vec<Value>, Map, Map);

/// A run of a schedule that is in progress or not reported yet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The description of the run, in which secrets are masked.
    pub report: RunReport,
    /// Whether the masters get the run as a job.
    pub return_job: bool,
}

/// One change of the run log.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Change {
    /// Sets the cursor of the named schedule, or removes it.
    Cursor(String, Option<Box<Cursor>>),
    /// Adds a run.
    Begin(Box<Run>),
    /// Removes the run with this local jid.
    End(JobId),
    /// Sets the number of the latest report, and the run that it is about until a master responds.
    Report(u64, Option<JobId>),
    /// Sets the highest local jid so far.
    LastRun(JobId),
}

/// The body of one record in the run log.
#[derive(Serialize, Deserialize)]
struct Record {
    /// The changes, in which runs lack their [`RunValues`].
    changes: Vec<Change>,
    /// The sealed JSON list of those values, in the order of the runs. Empty if there is no run.
    #[serde(with = "serde_bytes")]
    sealed: Vec<u8>,
}

impl Record {
    /// Builds the record of `changes`, and seals the values of its runs.
    fn seal(mut changes: Vec<Change>, sealer: &Sealer, entropy: &dyn Entropy) -> Self {
        let mut values: Vec<RunValues> = Vec::new();
        for change in &mut changes {
            if let Change::Begin(run) = change {
                let RunReport { call, scheduled, .. } = &mut run.report;
                let metadata = take(&mut scheduled.metadata);
                values.push((take(&mut call.arguments), take(&mut call.keywords), metadata));
            }
        }
        if values.is_empty() {
            return Self { changes, sealed: Vec::new() };
        }

        let plain = serde_json::json!(values).to_string();
        Self { changes, sealed: sealer.seal(SEAL_CONTEXT, plain.as_bytes(), draw(entropy)) }
    }

    /// Returns the changes. A run whose seal cannot be opened is kept without its values.
    fn open(mut self, sealer: &Sealer) -> Vec<Change> {
        let plain = sealer.open(SEAL_CONTEXT, &self.sealed).ok();
        let values: Option<Vec<RunValues>> =
            plain.and_then(|plain| Decoder::RECORD.json(plain.as_slice()).ok());
        let mut values = values.unwrap_or_default().into_iter();

        for change in &mut self.changes {
            if let Change::Begin(run) = change {
                let RunReport { call, scheduled, .. } = &mut run.report;
                (call.arguments, call.keywords, scheduled.metadata) = values
                    .next()
                    .unwrap_or_else(|| (vec![UNREADABLE.into()], Map::new(), Map::new()));
            }
        }
        self.changes
    }
}

impl Encoded for Record {
    const KIND: u8 = 167;
}

/// The contents of the run log.
#[derive(Default)]
pub(super) struct Contents {
    /// The cursor of each schedule, by name.
    pub(super) cursors: BTreeMap<String, Cursor>,
    /// The runs that are in progress or not reported yet, by local jid.
    pub(super) runs: BTreeMap<JobId, Run>,
    /// The total size of the reports in `runs`, in bytes.
    pub(super) report_bytes: usize,
    /// The number of the latest report.
    pub(super) last_number: u64,
    /// The run of the latest report, until a master has responded to it.
    pub(super) reporting: Option<JobId>,
    /// The highest local jid so far.
    pub(super) last_run: Option<JobId>,
}

impl Contents {
    fn apply(&mut self, change: Change) {
        match change {
            Change::Cursor(name, Some(cursor)) => drop(self.cursors.insert(name, *cursor)),
            Change::Cursor(name, None) => drop(self.cursors.remove(&name)),
            Change::Begin(run) => {
                self.last_run = self.last_run.max(Some(run.report.run));
                self.report_bytes += run.report.bytes();
                self.runs.insert(run.report.run, *run);
            }
            Change::End(id) => {
                let bytes = self.runs.remove(&id).map_or(0, |run| run.report.bytes());
                self.report_bytes = self.report_bytes.saturating_sub(bytes);
                self.reporting = self.reporting.filter(|reporting| *reporting != id);
            }
            Change::Report(number, run) => {
                self.last_number = number;
                self.reporting = run.filter(|run| self.runs.contains_key(run));
            }
            Change::LastRun(id) => self.last_run = self.last_run.max(Some(id)),
        }
    }

    /// Returns the shortest list of changes that rebuilds these contents.
    fn changes(&self) -> impl Iterator<Item = Change> {
        let cursors = self
            .cursors
            .iter()
            .map(|(name, cursor)| Change::Cursor(name.clone(), Some(Box::new(cursor.clone()))));
        let runs = self.runs.values().map(|run| Change::Begin(Box::new(run.clone())));
        cursors
            .chain(runs)
            .chain([Change::Report(self.last_number, self.reporting)])
            .chain(self.last_run.map(Change::LastRun))
    }
}

/// The run log's file, and its contents in memory.
pub(super) struct RunLog {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    sealer: Sealer,
    entropy: Arc<dyn Entropy>,
    contents: Contents,
    /// The changes that are not on disk yet.
    unsynced: Vec<Change>,
    /// The size of the file, in bytes.
    file_bytes: usize,
    /// The size of the file after it was last replaced, in bytes.
    compacted_bytes: usize,
    /// Whether the file's contents are unknown or torn, so that the next write must replace it.
    needs_rewrite: bool,
}

impl RunLog {
    /// Reads the run log at `path`. The file is created only when something is written.
    ///
    /// Fails if the file exists but cannot be read.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        sealer: Sealer,
        entropy: Arc<dyn Entropy>,
    ) -> io::Result<Self> {
        let bytes = disk.read(&path, FILE_BYTES_MAX)?.unwrap_or_default();
        let mut contents = Contents::default();
        let scanned = record_file::scan::<Record>(&bytes, RECORD_BYTES_MAX, |record| {
            record.open(&sealer).into_iter().for_each(|change| contents.apply(change));
        });

        // A cursor may have lost its last moves, and would then repeat occurrences.
        if scanned.damaged {
            tracing::error!(
                path = %path.display(),
                "the record of scheduled runs is corrupt, so all schedules start again from now, \
                 and some earlier runs may not be reported; check the disk"
            );
            contents.cursors.clear();
        }

        Ok(Self {
            disk,
            path,
            sealer,
            entropy,
            contents,
            unsynced: Vec::new(),
            file_bytes: bytes.len(),
            compacted_bytes: 0,
            needs_rewrite: !scanned.clean,
        })
    }

    pub(super) fn contents(&self) -> &Contents {
        &self.contents
    }

    /// Applies `change` in memory. The next [`Self::sync`] writes it.
    pub(super) fn change(&mut self, change: Change) {
        if !self.needs_rewrite {
            self.unsynced.push(change.clone());
        }
        self.contents.apply(change);
    }

    /// Applies `change` in memory only, for a planted bug.
    pub(super) fn change_without_writing(&mut self, change: Change) {
        self.contents.apply(change);
    }

    /// Returns whether there are new changes since the last attempt to write.
    pub(super) fn has_new_changes(&self) -> bool {
        !self.unsynced.is_empty()
    }

    /// Returns whether the file lacks changes, because a write has failed or was torn.
    pub(super) fn is_behind(&self) -> bool {
        self.needs_rewrite
    }

    /// Writes all changes so far, and returns when they are on disk.
    ///
    /// Fails if the file cannot be written. The changes stay in memory, and may be on disk too.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if self.needs_rewrite {
            return self.rewrite();
        }
        if self.unsynced.is_empty() {
            return Ok(());
        }

        let changes = take(&mut self.unsynced);
        let body = self.encode_record(changes);
        if body.len() > RECORD_BYTES_MAX || self.file_bytes > 2 * self.compacted_bytes + SLACK_BYTES
        {
            return self.rewrite();
        }

        let mut bytes = Vec::new();
        record_file::append(&mut bytes, &body);
        self.needs_rewrite = true;
        self.disk.append(&self.path, &bytes)?;
        self.needs_rewrite = false;
        self.file_bytes += bytes.len();
        Ok(())
    }

    fn encode_record(&self, changes: Vec<Change>) -> Vec<u8> {
        encode(&Record::seal(changes, &self.sealer, self.entropy.as_ref()))
    }

    /// Replaces the file with the shortest one that has the current contents.
    fn rewrite(&mut self) -> io::Result<()> {
        let mut bytes = Vec::new();
        for change in self.contents.changes() {
            record_file::append(&mut bytes, &self.encode_record(vec![change]));
        }

        self.needs_rewrite = true;
        self.disk.replace(&self.path, &bytes)?;
        self.needs_rewrite = false;
        self.file_bytes = bytes.len();
        self.compacted_bytes = bytes.len();
        Ok(())
    }
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "minion-run-log-record" => Record);
