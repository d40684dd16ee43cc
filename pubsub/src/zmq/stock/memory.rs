//! Bounds the memory for the requests of stock minions.
//!
//! A request can be authenticated only when all of it has arrived, and a minion may send a large
//! return on a new connection. So any peer may use this memory, and it has to be shared fairly:
//!
//! - A request reserves its announced size before it is read. Requests wait in order.
//! - Requests of different sizes have separate pools, so large returns never delay file requests.
//! - One source (an IPv4 address or an IPv6 /64) gets at most a quarter of a pool.
//! - A request that arrives slowly loses its reservation when others wait for it.
//!
//! Requests of a few KiB need no reservation. The number of connections bounds their memory.

use crate::admission::limiter::source_network;
use saltern_system::lock::Mutex;
use saltern_wire::limits::RETURN_BYTES_MAX;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum size of a stock minion's request, in bytes. A larger one closes its connection. It
/// exceeds the limit on returns, so that most oversized returns can be recorded as failures.
pub const REQUEST_BYTES_MAX: usize = 2 * RETURN_BYTES_MAX;

/// The number of sources that it takes to fill a pool.
const SOURCES_PER_POOL: usize = 4;

/// The largest request and the size of each pool, in bytes. Together the pools have 256 MiB.
const POOLS: [(usize, usize); 3] = [
    (64 << 10, 64 << 20),
    (1 << 20, 64 << 20),
    (REQUEST_BYTES_MAX, SOURCES_PER_POOL * REQUEST_BYTES_MAX),
];

/// The time that a request may take to arrive while others wait for its memory. By default, a stock
/// minion waits no longer than this for the acknowledgement of a return.
const ARRIVAL_GRACE: Duration = Duration::from_secs(10);

/// The interval at which a request that is past its grace checks whether others wait.
const OVERDUE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The number of sources in a pool's table from which those without a request are forgotten.
const SOURCES_MAX: usize = 4096;

/// The memory for all requests of one master.
pub(super) struct RequestMemory([Pool; POOLS.len()]);

/// The memory for requests up to a certain size. A permit stands for a byte.
struct Pool {
    request_bytes_max: usize,
    share_bytes: usize,
    free: Arc<Semaphore>,
    /// The memory that each source address may still reserve. A semaphore exists only while its
    /// source has a request.
    shares: Mutex<BTreeMap<IpAddr, Weak<Semaphore>>>,
}

/// The memory for one request, from its source's share and from its pool. Dropping it frees both.
pub(super) struct Reservation([OwnedSemaphorePermit; 2]);

impl Default for RequestMemory {
    fn default() -> Self {
        Self(POOLS.map(|(request_bytes_max, bytes)| Pool {
            request_bytes_max,
            share_bytes: bytes / SOURCES_PER_POOL,
            free: Arc::new(Semaphore::new(bytes)),
            shares: Mutex::default(),
        }))
    }
}

impl RequestMemory {
    /// Waits for `bytes` of memory for a request from `peer`. Returns `None` if the request exceeds
    /// [`REQUEST_BYTES_MAX`].
    pub(super) async fn reserve(&self, peer: IpAddr, bytes: u64) -> Option<Reservation> {
        let pool = self.0.iter().find(|pool| bytes <= pool.request_bytes_max as u64)?;
        let bytes = u32::try_from(bytes).ok()?;

        // The share comes first, so that one source cannot fill the pool's queue either.
        let of_share = pool.share_of(source_network(peer)).acquire_many_owned(bytes).await.ok()?;
        let of_pool = Arc::clone(&pool.free).acquire_many_owned(bytes).await.ok()?;
        Some(Reservation([of_share, of_pool]))
    }
}

impl Pool {
    fn share_of(&self, source: IpAddr) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        if let Some(share) = shares.get(&source).and_then(Weak::upgrade) {
            return share;
        }
        if shares.len() >= SOURCES_MAX {
            shares.retain(|_, share| share.strong_count() > 0);
        }

        let share = Arc::new(Semaphore::new(self.share_bytes));
        shares.insert(source, Arc::downgrade(&share));
        share
    }
}

impl Reservation {
    /// Returns the number of reserved bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0[0].num_permits()
    }

    /// Waits until the time for the request's arrival is over and its memory is scarce.
    pub(super) async fn overdue(&self) {
        tokio::time::sleep(ARRIVAL_GRACE).await;

        // A semaphore gives all its free permits to the first request that waits.
        while self.0.iter().all(|permit| permit.semaphore().available_permits() > 0) {
            tokio::time::sleep(OVERDUE_POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const LARGE: u64 = REQUEST_BYTES_MAX as u64 - 1;

    fn source(number: u8) -> IpAddr {
        [10, 0, 0, number].into()
    }

    #[tokio::test]
    async fn large_requests_delay_neither_other_sources_nor_smaller_requests() {
        let memory = RequestMemory::default();
        let reserve = |from, bytes| memory.reserve(source(from), bytes).now_or_never().flatten();

        let first = reserve(1, LARGE).expect("an empty pool");
        assert!(reserve(1, LARGE).is_none(), "the source has used its share");
        let _others = [2, 3, 4].map(|from| reserve(from, LARGE).expect("another source"));
        assert!(reserve(5, LARGE).is_none(), "the pool is full");
        assert!(reserve(1, 100_000).is_some());

        drop(first);
        assert!(reserve(5, LARGE).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_is_overdue_only_while_another_waits() {
        let memory = RequestMemory::default();
        let slow = memory.reserve(source(1), LARGE).await.expect("an empty pool");
        let overdue = || tokio::time::timeout(10 * ARRIVAL_GRACE, slow.overdue());
        assert!(overdue().await.is_err());

        tokio::select! {
            _ = memory.reserve(source(1), LARGE) => panic!("the source has used its share"),
            overdue = overdue() => assert!(overdue.is_ok()),
        }
    }
}
