//! The narrow interface to the replicated state that sessions, publishing and job watching use.
//!
//! [`crate::handle::Consensus`] is the production implementation. The trait exists so that tests
//! can use an in-memory implementation, which applies every command to real tables without Raft and
//! its timers.

#[cfg(any(test, debug_assertions))]
pub mod memory;

use crate::ca::CaSigningError;
use crate::handle::{Committed, Consensus, ProposeError, ProposeRequest, Quorum};
use crate::mesh::MeshError;
use crate::mesh::message::Channel;
use crate::pki::signer::Signable;
use crate::raft::subscribers::{Filter, Observer};
use saltern_store::{AppliedEntry, Tables};
use saltern_wire::crypto::Signature;
use saltern_wire::{LogIndex, LogicalTime, MasterId};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::broadcast;

/// Access to this master's copy of the replicated state, and to the log through which it is
/// changed.
#[async_trait::async_trait]
pub trait Replica: Send + Sync + 'static {
    /// Returns this master's id.
    fn id(&self) -> MasterId;
    /// Returns the tables, which reflect the log entries applied on this master.
    fn tables(&self) -> &Arc<Tables>;
    /// Subscribes to every log entry as it is applied. A subscriber that falls behind misses
    /// entries, and must catch up by reading the tables.
    fn subscribe(&self) -> broadcast::Receiver<Arc<AppliedEntry>>;
    /// Subscribes to the applied log entries that made a change which passes `_filter`. Other
    /// entries may be delivered too. This is meant for long-lived subscribers, which may fall
    /// behind by `_lag_max` entries.
    fn subscribe_to(
        &self,
        _filter: Filter,
        _lag_max: usize,
    ) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.subscribe()
    }
    /// Registers `observer` to be called with every log entry that is applied from now on. Unlike a
    /// subscriber, an observer never misses an entry.
    fn observe(&self, observer: Observer);
    /// Returns the index of the last log entry applied on this master.
    fn revision(&self) -> LogIndex;
    /// Returns the status of this master's contact with a majority of the masters.
    fn quorum(&self) -> Quorum;
    /// Returns the cluster's logical time, estimated from the last applied entry and this machine's
    /// monotonic clock.
    fn now(&self) -> LogicalTime;
    /// Returns the time against which to check the expiry of a token or a job that was created at
    /// `created`. It is ahead of [`Self::now`] if the masters' clocks have jumped since then.
    fn time_for(&self, created: LogicalTime) -> LogicalTime {
        self.tables().clock().time_for(created, self.now().max(self.tables().time()))
    }
    /// Returns the median of the masters' wall clocks, or `None` while the clocks of a majority are
    /// not known. An implementation without links between masters returns its logical time.
    fn median_clock(&self) -> Option<LogicalTime> {
        Some(self.now())
    }
    /// Subscribes to notices of masters that quarantine themselves (stop serving because they
    /// cannot trust their own data), each with the master's id and the reason. Returns `None` if
    /// the implementation has no links between masters.
    fn quarantined(&self) -> Option<broadcast::Receiver<(MasterId, String)>> {
        None
    }
    /// Returns the runtime whose blocking threads take long work, or `None` if such work runs in
    /// place, as in the simulation.
    fn blocking_runtime(&self) -> Option<Handle> {
        None
    }
    /// Returns the disk space in bytes that a majority of the voters have above their reserves. An
    /// implementation without disks returns `u64::MAX`.
    fn spare_disk_bytes(&self) -> u64 {
        u64::MAX
    }
    /// Returns whether any one voter may be taken down, and all have the log entry `_index_min`
    /// if one is given. An implementation without links between masters returns `false`.
    fn can_lose_voter(&self, _index_min: Option<LogIndex>) -> bool {
        false
    }
    /// Opens a new connection to the mesh port of `master`, and closes it again.
    ///
    /// Fails if that is not possible within `_timeout`, or if the implementation has no links
    /// between masters.
    async fn check_reachable(&self, master: MasterId, _timeout: Duration) -> Result<(), MeshError> {
        Err(MeshError::UnknownMaster(master))
    }
    /// Signs `subject` with the cluster CA's key, which takes a majority of the masters.
    ///
    /// Fails if no majority is reachable or the masters refuse to sign.
    async fn sign(&self, subject: &Signable) -> Result<Signature, CaSigningError>;
    /// Waits until this master has applied every write that any master acknowledged before this
    /// call. Returns a log index that covers those writes.
    ///
    /// Fails if this cannot be confirmed with a majority before the timeout `within`.
    async fn confirm(&self, within: Duration) -> Result<LogIndex, ProposeError>;
    /// Writes a command to the log, and waits until this master has applied it.
    ///
    /// Fails if there is no quorum, if the cluster is busy or out of disk space, or if this master
    /// is stopping. After `Unknown`, the command may or may not have been written.
    async fn propose(&self, request: ProposeRequest) -> Result<Committed, ProposeError>;
}

#[async_trait::async_trait]
impl Replica for Consensus {
    fn id(&self) -> MasterId {
        Consensus::id(self)
    }

    fn tables(&self) -> &Arc<Tables> {
        Consensus::tables(self)
    }

    fn subscribe(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        Consensus::subscribe(self)
    }

    fn subscribe_to(
        &self,
        filter: Filter,
        lag_max: usize,
    ) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.group().machine().filtered_effects(filter, lag_max)
    }

    fn observe(&self, observer: Observer) {
        self.group().machine().observe(observer);
    }

    fn revision(&self) -> LogIndex {
        Consensus::revision(self)
    }

    fn quorum(&self) -> Quorum {
        Consensus::quorum(self)
    }

    fn now(&self) -> LogicalTime {
        Consensus::now(self)
    }

    fn time_for(&self, created: LogicalTime) -> LogicalTime {
        Consensus::time_for(self, created)
    }

    fn median_clock(&self) -> Option<LogicalTime> {
        Consensus::median_clock(self)
    }

    fn quarantined(&self) -> Option<broadcast::Receiver<(MasterId, String)>> {
        Some(self.quarantines().subscribe())
    }

    fn blocking_runtime(&self) -> Option<Handle> {
        self.group().machine().disk_work().runtime().cloned()
    }

    fn spare_disk_bytes(&self) -> u64 {
        Consensus::spare_disk_bytes(self)
    }

    fn can_lose_voter(&self, index_min: Option<LogIndex>) -> bool {
        self.status()
            .can_lose_voter(&self.voters_short_of_space(), index_min.map_or(0, |index| index.0))
    }

    async fn check_reachable(&self, master: MasterId, timeout: Duration) -> Result<(), MeshError> {
        self.mesh().open(master, Channel::Control, timeout).await.map(drop)
    }

    async fn sign(&self, subject: &Signable) -> Result<Signature, CaSigningError> {
        crate::ca::signing::sign(self, subject).await
    }

    async fn confirm(&self, within: Duration) -> Result<LogIndex, ProposeError> {
        Consensus::confirm(self, within).await
    }

    async fn propose(&self, request: ProposeRequest) -> Result<Committed, ProposeError> {
        Consensus::propose(self, request).await
    }
}
