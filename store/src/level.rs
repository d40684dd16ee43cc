//! The cluster's feature level as the state holds it. A state above this build's level is not
//! opened.

use crate::error::StoreError;
use crate::kv::Kv;
use crate::table::meta;
use saltern_wire::level::{LEVEL, LEVEL_NOT_BOOTSTRAPPED, Newer};
use std::sync::Arc;

/// The level at which a state stands; an error if this build does not know it.
pub(crate) fn read(kv: &Arc<dyn Kv>) -> Result<u32, StoreError> {
    let number = meta::number(kv, meta::LEVEL)?.unwrap_or(LEVEL_NOT_BOOTSTRAPPED.into());
    let level =
        u32::try_from(number).map_err(|error| StoreError::corrupt("the feature level", error))?;
    require_known("the state of this master", level)?;
    Ok(level)
}

/// Refuses a level above this build's.
pub(crate) fn require_known(what: &str, level: u32) -> Result<(), StoreError> {
    if level > LEVEL { Err(Newer::level(what, level).into()) } else { Ok(()) }
}
