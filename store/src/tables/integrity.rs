//! Detection of replicas that have diverged.
//!
//! Each replica keeps a chain hash: a running hash over the changes of all applied entries. Masters
//! compare samples of this hash, and a replica that disagrees with the majority marks itself as
//! corrupt.

use super::{Live, Tables};
use crate::error::StoreError;
use crate::table::chain::Check;

impl Tables {
    /// Returns samples of the chain hash (the running hash of all changes) at recent log entries,
    /// oldest first. Replicas with the same data have the same samples.
    pub fn checks(&self) -> Vec<Check> {
        Self::checks_of(&self.live())
    }

    /// Returns the recent samples of the chain hash without blocking, or `None` while entries are
    /// being applied.
    pub fn checks_at_once(&self) -> Option<Vec<Check>> {
        self.try_live().as_deref().map(Self::checks_of)
    }

    fn checks_of(live: &Live) -> Vec<Check> {
        live.index.chain.checks.iter().copied().collect()
    }

    /// Returns the index of the last applied entry and the chain hash (the running hash of all
    /// changes) at that entry. The hash is `None` before the first entry.
    pub fn chained(&self) -> (u64, Option<[u8; 32]>) {
        let live = self.live();
        (live.index.applied, live.index.chain.hash)
    }

    /// Marks this replica as corrupt because its tables differ from those of a majority of the
    /// masters. From then on it does not serve reads, vote or replicate.
    pub fn differs(&self, reason: &str) {
        self.health().doubt(&StoreError::corrupt("the state", reason));
    }
}
