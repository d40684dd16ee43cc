//! Applies a survivor's whole log to a scratch copy of its tables, to see the resulting state
//! without changing the real tables.

use super::RecoverError;
use saltern_consensus::raft::{StoredEntry, force_new_cluster};
use saltern_store::archive::scratch_copy;
use saltern_store::kv::Engine;
use saltern_store::{Stores, Tables};
use std::path::Path;
use std::sync::Arc;

/// The name of the scratch directory inside the data directory. If a crash leaves it behind, the
/// next run removes it.
pub(super) const SCRATCH_DIR: &str = "recover-scratch";

/// Copies the tables to a scratch directory, applies the rest of the log to the copy, and returns
/// the result of calling `read` on it. Removes the copy afterwards.
pub(super) fn with_replayed_tables<T>(
    data_dir: &Path,
    engine: &Arc<dyn Engine>,
    stores: &Stores<StoredEntry>,
    read: impl FnOnce(&Tables) -> T,
) -> Result<T, RecoverError> {
    let dir = data_dir.join(SCRATCH_DIR);
    let copy = scratch_copy(Arc::clone(engine), &stores.tables, &dir)?;
    force_new_cluster::replay(&stores.log, &copy)?;
    let result = read(&copy);
    drop(copy);
    engine.remove(&dir)?;
    Ok(result)
}
