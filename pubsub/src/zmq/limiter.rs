//! The connection limiter of one port: it bounds all connections, those of each source, and the
//! unproven (unauthenticated) ones.
//!
//! ```text
//!   peer ─▶ rate of the source ─▶ all ─▶ of the source ─▶ unproven ─▶ Permit
//!                                                           │ full: a connection that has had its time, or whose source
//!                                                           ▼ holds more than the newcomer's, is displaced
//! ```
//!
//! A source is an IPv4 address, or the /64 network of an IPv6 one, whose owner has all of it.
//!
//! **Invariants.** A connection counts from the accept to its last byte, whatever becomes of it. A
//! refusal costs one accepted socket and no memory. A flood from few sources does not keep the
//! others out: among unproven connections, a newcomer displaces the oldest of the source that has
//! the most.

use super::limits::ConnectionLimits;
use super::violation::ViolationLog;
use crate::clock::SystemClock;
use parking_lot::Mutex;
use saltern_wire::cast;
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Time that a connection has to authenticate when others wait for its permit: a handshake takes
/// milliseconds, and a few round trips around the earth fit.
const PATIENCE: Duration = Duration::from_secs(1);

/// Sources that are remembered for their rate alone. Beyond it the idle ones are forgotten, and
/// begin anew.
const SOURCES_MAX: usize = 4096;

/// What counts as one source: an IPv4 address, or the /64 network of an IPv6 one.
pub fn source(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

/// One source's share of the connections.
#[derive(Default)]
struct Source {
    all: usize,
    /// Those that have proved nothing, in the order in which they came.
    unproven: BTreeMap<u64, Unproven>,
    /// Connections that it may open at once, in thousandths, and when that was so.
    tokens: u64,
    counted: Duration,
}

struct Unproven {
    since: Duration,
    cut: CancellationToken,
}

/// How many are inside.
#[derive(Default)]
struct Occupancy {
    all: usize,
    unproven: usize,
    next: u64,
    sources: BTreeMap<IpAddr, Source>,
}

/// Limits the connections of one port.
pub(super) struct ConnectionLimiter {
    limits: ConnectionLimits,
    pub(super) violation_log: ViolationLog,
    port: u16,
    clock: SystemClock,
    occupancy: Mutex<Occupancy>,
}

impl ConnectionLimiter {
    pub(super) fn new(
        limits: ConnectionLimits,
        violation_log: ViolationLog,
        port: u16,
    ) -> Arc<Self> {
        Arc::new(Self {
            limits,
            violation_log,
            port,
            clock: SystemClock::new(),
            occupancy: Mutex::default(),
        })
    }

    /// A permit for a connection from `address`, unless a limit is reached.
    pub(super) fn enter(self: &Arc<Self>, address: IpAddr) -> Option<Permit> {
        self.enter_at(address, self.clock.monotonic())
    }

    fn enter_at(self: &Arc<Self>, address: IpAddr, now: Duration) -> Option<Permit> {
        let counters = &self.violation_log.counters;
        let mut occupancy = self.occupancy.lock();
        let refused = match occupancy.admit(source(address), now, &self.limits) {
            Ok((number, cut)) => {
                return Some(Permit { limiter: self.clone(), address, number, cut, proven: false });
            }
            Err(refused) => refused,
        };

        drop(occupancy);
        let (counter, reason) = match refused {
            ConnectionLimitError::Rate => (&counters.refused_rate, "refused_rate"),
            ConnectionLimitError::Full => (&counters.refused_full, "refused_full"),
            ConnectionLimitError::Source => (&counters.refused_address, "refused_address"),
            ConnectionLimitError::Unproven => (&counters.refused_unproven, "refused_unproven"),
        };

        self.violation_log.refused(address, self.port, counter, reason);
        None
    }
}

enum ConnectionLimitError {
    Rate,
    Full,
    Source,
    Unproven,
}

impl Occupancy {
    /// Counts a newcomer, or says what keeps it out.
    fn admit(
        &mut self,
        from: IpAddr,
        now: Duration,
        limits: &ConnectionLimits,
    ) -> Result<(u64, CancellationToken), ConnectionLimitError> {
        if !self.sources.contains_key(&from) && self.sources.len() >= SOURCES_MAX {
            self.sources.retain(|_, source| source.all > 0);
        }

        let full = u64::from(limits.arrivals_per_address_burst) * 1000;
        let known = self.sources.entry(from);
        let source =
            known.or_insert_with(|| Source { tokens: full, counted: now, ..Source::default() });
        let elapsed = cast::millis(now.saturating_sub(source.counted));
        if elapsed > 0 {
            let earned = elapsed.saturating_mul(u64::from(limits.arrivals_per_address_per_second));
            source.tokens = source.tokens.saturating_add(earned).min(full);
            source.counted = now;
        }
        if source.tokens < 1000 {
            return Err(ConnectionLimitError::Rate);
        }

        source.tokens -= 1000;
        if source.all >= limits.connections_per_address_max {
            return Err(ConnectionLimitError::Source);
        }

        let own = source.unproven.len();

        // An unproven connection is displaced at the overall limit too: for a moment there is one
        // connection too many.
        if self.all >= limits.connections_max && !self.displace(own, now) {
            return Err(ConnectionLimitError::Full);
        }
        if self.unproven >= limits.unproven_max && !self.displace(own, now) {
            return Err(ConnectionLimitError::Unproven);
        }
        let Some(source) = self.sources.get_mut(&from) else {
            return Err(ConnectionLimitError::Unproven);
        };

        let number = self.next;
        let cut = CancellationToken::new();
        source.all += 1;
        source.unproven.insert(number, Unproven { since: now, cut: cut.clone() });
        self.all += 1;
        self.unproven += 1;
        self.next += 1;
        Ok((number, cut))
    }

    /// Cuts one that has proved nothing, to make room for a newcomer whose source has `own` of
    /// them.
    fn displace(&mut self, own: usize, now: Duration) -> bool {
        let Some(most) = self.sources.values_mut().max_by_key(|source| source.unproven.len())
        else {
            return false;
        };

        let more = most.unproven.len() > own;
        let Some(oldest) = most.unproven.first_entry() else { return false };
        if !more && now.saturating_sub(oldest.get().since) < PATIENCE {
            return false;
        }

        oldest.remove().cut.cancel();
        self.unproven -= 1;
        true
    }

    fn prove(&mut self, from: IpAddr, number: u64) {
        let unproven =
            self.sources.get_mut(&from).and_then(|source| source.unproven.remove(&number));
        self.unproven -= usize::from(unproven.is_some());
    }
}

/// One connection's permit from the limiter.
pub(super) struct Permit {
    limiter: Arc<ConnectionLimiter>,
    pub(super) address: IpAddr,
    number: u64,
    cut: CancellationToken,
    proven: bool,
}

impl Permit {
    /// It has proved something: who it is, or that it was invited.
    pub(super) fn prove(&mut self) {
        if !self.proven {
            self.proven = true;
            self.limiter.occupancy.lock().prove(source(self.address), self.number);
        }
    }

    /// Cancelled when it has to give way to others.
    pub(super) fn cut(&self) -> CancellationToken {
        self.cut.clone()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let from = source(self.address);
        let mut occupancy = self.limiter.occupancy.lock();
        occupancy.prove(from, self.number);
        occupancy.all -= 1;
        if let Some(source) = occupancy.sources.get_mut(&from) {
            source.all -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::Ordering::Relaxed;

    const NEAR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 1));
    const FAR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    fn limiter(limits: ConnectionLimits) -> Arc<ConnectionLimiter> {
        ConnectionLimiter::new(limits, ViolationLog::default(), 4506)
    }

    fn limits() -> ConnectionLimits {
        ConnectionLimits {
            connections_max: 100,
            connections_per_address_max: 100,
            unproven_max: 100,
            arrivals_per_address_per_second: 10,
            arrivals_per_address_burst: 100,
            ..ConnectionLimits::default()
        }
    }

    #[test]
    fn places_are_limited_and_given_back() {
        let limiter = limiter(ConnectionLimits {
            connections_max: 3,
            connections_per_address_max: 2,
            ..limits()
        });
        let [mut first, second] = [(); 2].map(|()| limiter.enter(NEAR).expect("room"));
        first.prove();
        assert!(limiter.enter(NEAR).is_none(), "two from one address, of this machine or not");

        let third = limiter.enter(FAR).expect("room");
        assert!(limiter.enter(FAR).is_none(), "full");
        drop(second);
        assert!(limiter.enter(FAR).is_some());

        let counters = &limiter.violation_log.counters;
        let refused = [&counters.refused_address, &counters.refused_full];
        assert_eq!(refused.map(|counter| counter.load(Relaxed)), [1, 1]);

        let violations = limiter.violation_log.violations.top();
        assert!(violations.iter().any(|violation| (violation.address, violation.reason) == (NEAR, "refused_address")));
        drop((first, third));
        let occupancy = limiter.occupancy.lock();
        assert_eq!((occupancy.all, occupancy.unproven), (0, 0));
        assert!(
            occupancy.sources.values().all(|source| source.all == 0 && source.unproven.is_empty())
        );
    }

    #[test]
    fn a_flood_from_one_source_gives_way_to_others() {
        let limiter = limiter(ConnectionLimits { unproven_max: 4, ..limits() });
        let now = Duration::from_secs(100);
        let occupancy: Vec<_> =
            (0..4).map(|_| limiter.enter_at(NEAR, now).expect("room")).collect();
        assert!(limiter.enter_at(NEAR, now).is_none(), "its source is at the limit");

        let mut far = limiter.enter_at(FAR, now).expect("another source");
        let cut = |place: &Permit| place.cut().is_cancelled();
        assert_eq!(
            occupancy.iter().map(cut).collect::<Vec<_>>(),
            [true, false, false, false],
            "the oldest"
        );

        far.prove();
        assert!(!far.cut().is_cancelled());
        let _next = limiter.enter_at(NEAR, now).expect("a place is free again");
        assert!(limiter.enter_at(NEAR, now + PATIENCE / 2).is_none());

        let _later = limiter.enter_at(NEAR, now + PATIENCE).expect("they have had their time");
        assert!(cut(&occupancy[1]) && !cut(&occupancy[2]));
        drop(occupancy);
        assert_eq!(limiter.occupancy.lock().unproven, 2);
    }

    #[test]
    fn an_unproven_connection_is_displaced_at_the_overall_limit() {
        let limiter = limiter(ConnectionLimits { connections_max: 4, ..limits() });
        let now = Duration::from_secs(100);
        let mut fleet = limiter.enter_at(FAR, now).expect("room");
        fleet.prove();
        let occupancy: Vec<_> =
            (0..3).map(|_| limiter.enter_at(NEAR, now).expect("room")).collect();
        assert!(limiter.enter_at(NEAR, now).is_none(), "it cannot displace its own source");

        let _other = limiter.enter_at(FAR, now).expect("an unproven one is displaced");
        assert!(occupancy[0].cut().is_cancelled() && !fleet.cut().is_cancelled());
    }

    #[test]
    fn a_source_that_knocks_too_often_is_refused_until_it_rests() {
        let limiter = limiter(ConnectionLimits { arrivals_per_address_burst: 5, ..limits() });
        let now = Duration::from_secs(100);
        let come =
            |address, now| (0..20).filter(|_| limiter.enter_at(address, now).is_some()).count();
        assert_eq!(come(NEAR, now), 5);
        assert_eq!(come(FAR, now), 5, "each source for itself");
        assert_eq!(come(NEAR, now + Duration::from_millis(300)), 3, "ten a second");
        assert_eq!(come(NEAR, now + Duration::from_secs(60)), 5, "and never more than the burst");

        let neighbours: [IpAddr; 2] =
            ["2001:db8::1", "2001:db8::ffff:2"].map(|text| text.parse().expect("valid"));
        assert_eq!(neighbours.map(|address| come(address, now)), [5, 0], "a /64 is one source");
    }

    #[test]
    fn sources_that_left_do_not_pile_up() {
        let limiter = limiter(limits());
        for number in 0..10_000 {
            let address = std::net::Ipv4Addr::from_bits(0x0a00_0000 + number);
            assert!(limiter.enter(address.into()).is_some());
        }
        assert!(limiter.occupancy.lock().sources.len() <= SOURCES_MAX);
    }
}
