//! Detection of replicas that have diverged.
//!
//! Each replica keeps a chain hash: a running hash over the changes of all applied entries. Masters
//! compare samples of this hash, and a replica that disagrees with the majority marks itself as
//! corrupt.

use super::{LiveInstance, Tables};
use crate::error::StoreError;
use crate::table::chain::HashSample;

impl Tables {
    /// Returns samples of the chain hash (the running hash of all changes) at recent log entries,
    /// oldest first. Replicas with the same data have the same samples.
    pub fn hash_samples(&self) -> Vec<HashSample> {
        Self::hash_samples_of(&self.live())
    }

    /// Returns the recent samples of the running hash of all changes without blocking, or `None`
    /// while entries are being applied.
    pub fn try_hash_samples(&self) -> Option<Vec<HashSample>> {
        self.try_live().as_deref().map(Self::hash_samples_of)
    }

    fn hash_samples_of(live: &LiveInstance) -> Vec<HashSample> {
        live.index.chain.samples.iter().copied().collect()
    }

    /// Returns the index of the last applied entry and the chain hash (the running hash of all
    /// changes) at that entry. The hash is `None` before the first entry.
    pub fn chain_head(&self) -> (u64, Option<[u8; 32]>) {
        let live = self.live();
        (live.index.applied, live.index.chain.hash)
    }

    /// Marks this replica as corrupt because its tables differ from those of a majority of the
    /// masters. From then on it does not serve reads, vote or replicate.
    pub fn mark_diverged(&self, reason: &str) {
        self.health().record_bad_data(&StoreError::corrupt(
            "this master's copy of the cluster state",
            reason,
        ));
    }
}
