//! What sessions, publishing and watching need of the replicated truth, and nothing more.
//!
//! [`crate::handle::Consensus`] is the real one. The trait stands here so that their tests run
//! against a truth of one master, which really applies every command to a store, without Raft and
//! its clocks.

#[cfg(feature = "testing")]
pub mod memory;

use crate::ca::Unsigned;
use crate::handle::{Committed, Consensus, ProposeError, ProposeRequest, Quorum};
use crate::pki::signer::Signable;
use crate::raft::subscribers::{Filter, Observer};
use saltern_store::{AppliedEntry, Tables};
use saltern_wire::crypto::Signature;
use saltern_wire::{LogIndex, LogicalTime, MasterId};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::broadcast;

/// This master's copy of the truth, and the way to change it.
#[async_trait::async_trait]
pub trait Replica: Send + Sync + 'static {
    /// Which master this is.
    fn id(&self) -> MasterId;
    /// What is applied here.
    fn tables(&self) -> &Arc<Tables>;
    /// Every entry as it is applied. A subscriber that lags repairs from the tables.
    fn subscribe(&self) -> broadcast::Receiver<Arc<AppliedEntry>>;
    /// At least the entries with an effect that passes the filter, for a subscriber that stays and
    /// may lag behind by so many.
    fn subscribe_to(
        &self,
        _filter: Filter,
        _lag_max: usize,
    ) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.subscribe()
    }
    /// Has `observer` called with every entry that is applied from now on. It misses none.
    fn observe(&self, observer: Observer);
    /// The newest applied entry.
    fn revision(&self) -> LogIndex;
    /// Whether a majority answers.
    fn quorum(&self) -> Quorum;
    /// The truth's time, estimated from the last applied entry and this machine's monotonic clock.
    fn now(&self) -> LogicalTime;
    /// Hears of masters that quarantine themselves, where masters hear of each other.
    fn quarantined(&self) -> Option<broadcast::Receiver<(MasterId, String)>> {
        None
    }
    /// Returns the runtime whose blocking threads take long work, or `None` if such work runs in
    /// place, as in the simulation.
    fn blocking_runtime(&self) -> Option<Handle> {
        None
    }
    /// Has a majority of the masters sign with the CA's key.
    async fn sign(&self, wanted: &Signable) -> Result<Signature, Unsigned>;
    /// Waits, at most `within`, until everything that was acknowledged anywhere before the call is
    /// applied here.
    async fn confirm(&self, within: Duration) -> Result<LogIndex, ProposeError>;
    /// Writes a command to the log, and waits until this master has applied it.
    ///
    /// Fails as [`Consensus::propose`] does.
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

    fn quarantined(&self) -> Option<broadcast::Receiver<(MasterId, String)>> {
        Some(self.quarantines().subscribe())
    }

    fn blocking_runtime(&self) -> Option<Handle> {
        self.group().machine().disk_work().runtime().cloned()
    }

    async fn sign(&self, wanted: &Signable) -> Result<Signature, Unsigned> {
        crate::ca::signing::sign(self, wanted).await
    }

    async fn confirm(&self, within: Duration) -> Result<LogIndex, ProposeError> {
        Consensus::confirm(self, within).await
    }

    async fn propose(&self, request: ProposeRequest) -> Result<Committed, ProposeError> {
        Consensus::propose(self, request).await
    }
}
