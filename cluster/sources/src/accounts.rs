//! The space that each token uses in the repositories of this master.

use parking_lot::Mutex;
use saltern_wire::files::TreeKind;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// An upper bound of the bytes that each token uses of each repository.
#[derive(Default)]
pub(crate) struct Accounts(Mutex<BTreeMap<(TreeKind, String), Account>>);

struct Account {
    /// How often garbage had been collected when the account was opened. The next collection ends
    /// it.
    collections: u64,
    used_bytes: Arc<AtomicU64>,
}

impl Accounts {
    /// Returns the counter of the token `name`. It starts at zero once garbage has been collected
    /// more often than before.
    pub(crate) fn used_bytes(
        &self,
        tree: TreeKind,
        name: &str,
        collections: u64,
    ) -> Arc<AtomicU64> {
        let mut accounts = self.0.lock();
        accounts.retain(|(of, _), account| *of != tree || account.collections >= collections);
        let account = accounts.entry((tree, name.to_owned()));
        Arc::clone(
            &account
                .or_insert_with(|| Account { collections, used_bytes: Arc::default() })
                .used_bytes,
        )
    }
}
