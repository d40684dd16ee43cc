//! Limits the number of unauthenticated connections on a publicly reachable port.
//!
//! Such connections cost an attacker nothing, so only a few are allowed, and none can hold its slot
//! indefinitely. When all slots are taken, the oldest connection is evicted. An honest peer
//! authenticates within milliseconds, while an idle connection soon becomes the oldest. A new
//! connection therefore never waits behind an idle one.
//!
//! There is a limit on the total and a limit for each IP address. A [`PreAuthSlot`] frees its slot
//! when it is dropped, whether the connection authenticated, failed or was evicted.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio_util::sync::CancellationToken;

/// The limits on unauthenticated connections for one port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimiterConfig {
    /// The maximum number of unauthenticated connections at a time.
    pub places: usize,
    /// The maximum number of unauthenticated connections from one IP address.
    pub per_address: usize,
}

/// A limiter for the unauthenticated connections on one port. Clones share the same state.
#[derive(Clone)]
pub struct ConnectionLimiter {
    limits: LimiterConfig,
    /// The current unauthenticated connections, oldest first.
    inside: Arc<Mutex<VecDeque<Connections>>>,
    refused: Arc<AtomicU64>,
    cut: Arc<AtomicU64>,
}

/// An unauthenticated connection that holds a slot.
struct Connections {
    number: u64,
    address: IpAddr,
    cut: CancellationToken,
}

impl ConnectionLimiter {
    /// Creates a limiter with no connections.
    pub fn new(limits: LimiterConfig) -> Self {
        Self { limits, inside: Arc::default(), refused: Arc::default(), cut: Arc::default() }
    }

    /// Gives a slot to a new unauthenticated connection from `address`. If all slots are taken, the
    /// oldest connection is evicted.
    ///
    /// Returns `None` if `address` already has its maximum number of connections.
    pub fn enter(&self, address: IpAddr) -> Option<Unproven> {
        let mut connections = self.inside.lock();
        if connections.iter().filter(|held| held.address == address).count()
            >= self.limits.per_address
        {
            self.refused.fetch_add(1, Relaxed);
            return None;
        }

        if connections.len() >= self.limits.places
            && let Some(oldest) = connections.pop_front()
        {
            oldest.cut.cancel();
            self.cut.fetch_add(1, Relaxed);
        }

        let number = connections.back().map_or(0, |newest| newest.number + 1);
        let cut = CancellationToken::new();
        connections.push_back(Connections { number, address, cut: cut.clone() });
        Some(Unproven { limiter: self.clone(), number, cut })
    }

    /// Returns the counts `(refused, evicted)` since the limiter was created. A connection is
    /// refused if its address is at its limit, and evicted to make space for a newer one.
    pub fn turned_away(&self) -> (u64, u64) {
        (self.refused.load(Relaxed), self.cut.load(Relaxed))
    }
}

/// The slot of a connection that has not authenticated yet. Drop it once the peer has
/// authenticated.
pub struct Unproven {
    limiter: ConnectionLimiter,
    number: u64,
    cut: CancellationToken,
}

impl Unproven {
    /// Waits until this slot is taken over by a newer connection. The caller must then close its
    /// connection.
    pub async fn cut(&self) {
        self.cut.cancelled().await;
    }
}

impl Drop for Unproven {
    fn drop(&mut self) {
        self.limiter.inside.lock().retain(|held| held.number != self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    #[test]
    fn the_oldest_connection_makes_room_for_a_newcomer() {
        let limiter = ConnectionLimiter::new(LimiterConfig { places: 2, per_address: 2 });
        let first = limiter.enter(address(1)).expect("room");
        let second = limiter.enter(address(2)).expect("room");
        let third = limiter.enter(address(3)).expect("room, at the cost of the first");
        assert!(
            first.cut.is_cancelled() && !second.cut.is_cancelled() && !third.cut.is_cancelled()
        );

        drop(first);
        drop(second);
        let fourth = limiter.enter(address(4)).expect("room");
        assert!(!third.cut.is_cancelled() && !fourth.cut.is_cancelled());
        assert_eq!(limiter.turned_away(), (0, 1));
    }

    #[test]
    fn one_address_takes_its_share_and_costs_no_other_address_a_place() {
        let limiter = ConnectionLimiter::new(LimiterConfig { places: 3, per_address: 1 });
        let honest = limiter.enter(address(1)).expect("room");
        let stranger = limiter.enter(address(2)).expect("room");
        assert!((0..100).all(|_| limiter.enter(address(2)).is_none()));
        assert!(!honest.cut.is_cancelled());

        drop(stranger);
        assert!(limiter.enter(address(2)).is_some());
        assert_eq!(limiter.turned_away(), (100, 0));
    }
}
