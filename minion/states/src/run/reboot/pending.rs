//! The record of a reboot that a job's run has requested.
//!
//! The record is not sealed, because the agent and other runs must read it. It holds nothing from
//! the state tree or the pillar.

use saltern_modules::Context;
use saltern_modules::dir::MinionDataDir;
use saltern_system::disk::SystemDisk;
use saltern_wire::{Decoder, JobId};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A reboot that a job has requested, and after which its run has not continued yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingReboot {
    pub(in crate::run) jid: JobId,
    /// The file in which the kernel gives the id of the current boot.
    pub(super) boot_id_file: PathBuf,
    /// The id of the boot in which the reboot was requested.
    pub(super) boot_id: String,
    /// The time that the host may take to reboot and reach a master.
    pub timeout: Duration,
    /// The time on the host's wall clock at which `timeout` ends, in Unix microseconds.
    pub(super) deadline_micros: u64,
}

impl PendingReboot {
    /// Returns the reboot that the job `jid` waits for, or `None` if it has no readable record.
    pub fn load(data_dir: &Path, jid: JobId) -> Option<Self> {
        Self::read(&open(data_dir).job_reboot(jid))
    }

    /// Deletes the record and the saved run of the job `jid`, which then cannot continue.
    ///
    /// Fails if a file exists and cannot be removed.
    pub fn discard(data_dir: &Path, jid: JobId) -> io::Result<()> {
        let dir = open(data_dir);
        dir.disk().remove(&dir.job_reboot(jid))?;
        dir.disk().remove(&dir.job_sealed_run(jid))
    }

    /// Returns whether the wait is over at `now_micros` on the wall clock, because the host has
    /// rebooted or the timeout has passed.
    pub fn is_over(&self, now_micros: u64) -> bool {
        self.has_happened() || self.is_overdue(now_micros)
    }

    /// Describes the reboot of another job that forbids the caller with `context` to start a run.
    ///
    /// An overdue reboot is no obstacle, because its run will apply no further state.
    pub(in crate::run) fn obstacle(data_dir: &Path, context: &Context) -> Option<String> {
        let now = context.clock.wall_unix_micros();
        let entries = std::fs::read_dir(open(data_dir).jobs()).ok()?.flatten();
        let pending = entries
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "reboot"))
            .filter_map(|path| Self::read(&path))
            .find(|pending| Some(pending.jid) != context.job && !pending.is_overdue(now))?;
        Some(format!("The state run with jid {} is rebooting this host", pending.jid))
    }

    /// Writes the `sealed` run and then this record, and returns when both are on disk.
    pub(super) fn store(&self, data_dir: &Path, sealed: &[u8]) -> io::Result<()> {
        let dir = open(data_dir);
        dir.disk().replace(&dir.job_sealed_run(self.jid), sealed)?;
        dir.disk().replace(&dir.job_reboot(self.jid), &serde_json::to_vec(self)?)
    }

    pub(super) fn read_sealed_run(&self, data_dir: &Path) -> io::Result<Vec<u8>> {
        std::fs::read(open(data_dir).job_sealed_run(self.jid))
    }

    /// Returns whether the host has booted since the request.
    pub(super) fn has_happened(&self) -> bool {
        std::fs::read_to_string(&self.boot_id_file).is_ok_and(|current| current != self.boot_id)
    }

    pub(in crate::run) fn is_overdue(&self, now_micros: u64) -> bool {
        now_micros >= self.deadline_micros
    }

    fn read(path: &Path) -> Option<Self> {
        Decoder::RECORD.json(&std::fs::read(path).ok()?).ok()
    }
}

pub(super) fn open(data_dir: &Path) -> MinionDataDir {
    MinionDataDir::at(Arc::new(SystemDisk), data_dir)
}
