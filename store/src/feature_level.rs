//! Reads the cluster's feature level from the tables. Tables with a higher level than this build
//! supports are not opened.

use crate::error::StoreError;
use crate::kv::Kv;
use crate::table::meta;
use saltern_wire::feature_level::{LEVEL_NOT_BOOTSTRAPPED, NewerVersionError, supported};
use std::sync::Arc;

/// Returns the cluster's feature level (the version of the commands and formats in use) from the
/// tables in `kv`.
///
/// Fails with `Newer` if this build does not support the level, and fails if the stored value is
/// unreadable.
pub(crate) fn read(kv: &Arc<dyn Kv>) -> Result<u32, StoreError> {
    let number = meta::number(kv, meta::LEVEL)?.unwrap_or(LEVEL_NOT_BOOTSTRAPPED.into());
    let level = u32::try_from(number).map_err(|error| meta::bad_row(meta::LEVEL, error))?;
    require_known("this master's copy of the cluster state", level)?;
    Ok(level)
}

/// Fails with `Newer` if the feature level `level` (a version of the commands and formats) is
/// higher than this build supports. `what` names the data that has this level, for the error
/// message.
pub(crate) fn require_known(what: &str, level: u32) -> Result<(), StoreError> {
    if level > supported() { Err(NewerVersionError::level(what, level).into()) } else { Ok(()) }
}
