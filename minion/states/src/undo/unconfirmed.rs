//! The record of the guarded run that has no verdict yet, and the report of a run that was undone.
//!
//! **Invariants.** The record is on disk before the run's first change, and is removed after its
//! verdict has been carried out. Only the holder of the [`GuardLock`] changes it. While it exists,
//! no other run starts.

use super::{DIR, create_private_dir, open_private, read_json, run_dir, write_json};
use saltern_system::disk::SystemDisk;
use saltern_wire::JobId;
use saltern_wire::io::Disk;
use saltern_wire::undo::UndoReport;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FILE: &str = "unconfirmed";
const LOCK_FILE: &str = "guard.lock";
const REPORT_FILE: &str = "report";
const UNDOES_FILE: &str = "undoes";

/// A guarded run that is neither confirmed nor undone.
///
/// A run may upgrade the minion, so give each field that is added a default.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Unconfirmed {
    pub jid: JobId,
    /// The process that runs the states.
    pub pid: u32,
    /// The directory that the run treats as `/`.
    pub root: PathBuf,
    /// The id of the boot in which the run began, or in which [`Stage::Reboot`] did.
    pub boot_id: String,
    pub period: Duration,
    pub undo_on_failure: bool,
    pub stage: Stage,
    /// Whether a step of the journal has failed, so that an operator may need all of its copies.
    #[serde(default)]
    pub has_failed_step: bool,
    /// The account of the stages that are over.
    pub report: UndoReport,
}

/// The progress of a guarded run. From [`Stage::Journal`] on, it is being undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// The guard is being set up, and nothing has been changed.
    Starting,
    /// The states are changing the host.
    Changing,
    Journal,
    EssentialFiles,
    Network,
    Reboot,
}

/// The run that an operator's undo has reversed. The host may still reverse that undo, so the hold
/// on the run's SLS and the record of applied states are updated only after the verdict.
#[derive(Serialize, Deserialize)]
pub(crate) struct UndoneRun {
    pub jid: JobId,
    /// The indexes of the states whose changes stay.
    pub staying: BTreeSet<usize>,
}

/// The right to decide about the unconfirmed run. The kernel releases it if its process dies.
pub(crate) struct GuardLock(#[expect(dead_code, reason = "the file holds the lock")] File);

/// Returns the jid of the guarded run that is neither confirmed nor undone, if there is one.
pub fn unconfirmed_run(data_dir: &Path) -> Option<JobId> {
    Unconfirmed::load(data_dir).map(|run| run.jid)
}

impl Unconfirmed {
    pub(crate) fn load(data_dir: &Path) -> Option<Self> {
        read_json(&data_dir.join(DIR).join(FILE))
    }

    pub(crate) fn store(&self, data_dir: &Path) -> io::Result<()> {
        write_json(&data_dir.join(DIR), FILE, self)
    }

    pub(crate) fn remove(data_dir: &Path) -> io::Result<()> {
        SystemDisk.remove(&data_dir.join(DIR).join(FILE))
    }
}

impl UndoneRun {
    /// Returns the run that the operator's undo with the jid `undo` has reversed, if it is stored.
    pub(crate) fn load(data_dir: &Path, undo: JobId) -> Option<Self> {
        read_json(&run_dir(data_dir, undo).join(UNDOES_FILE))
    }

    pub(crate) fn store(&self, data_dir: &Path, undo: JobId) -> io::Result<()> {
        write_json(&run_dir(data_dir, undo), UNDOES_FILE, self)
    }
}

impl GuardLock {
    /// Waits for the lock.
    pub(crate) fn acquire(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(DIR).join(LOCK_FILE);
        create_private_dir(&data_dir.join(DIR))?;

        // A run may have made the file system read-only.
        let file = File::open(&path).or_else(|_| open_private(&path))?;
        file.lock()?;
        Ok(Self(file))
    }
}

/// Returns the report of the run `jid`, if the host has undone it by itself.
pub(crate) fn load_report(data_dir: &Path, jid: JobId) -> Option<UndoReport> {
    read_json(&run_dir(data_dir, jid).join(REPORT_FILE))
}

/// Stores the `report` of the run `jid`, for the process that will write the job's outcome.
pub(crate) fn store_report(data_dir: &Path, jid: JobId, report: &UndoReport) {
    if let Err(error) = write_json(&run_dir(data_dir, jid), REPORT_FILE, report) {
        tracing::error!(%jid, %error, "cannot save the report of an undo; check that the data \
                                       directory is writable");
    }
}
