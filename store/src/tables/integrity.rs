//! Reports this replica's chain hash, and records that it differs from the other replicas'.

use super::{Live, Tables};
use crate::error::StoreError;
use crate::table::chain::Check;

impl Tables {
    /// The hash at some of the newest entries, oldest first: equal on replicas that are equal.
    pub fn checks(&self) -> Vec<Check> {
        Self::checks_of(&self.live())
    }

    /// The same for a caller that cannot wait; `None` while entries are being applied.
    pub fn checks_at_once(&self) -> Option<Vec<Check>> {
        self.try_live().as_deref().map(Self::checks_of)
    }

    fn checks_of(live: &Live) -> Vec<Check> {
        live.index.chain.checks.iter().copied().collect()
    }

    /// The newest applied entry and the hash there; no hash before the first entry.
    pub fn chained(&self) -> (u64, Option<[u8; 32]>) {
        let live = self.live();
        (live.index.applied, live.index.chain.hash)
    }

    /// This replica is not what its entries say: it differs from a majority. Nothing of it is
    /// served, voted on or replicated from here on.
    pub fn differs(&self, cause: &str) {
        self.health().doubt(&StoreError::corrupt("the state", cause));
    }
}
