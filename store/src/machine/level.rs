//! Raises the cluster's feature level, which determines the features that all masters must support.
//!
//! The level never decreases. A replica whose build does not support the new level stops before it
//! applies any later entry.

use super::{ApplyError, Transaction};
use crate::command::Reply;
use crate::error::StoreError;
use crate::feature_level::require_known;
use crate::table::meta;

/// Applies a command that raises the cluster's feature level to `level`. The level determines which
/// features all masters must support.
///
/// Fails, and so stops this replica, if this build does not support `level`.
pub(super) fn apply(tx: &mut Transaction<'_>, level: u32) -> Result<Reply, ApplyError> {
    raise(tx, level)?;
    Ok(Reply::Done)
}

/// Raises the cluster's feature level, which determines the features that all masters must support,
/// to `level` unless it is already that high. Bootstrapping a cluster calls this too.
///
/// Fails if this build does not support `level`.
pub(super) fn raise(tx: &mut Transaction<'_>, level: u32) -> Result<(), StoreError> {
    require_known(&format!("Raft log entry {}", tx.log_index), level)?;
    if level > tx.index.level {
        tx.index.level = level;
        meta::put_number(&mut tx.overlay, meta::LEVEL, level.into());
    }
    Ok(())
}
