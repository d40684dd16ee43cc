//! The limit on a master's reads of Vault, and the record of those of one rendering.

use saltern_system::lock::PrivateMutex;
use saltern_wire::vault::{VaultEntry, VaultQuery};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The maximum number of minions' requests for which a master asks Vault at once. Each takes a
/// thread and a `curl` process.
pub(crate) const VAULT_READS_MAX: usize = 16;

/// The use of Vault by the templates of one rendering.
#[derive(Default)]
pub(crate) struct VaultReads {
    /// The error of every read, if the rendering must not use Vault.
    pub refusal: OnceLock<&'static str>,
    pub has_refused: AtomicBool,
    pub entries: PrivateMutex<BTreeMap<VaultQuery, Option<VaultEntry>>>,
    /// The secret texts that the worker has not fetched yet. It does not see what Python reads.
    pub unsent: PrivateMutex<BTreeSet<String>>,
}

impl VaultReads {
    /// Makes every read fail with `reason`.
    pub(crate) fn forbid(&self, reason: &'static str) {
        self.refusal.get_or_init(|| reason);
    }

    /// Returns whether a read has failed because of [`Self::forbid`].
    pub(crate) fn has_refused(&self) -> bool {
        self.has_refused.load(Ordering::Relaxed)
    }
}
