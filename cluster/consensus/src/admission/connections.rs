//! Limits the number of unauthenticated connections on a publicly reachable port.
//!
//! Such connections cost an attacker nothing, so only a few are allowed, and none can hold its slot
//! indefinitely. When all slots are taken, the oldest connection is evicted. An honest peer
//! authenticates within milliseconds, while an idle connection soon becomes the oldest. A new
//! connection therefore never waits behind an idle one.
//!
//! There is a limit on the total and a limit for each IP address. A [`PreAuthSlot`] frees its slot
//! when it is dropped, whether the connection authenticated, failed or was evicted.

use saltern_system::lock::Mutex;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio_util::sync::CancellationToken;

/// The limits on unauthenticated connections for one port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimiterConfig {
    /// The maximum number of unauthenticated connections at a time.
    pub total: usize,
    /// The maximum number of unauthenticated connections from one IP address.
    pub per_address: usize,
}

/// A limiter for the unauthenticated connections on one port. Clones share the same state.
#[derive(Clone)]
pub struct ConnectionLimiter {
    limits: LimiterConfig,
    /// The current unauthenticated connections, oldest first.
    connections: Arc<Mutex<VecDeque<TrackedConnection>>>,
    /// The number of the next connection. No number is used twice, because an evicted connection
    /// still frees the slot with its number when it closes.
    next_number: Arc<AtomicU64>,
    refused: Arc<AtomicU64>,
    evicted: Arc<AtomicU64>,
}

/// An unauthenticated connection that holds a slot.
struct TrackedConnection {
    number: u64,
    address: IpAddr,
    eviction: CancellationToken,
}

impl ConnectionLimiter {
    /// Creates a limiter with no connections.
    pub fn new(limits: LimiterConfig) -> Self {
        Self {
            limits,
            connections: Arc::default(),
            next_number: Arc::default(),
            refused: Arc::default(),
            evicted: Arc::default(),
        }
    }

    /// Gives a slot to a new unauthenticated connection from `address`. If all slots are taken, the
    /// oldest connection is evicted.
    ///
    /// Returns `None` if `address` already has its maximum number of connections.
    pub fn admit(&self, address: IpAddr) -> Option<PreAuthSlot> {
        let mut connections = self.connections.lock();
        if connections.iter().filter(|held| held.address == address).count()
            >= self.limits.per_address
        {
            self.refused.fetch_add(1, Relaxed);
            return None;
        }

        if connections.len() >= self.limits.total
            && let Some(oldest) = connections.pop_front()
        {
            oldest.eviction.cancel();
            self.evicted.fetch_add(1, Relaxed);
        }

        let number = self.next_number.fetch_add(1, Relaxed);
        let eviction = CancellationToken::new();
        connections.push_back(TrackedConnection { number, address, eviction: eviction.clone() });
        Some(PreAuthSlot { limiter: self.clone(), number, eviction })
    }

    /// Returns the counts `(refused, evicted)` since the limiter was created. A connection is
    /// refused if its address is at its limit, and evicted to make space for a newer one.
    pub fn refused_and_evicted(&self) -> (u64, u64) {
        (self.refused.load(Relaxed), self.evicted.load(Relaxed))
    }
}

/// The slot of a connection that has not authenticated yet. Drop it once the peer has
/// authenticated.
pub struct PreAuthSlot {
    limiter: ConnectionLimiter,
    number: u64,
    eviction: CancellationToken,
}

impl PreAuthSlot {
    /// Waits until this slot is taken over by a newer connection. The caller must then close its
    /// connection.
    pub async fn evicted(&self) {
        self.eviction.cancelled().await;
    }
}

impl Drop for PreAuthSlot {
    fn drop(&mut self) {
        self.limiter.connections.lock().retain(|held| held.number != self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    #[test]
    fn the_oldest_connection_is_evicted_for_a_newcomer() {
        let limiter = ConnectionLimiter::new(LimiterConfig { total: 2, per_address: 2 });
        let first = limiter.admit(address(1)).expect("a slot");
        let second = limiter.admit(address(2)).expect("a slot");
        let third = limiter.admit(address(3)).expect("a slot, by evicting the first");
        assert!(
            first.eviction.is_cancelled()
                && !second.eviction.is_cancelled()
                && !third.eviction.is_cancelled()
        );

        drop(first);
        drop(second);
        let fourth = limiter.admit(address(4)).expect("a slot");
        assert!(!third.eviction.is_cancelled() && !fourth.eviction.is_cancelled());
        assert_eq!(limiter.refused_and_evicted(), (0, 1));
    }

    #[test]
    fn an_evicted_connection_does_not_free_the_slot_of_its_successor() {
        let limiter = ConnectionLimiter::new(LimiterConfig { total: 1, per_address: 1 });
        let evicted = limiter.admit(address(1)).expect("a slot");
        let _successor = limiter.admit(address(2)).expect("a slot, by evicting the first");

        drop(evicted);

        assert!(limiter.admit(address(2)).is_none(), "the successor still holds its slot");
    }

    #[test]
    fn an_address_at_its_limit_is_refused_without_evicting_others() {
        let limiter = ConnectionLimiter::new(LimiterConfig { total: 3, per_address: 1 });
        let honest = limiter.admit(address(1)).expect("a slot");
        let stranger = limiter.admit(address(2)).expect("a slot");
        assert!((0..100).all(|_| limiter.admit(address(2)).is_none()));
        assert!(!honest.eviction.is_cancelled());

        drop(stranger);
        assert!(limiter.admit(address(2)).is_some());
        assert_eq!(limiter.refused_and_evicted(), (100, 0));
    }
}
