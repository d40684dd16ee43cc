//! Accessors for the state hashes of this master and its peers, which are compared to detect
//! diverged replicas.

use super::Consensus;
use saltern_store::HashSample;
use saltern_wire::MasterId;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

impl Consensus {
    /// Returns `(log index, hash of the tables)` pairs for some of this master's newest entries,
    /// for use in a probe response. Never blocks, and returns an empty list while entries are being
    /// applied.
    pub fn own_state_hashes(&self) -> Vec<(u64, u64)> {
        self.tables()
            .try_hash_samples()
            .unwrap_or_default()
            .into_iter()
            .map(|check| (check.index, check.hash))
            .collect()
    }

    /// Returns the hashes of the replicated tables that each reachable peer last reported, for
    /// detecting diverged replicas.
    pub(crate) fn peer_state_hashes(&self) -> BTreeMap<MasterId, Vec<HashSample>> {
        let probes = self.0.probes.lock();
        let responding = probes.iter().filter(|(_, probed)| probed.reachable);
        responding.map(|(master, probed)| (*master, probed.checks.clone())).collect()
    }

    /// Records that the hashes of the masters' tables differ at log entry `index`, and that no
    /// majority shows which is right.
    pub(crate) fn record_hash_split(&self, index: u64) {
        self.0.split.store(index, Ordering::Relaxed);
    }

    /// Returns the newest log index at which the hashes of the masters' tables differed without a
    /// majority for either side, or 0 if that has not happened.
    pub fn hash_split_index(&self) -> u64 {
        self.0.split.load(Ordering::Relaxed)
    }
}
