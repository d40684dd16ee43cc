//! What the truth of a survivor will be once every entry of its log is applied, tried on a copy.

use super::RecoverError;
use saltern_consensus::raft::{StoredEntry, force_new_cluster};
use saltern_store::archive::scratch;
use saltern_store::kv::Engine;
use saltern_store::{Stores, Tables};
use std::path::Path;
use std::sync::Arc;

/// Where the log is tried out, in the data directory. Left over by a crash, it is removed by the
/// next run.
const SCRATCH: &str = "recover-scratch";

/// What `read` finds in those tables.
pub(super) fn read<T>(
    data_dir: &Path,
    engine: &Arc<dyn Engine>,
    stores: &Stores<StoredEntry>,
    read: impl FnOnce(&Tables) -> T,
) -> Result<T, RecoverError> {
    let dir = data_dir.join(SCRATCH);
    let copy = scratch(Arc::clone(engine), &stores.state, &dir)?;
    force_new_cluster::replay(&stores.log, &copy)?;
    let found = read(&copy);
    drop(copy);
    engine.remove(&dir)?;
    Ok(found)
}
