//! Tracks how much space each API token uses in this master's repositories.

use saltern_system::lock::Mutex;
use saltern_wire::files::TreeKind;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// An upper bound on the bytes that each token uses in each repository, by tree and token name.
#[derive(Default)]
pub(crate) struct Accounts(Mutex<BTreeMap<(TreeKind, String), Account>>);

/// The space that one token uses in one repository.
struct Account {
    /// The number of garbage collections before this account was created. The next collection
    /// invalidates the account.
    collections: u64,
    used_bytes: Arc<AtomicU64>,
}

impl Accounts {
    /// Returns the shared counter of the bytes that the token `name` uses in the repository of
    /// `tree`.
    ///
    /// `collections` is the number of garbage collections so far. After each new collection, the
    /// counters of that tree start again at zero.
    pub(crate) fn used_bytes(
        &self,
        tree: TreeKind,
        name: &str,
        collections: u64,
    ) -> Arc<AtomicU64> {
        let mut accounts = self.0.lock();
        accounts.retain(|(account_tree, _), account| {
            *account_tree != tree || account.collections >= collections
        });
        let account = accounts.entry((tree, name.to_owned()));
        Arc::clone(
            &account
                .or_insert_with(|| Account { collections, used_bytes: Arc::default() })
                .used_bytes,
        )
    }
}
