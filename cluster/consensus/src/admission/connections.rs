//! Limits the unauthenticated connections on a port that strangers reach.
//!
//! Such a connection costs an attacker nothing, so there are few places, and no connection keeps
//! one: when all are taken, the oldest connection is cut. An honest peer authenticates in
//! milliseconds; an idle connection is soon the oldest, so a newcomer never waits behind it.
//!
//! **Invariants.** At most `places` connections at one time, at most `per_address` of one address.
//! An [`Unproven`] frees its place when it is dropped: authenticated, failed or cut.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio_util::sync::CancellationToken;

/// What a limiter admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimiterConfig {
    /// Most unauthenticated connections at one time.
    pub places: usize,
    /// Most of them from one address.
    pub per_address: usize,
}

/// The limiter of one port. Clones share it.
#[derive(Clone)]
pub struct ConnectionLimiter {
    limits: LimiterConfig,
    inside: Arc<Mutex<VecDeque<Connections>>>,
    refused: Arc<AtomicU64>,
    cut: Arc<AtomicU64>,
}

struct Connections {
    number: u64,
    address: IpAddr,
    cut: CancellationToken,
}

impl ConnectionLimiter {
    /// A limiter without connections.
    pub fn new(limits: LimiterConfig) -> Self {
        Self { limits, inside: Arc::default(), refused: Arc::default(), cut: Arc::default() }
    }

    /// Lets a connection from `address` in, or refuses it because its address has all of its
    /// places. If every place is taken, the oldest connection is cut.
    pub fn enter(&self, address: IpAddr) -> Option<Unproven> {
        let mut inside = self.inside.lock();
        if inside.iter().filter(|held| held.address == address).count() >= self.limits.per_address {
            self.refused.fetch_add(1, Relaxed);
            return None;
        }

        if inside.len() >= self.limits.places
            && let Some(oldest) = inside.pop_front()
        {
            oldest.cut.cancel();
            self.cut.fetch_add(1, Relaxed);
        }

        let number = inside.back().map_or(0, |newest| newest.number + 1);
        let cut = CancellationToken::new();
        inside.push_back(Connections { number, address, cut: cut.clone() });
        Some(Unproven { limiter: self.clone(), number, cut })
    }

    /// Refused for their address's sake, and cut for a newcomer's, since the start.
    pub fn turned_away(&self) -> (u64, u64) {
        (self.refused.load(Relaxed), self.cut.load(Relaxed))
    }
}

/// A connection's place until it has proved itself. Drop it then.
pub struct Unproven {
    limiter: ConnectionLimiter,
    number: u64,
    cut: CancellationToken,
}

impl Unproven {
    /// Ends when the place is needed for a newer connection.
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
