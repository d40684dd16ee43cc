//! Lets a master hold only one large pillar in decoded form at a time.
//!
//! Decoded, the largest pillar takes about 100 MiB with its buffers, and several renderings run at
//! once. So a large one stays encoded, in its worker or in the cache, until it has the one place.

use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Encoded data up to this length needs no place, in bytes. One byte can decode to a value of 72.
const SMALL_ENCODED_BYTES: usize = 256 << 10;

/// Decoded data up to this weight may give its place back at once, in bytes.
pub(crate) const SMALL_WEIGHT_BYTES: usize = 16 << 20;

/// The one place for a large pillar.
pub(crate) struct LargePlace(Arc<Semaphore>);

impl Default for LargePlace {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

impl LargePlace {
    /// Blocks until `encoded_bytes` of data may be decoded. Returns the place if they need it.
    pub(crate) fn admit(&self, encoded_bytes: usize) -> Option<OwnedSemaphorePermit> {
        if encoded_bytes <= SMALL_ENCODED_BYTES {
            return None;
        }
        futures::executor::block_on(Arc::clone(&self.0).acquire_owned()).ok()
    }
}
