//! Limits a master to one large decoded pillar at a time.
//!
//! The largest pillar takes about 100 MiB once decoded, including buffers, and several renderings
//! run concurrently. A large pillar therefore stays encoded, in its worker process or in the cache,
//! until its rendering gets the single permit.

use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The size in bytes up to which an encoded pillar may be decoded without the master's single
/// permit for large pillars. One encoded byte can decode to a value of 72 bytes.
const SMALL_ENCODED_BYTES: usize = 256 << 10;

/// The estimated memory in bytes up to which a decoded pillar counts as small, so that its
/// rendering releases the master's single permit for large pillars immediately.
pub(crate) const SMALL_WEIGHT_BYTES: usize = 16 << 20;

/// A semaphore with a single permit, which a rendering needs in order to decode a large pillar.
pub(crate) struct LargePillarLimit(Arc<Semaphore>);

impl Default for LargePillarLimit {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

impl LargePillarLimit {
    /// Blocks until data of `encoded_bytes` may be decoded. Returns the permit, or `None` if the
    /// data is small enough not to need it.
    pub(crate) fn admit(&self, encoded_bytes: usize) -> Option<OwnedSemaphorePermit> {
        if encoded_bytes <= SMALL_ENCODED_BYTES {
            return None;
        }
        futures::executor::block_on(Arc::clone(&self.0).acquire_owned()).ok()
    }
}
