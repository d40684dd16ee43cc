//! The queue of mine values that the minion reports to the masters. The only I/O is one small file
//! with a counter and the names of the reported functions.
//!
//! Each report has a *stamp*, which consists of the minion's incarnation and the counter. The
//! masters use stamps to order the reports.
//!
//! **Invariants.** Stamps only increase and are never reused. Counter values are reserved on disk
//! in blocks before they are used, so a crash may skip values but never repeats one. A newer report
//! for a function replaces an older one that is still queued. A caller is notified when a report at
//! least as new as its own is committed.

use crate::dir::{DataDirError, MinionDataDir};
use saltern_wire::codec::Encoded;
use saltern_wire::limits::MINE_VALUE_BYTES_MAX;
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::{Value, encode};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::oneshot;

/// The number of counter values for mine reports that are reserved on disk at once, so that this
/// many reports need only one fsync.
const COUNTER_BLOCK: u64 = 1_000;

/// The maximum number of bytes of mine reports in one call. The largest allowed value always fits.
const CALL_BYTES_MAX: usize = 2 * MINE_VALUE_BYTES_MAX;

/// The maximum number of functions with uncommitted mine values. This is far more than an operator
/// would configure.
const PENDING_MAX: usize = 1_000;

/// The contents of the `mine` file in the minion's data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MineFile {
    /// The end of the reserved range of the counter that orders mine reports. Any lower value may
    /// already have been used.
    pub reserved: u64,
    /// The functions that have a value in the mine, or a value that is being reported.
    pub names: BTreeSet<String>,
}

impl Encoded for MineFile {
    const KIND: u8 = 205;
}

/// The name of the file in the data directory that holds the [`MineFile`].
const FILE: &str = "mine";

/// The reason why a mine value could not be reported to the masters.
#[derive(Debug, thiserror::Error)]
pub enum MineError {
    /// The minion runs without masters.
    #[error("this minion has no master, and so no mine; use a grain or the pillar instead")]
    NoMaster,
    /// The value exceeds the size limit.
    #[error(
        "the mine value of {function} ({len} bytes) exceeds the limit of {MINE_VALUE_BYTES_MAX} \
         bytes; make the function return less data"
    )]
    TooLarge {
        /// The function that produced the value.
        function: String,
        /// The length of the value as JSON, in bytes.
        len: usize,
    },
    /// Too many mine values are already waiting to be committed.
    #[error(
        "{PENDING_MAX} mine values are already waiting to be stored by the masters; check that the \
         minion is connected and that the cluster has a quorum"
    )]
    Full,
    /// The file with the report counter could not be written.
    #[error(transparent)]
    Directory(#[from] DataDirError),
    /// The master rejected the report permanently, for the given reason.
    #[error("the master rejected the mine update: {0}")]
    Refused(String),
}

/// The channel that notifies a caller when its mine report is committed or has failed permanently.
pub type Waiter = oneshot::Sender<Result<(), MineError>>;

/// A mine value that the masters have not committed yet.
struct PendingMineValue {
    /// The new value, or `None` to delete the function's value from the mine.
    value: Option<Value>,
    stamp: MineStamp,
    in_flight: bool,
}

/// The minion's queue of mine values to report, and its record of the values already committed.
pub struct MineValues {
    dir: MinionDataDir,
    incarnation: u64,
    /// The sequence number of the next mine report, by which the masters order the reports.
    next_counter: u64,
    file: MineFile,
    pending: BTreeMap<String, PendingMineValue>,
    /// The digest of each function's last committed value, used to skip reports of unchanged
    /// values.
    committed: BTreeMap<String, [u8; 32]>,
    /// The waiting callers, each with the stamps (sequence numbers) of its uncommitted reports, by
    /// function name.
    waiters: Vec<(BTreeMap<String, MineStamp>, Waiter)>,
}

fn digest(value: &Value) -> [u8; 32] {
    *blake3::hash(value.to_string().as_bytes()).as_bytes()
}

impl MineValues {
    /// Loads the report counter and the names of reported functions from the data directory.
    /// `incarnation` identifies the current lifetime of that directory, and is included in each
    /// report.
    ///
    /// Fails if the file exists but cannot be read or decoded.
    pub fn open(dir: MinionDataDir, incarnation: u64) -> Result<Self, DataDirError> {
        let file: MineFile = dir.load_record(FILE)?.unwrap_or_default();
        Ok(Self {
            dir,
            incarnation,
            next_counter: file.reserved,
            file,
            pending: BTreeMap::new(),
            committed: BTreeMap::new(),
            waiters: Vec::new(),
        })
    }

    /// Sets the sequence number of the next mine report. This can make the numbers go backwards, so
    /// it is only for tests that inject a bug in the ordering of reports.
    pub(crate) fn set_next_counter(&mut self, counter: u64) {
        self.next_counter = counter;
    }

    /// Returns the functions that have a value in the mine, or a value that is being reported.
    pub fn names(&self) -> Vec<String> {
        self.file.names.iter().cloned().collect()
    }

    /// Returns whether `value` equals the newest value of `function`, whether that is committed or
    /// still queued.
    pub fn is_current(&self, function: &str, value: &Value) -> bool {
        match self.pending.get(function) {
            Some(pending) => pending.value.as_ref() == Some(value),
            None => self.committed.get(function) == Some(&digest(value)),
        }
    }

    /// Queues new mine values by function name. A value of `None` deletes the function's entry.
    ///
    /// `waiter` is notified when all the values are committed, or when they have failed
    /// permanently.
    pub fn report(&mut self, values: Vec<(String, Option<Value>)>, waiter: Option<Waiter>) {
        match (self.enqueue(values), waiter) {
            (Ok(awaited), Some(waiter)) => {
                self.waiters.push((awaited, waiter));
                self.notify_waiters();
            }
            (Ok(_), None) => {}
            // The caller may have stopped waiting.
            (Err(error), Some(waiter)) => drop(waiter.send(Err(error))),
            (Err(error), None) => {
                tracing::error!(%error, "cannot send mine values to the masters; the mine keeps \
                                         the previous values; fix the reported error, then run \
                                         mine.update")
            }
        }
    }

    /// Queues mine values for the masters, each with a new stamp, by which the masters order
    /// reports. A value of `None` deletes the function's entry. Returns the stamps by function
    /// name.
    ///
    /// Fails without queueing anything if a value is too large, the queue is full, or the counter
    /// file cannot be written.
    fn enqueue(
        &mut self,
        values: Vec<(String, Option<Value>)>,
    ) -> Result<BTreeMap<String, MineStamp>, MineError> {
        for (function, value) in &values {
            let len = value.as_ref().map_or(0, |value| value.to_string().len());
            if len > MINE_VALUE_BYTES_MAX {
                return Err(MineError::TooLarge { function: function.clone(), len });
            }
        }

        if self.pending.len() + values.len() > PENDING_MAX {
            return Err(MineError::Full);
        }

        // Store the new function names and reserve enough counter values before using any.
        let mut file = self.file.clone();
        for (function, value) in &values {
            if value.is_some() {
                file.names.insert(function.clone());
            }
        }

        let counter_end = self.next_counter + values.len() as u64;
        if counter_end > file.reserved {
            file.reserved = counter_end + COUNTER_BLOCK;
        }

        self.store(file)?;

        let mut stamps = BTreeMap::new();
        for (function, value) in values {
            let stamp = MineStamp { incarnation: self.incarnation, counter: self.next_counter };
            self.next_counter += 1;
            stamps.insert(function.clone(), stamp);
            self.pending.insert(function, PendingMineValue { value, stamp, in_flight: false });
        }

        Ok(stamps)
    }

    /// Writes `file` to the data directory if it differs from the stored contents.
    fn store(&mut self, file: MineFile) -> Result<(), DataDirError> {
        if file != self.file {
            self.dir.store_record(FILE, &file)?;
            self.file = file;
        }
        Ok(())
    }

    /// Returns the mine reports for the next call to the master, and marks them as in flight.
    /// Returns `None` if no report is waiting to be sent.
    pub fn next_call(&mut self) -> Option<Vec<MineReport>> {
        let mut reports = Vec::new();
        let mut bytes = 0;
        for (function, pending) in self.pending.iter_mut().filter(|(_, pending)| !pending.in_flight)
        {
            bytes += function.len()
                + pending.value.as_ref().map_or(0, |value| value.to_string().len())
                + 64;
            if !reports.is_empty() && bytes > CALL_BYTES_MAX {
                break;
            }

            pending.in_flight = true;
            let value = pending.value.clone();
            let stamp = pending.stamp;
            reports.push(MineReport { function: function.clone(), value, stamp });
        }

        (!reports.is_empty()).then_some(reports)
    }

    /// Records that the masters have committed the mine reports in `stamps`, and notifies the
    /// callers that waited for them. Each report is identified by its function name and its stamp
    /// (sequence number).
    pub fn handle_committed(&mut self, stamps: &[(String, MineStamp)]) {
        // Remove the reports from the queue, except where a newer value has replaced one.
        let mut file = self.file.clone();
        for (function, stamp) in stamps {
            let Some(pending) =
                self.pending.get(function).filter(|pending| pending.stamp == *stamp)
            else {
                continue;
            };

            match &pending.value {
                Some(value) => drop(self.committed.insert(function.clone(), digest(value))),
                None => {
                    self.committed.remove(function);
                    file.names.remove(function);
                }
            }
            self.pending.remove(function);
        }

        if let Err(error) = self.store(file) {
            tracing::warn!(%error, "cannot update the minion's record of deleted mine values, \
                                    which does not affect the mine itself; check that the data \
                                    directory is writable");
        }

        // A committed report also satisfies callers that wait for an older value of its function.
        for (awaited, _) in &mut self.waiters {
            awaited.retain(|function, stamp| {
                !stamps.iter().any(|(committed_function, committed_stamp)| {
                    committed_function == function && committed_stamp >= stamp
                })
            });
        }

        self.notify_waiters();
    }

    /// Queues mine reports again after their call failed temporarily. `stamps` identifies each by
    /// its function name and sequence number.
    pub fn handle_failed(&mut self, stamps: &[(String, MineStamp)]) {
        for (function, stamp) in stamps {
            if let Some(pending) =
                self.pending.get_mut(function).filter(|pending| pending.stamp == *stamp)
            {
                pending.in_flight = false;
            }
        }
    }

    /// Drops mine reports after the master rejected their call permanently. `stamps` identifies
    /// each by its function name and sequence number. Callers that wait for them get an error with
    /// `reason`.
    pub fn handle_invalid(&mut self, stamps: &[(String, MineStamp)], reason: &str) {
        for (function, stamp) in stamps {
            if self.pending.get(function).is_some_and(|pending| pending.stamp == *stamp) {
                self.pending.remove(function);
            }
        }

        let is_affected = |awaited: &BTreeMap<String, MineStamp>| {
            stamps.iter().any(|(function, stamp)| awaited.get(function) == Some(stamp))
        };
        for (awaited, waiter) in std::mem::take(&mut self.waiters) {
            if is_affected(&awaited) {
                // The caller may have stopped waiting.
                let _ = waiter.send(Err(MineError::Refused(reason.to_owned())));
            } else {
                self.waiters.push((awaited, waiter));
            }
        }
    }

    /// Notifies the callers whose reports are all committed, and forgets callers that have stopped
    /// waiting.
    fn notify_waiters(&mut self) {
        for (awaited, waiter) in std::mem::take(&mut self.waiters) {
            if awaited.is_empty() {
                // The caller may have stopped waiting.
                let _ = waiter.send(Ok(()));
            } else if !waiter.is_closed() {
                self.waiters.push((awaited, waiter));
            }
        }
    }
}

/// Returns the size in bytes of the message that reports `grains` to the master.
pub fn grains_report_len(grains: &saltern_wire::Map) -> usize {
    encode(&saltern_wire::session::ToMaster::Call {
        sequence: 0,
        deadline_ms: 0,
        call: saltern_wire::session::Call::Facts(grains.clone()),
    })
    .len()
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "minion-mine-file" => MineFile);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MemoryDisk;
    use serde_json::json;
    use std::sync::Arc;

    fn open_values(disk: &Arc<MemoryDisk>) -> MineValues {
        let dir = MinionDataDir::open(disk.clone(), "/m").expect("opens");
        MineValues::open(dir, 7).expect("opens")
    }

    fn stamps(reports: &[MineReport]) -> Vec<(String, MineStamp)> {
        reports.iter().map(|report| (report.function.clone(), report.stamp)).collect()
    }

    #[test]
    fn stamps_never_go_back_over_a_restart() {
        let disk = Arc::new(MemoryDisk::default());
        let mut newest = None;
        for _ in 0..5 {
            let mut values = open_values(&disk);
            for round in 0..700 {
                values.report(vec![("f".into(), Some(json!(round)))], None);
                let reports = values.next_call().expect("a report is queued");
                assert!(Some(reports[0].stamp) > newest);
                newest = Some(reports[0].stamp);
                values.handle_failed(&stamps(&reports));
            }
        }
    }

    #[test]
    fn a_newer_value_replaces_the_queued_one_and_both_callers_are_notified() {
        let disk = Arc::new(MemoryDisk::default());
        let mut values = open_values(&disk);
        let (first, mut first_done) = oneshot::channel();
        let (second, mut second_done) = oneshot::channel();
        values.report(vec![("f".into(), Some(json!(1)))], Some(first));
        let old = values.next_call().expect("a report is queued");
        values.report(vec![("f".into(), Some(json!(2)))], Some(second));
        values.handle_committed(&stamps(&old));
        assert!(matches!(first_done.try_recv(), Ok(Ok(()))));
        assert!(second_done.try_recv().is_err(), "the newer value is not committed yet");
        assert!(values.is_current("f", &json!(2)) && !values.is_current("f", &json!(1)));

        let new = values.next_call().expect("a report is queued");
        assert_eq!(new[0].value, Some(json!(2)));
        values.handle_committed(&stamps(&new));
        assert!(matches!(second_done.try_recv(), Ok(Ok(()))));
        assert!(values.next_call().is_none());
    }

    #[test]
    fn names_outlive_a_restart_until_they_are_deleted() {
        let disk = Arc::new(MemoryDisk::default());
        open_values(&disk).report(vec![("f".into(), Some(json!(1)))], None);
        let mut values = open_values(&disk);
        assert_eq!(values.names(), ["f"]);

        values.report(vec![("f".into(), None)], None);
        let reports = values.next_call().expect("a report is queued");
        assert_eq!(reports[0].value, None);

        values.handle_committed(&stamps(&reports));
        assert!(values.names().is_empty());
    }

    #[test]
    fn an_oversized_value_is_refused_at_once() {
        let mut values = open_values(&Arc::new(MemoryDisk::default()));
        let large = json!("x".repeat(MINE_VALUE_BYTES_MAX + 1));
        let (waiter, mut done) = oneshot::channel();
        values.report(vec![("f".into(), Some(large))], Some(waiter));
        assert!(matches!(done.try_recv(), Ok(Err(MineError::TooLarge { .. }))));
        assert!(values.next_call().is_none());
    }
}
