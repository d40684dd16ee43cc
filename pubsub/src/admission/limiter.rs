//! The connection limiter of one port. It limits the total number of connections, the number and
//! rate per source, and the number of unauthenticated connections.
//!
//! ```text
//!   peer ─▶ rate per source ─▶ count per source ─▶ total ─▶ unauthenticated ─▶ Permit
//! ```
//!
//! A source is an IPv4 address, or the /64 network of an IPv6 address, because one owner controls a
//! whole /64.
//!
//! At either of the last two limits, a new connection can evict the oldest unauthenticated
//! connection of the source that has the most of them. It does so if that source has more of them
//! than its own source, or if the old connection's grace period is over. A flood from a few sources
//! therefore cannot lock out the others.
//!
//! A connection counts from its accept until its last byte, however it ends. A refusal costs one
//! accepted socket and no memory.

use super::limits::ConnectionLimits;
use super::violation::{ViolationLog, increment};
use saltern_system::clock::SystemClock;
use saltern_system::lock::Mutex;
use saltern_system::token_bucket::Bucket;
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The time that a connection has to authenticate before it may be evicted for any new connection,
/// when the port is at a connection limit. A handshake takes milliseconds, and this also allows for
/// a few round trips around the earth.
const AUTHENTICATION_GRACE: Duration = Duration::from_secs(1);

/// The number of tracked source addresses at which those without open connections are forgotten.
/// Their rate limit then starts afresh.
const SOURCES_MAX: usize = 4096;

/// Returns the address under which a peer is counted for connection limits: an IPv4 address itself,
/// or the /64 network of an IPv6 address.
pub fn source_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

/// The open connections and the rate limit state of one source (an IPv4 address or IPv6 /64).
struct SourceUsage {
    connections: usize,
    /// The unauthenticated connections, keyed by connection number, so the oldest comes first.
    unauthenticated: BTreeMap<u64, UnauthenticatedConnection>,
    /// The token bucket that limits this source address's rate of new connections.
    arrivals: Bucket,
}

/// A connection that has not authenticated yet, and can therefore be evicted.
struct UnauthenticatedConnection {
    accepted_at: Duration,
    evicted: CancellationToken,
}

/// The counts of open connections on one port, in total and per source address.
#[derive(Default)]
struct Occupancy {
    connections: usize,
    unauthenticated: usize,
    next_number: u64,
    sources: BTreeMap<IpAddr, SourceUsage>,
}

/// The limiter that decides which new connections one port admits.
pub(crate) struct ConnectionLimiter {
    pub(crate) limits: ConnectionLimits,
    pub(crate) violation_log: ViolationLog,
    pub(crate) port: u16,
    clock: SystemClock,
    occupancy: Mutex<Occupancy>,
}

impl ConnectionLimiter {
    pub(crate) fn new(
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

    /// Returns a permit for a new connection from `address`. If a limit is reached, records the
    /// refusal and returns `None`.
    pub(crate) fn try_admit(self: &Arc<Self>, address: IpAddr) -> Option<Permit> {
        self.try_admit_at(address, self.clock.monotonic())
    }

    /// Returns whether a new connection from `address` would be admitted without an eviction, and
    /// would leave half of its source's slots free. Records no refusal.
    pub(crate) fn has_spare_slot(&self, address: IpAddr) -> bool {
        let limits = &self.limits;
        let mut occupancy = self.occupancy.lock();
        let port_has_space = occupancy.connections < limits.connections_max
            && occupancy.unauthenticated < limits.unauthenticated_max;

        let now = self.clock.monotonic();
        let source = occupancy.usage_of(source_network(address), now, limits);
        port_has_space
            && source.arrivals.available(now) >= 1.0
            && source.connections < limits.connections_per_address_max / 2
    }

    fn try_admit_at(self: &Arc<Self>, address: IpAddr, now: Duration) -> Option<Permit> {
        let counters = &self.violation_log.counters;
        let mut occupancy = self.occupancy.lock();
        let refused = match occupancy.admit(source_network(address), now, &self.limits) {
            Ok((number, evicted)) => {
                return Some(Permit {
                    limiter: self.clone(),
                    source: Mutex::new(source_network(address)),
                    number,
                    evicted,
                    authenticated: AtomicBool::new(false),
                    full_window: AtomicBool::new(false),
                    may_move: AtomicBool::new(false),
                });
            }
            Err(refused) => refused,
        };

        drop(occupancy);
        let (counter, reason) = match refused {
            ConnectionLimitError::Rate => (&counters.refused_rate, "refused_rate"),
            ConnectionLimitError::Full => (&counters.refused_full, "refused_full"),
            ConnectionLimitError::PerSource => (&counters.refused_address, "refused_address"),
            ConnectionLimitError::Unauthenticated => {
                (&counters.refused_unproven, "refused_unproven")
            }
        };

        self.violation_log.record_refusal(address, self.port, counter, reason);
        None
    }
}

/// The limit that caused a new connection to be refused.
enum ConnectionLimitError {
    Rate,
    Full,
    PerSource,
    Unauthenticated,
}

impl Occupancy {
    /// Counts a new connection from the source address `from`, evicting an unauthenticated
    /// connection if necessary.
    ///
    /// Returns the connection's number and a token that is cancelled if it is evicted later. Fails
    /// with the limit that prevents its admission.
    fn admit(
        &mut self,
        from: IpAddr,
        now: Duration,
        limits: &ConnectionLimits,
    ) -> Result<(u64, CancellationToken), ConnectionLimitError> {
        let source = self.usage_of(from, now, limits);
        if !source.arrivals.take(now) {
            return Err(ConnectionLimitError::Rate);
        }
        if source.connections >= limits.connections_per_address_max {
            return Err(ConnectionLimitError::PerSource);
        }

        let own_unauthenticated = source.unauthenticated.len();

        // At the total limit, too, an unauthenticated connection is evicted. Until it has closed,
        // there is one connection too many.
        if self.connections >= limits.connections_max && !self.try_evict(own_unauthenticated, now) {
            return Err(ConnectionLimitError::Full);
        }
        if self.unauthenticated >= limits.unauthenticated_max
            && !self.try_evict(own_unauthenticated, now)
        {
            return Err(ConnectionLimitError::Unauthenticated);
        }

        // Borrow the source again after the evictions. It was inserted above.
        let Some(source) = self.sources.get_mut(&from) else {
            return Err(ConnectionLimitError::Unauthenticated);
        };

        // All limits are met. The new connection starts out unauthenticated.
        let number = self.next_number;
        let evicted = CancellationToken::new();
        source.connections += 1;
        source.unauthenticated.insert(
            number,
            UnauthenticatedConnection { accepted_at: now, evicted: evicted.clone() },
        );
        self.connections += 1;
        self.unauthenticated += 1;
        self.next_number += 1;
        Ok((number, evicted))
    }

    /// Returns the usage of the source `from`. A new source is tracked from the time `now` on.
    fn usage_of(
        &mut self,
        from: IpAddr,
        now: Duration,
        limits: &ConnectionLimits,
    ) -> &mut SourceUsage {
        // Bound the memory for sources by forgetting those without open connections.
        if !self.sources.contains_key(&from) && self.sources.len() >= SOURCES_MAX {
            self.sources.retain(|_, source| source.connections > 0);
        }

        self.sources.entry(from).or_insert_with(|| SourceUsage {
            connections: 0,
            unauthenticated: BTreeMap::new(),
            arrivals: Bucket::new(
                limits.arrivals_per_address_per_second,
                limits.arrivals_per_address_burst,
                now,
            ),
        })
    }

    /// Tries to make space for a new connection by evicting an unauthenticated one, and returns
    /// whether it did. `own_unauthenticated` is the number of unauthenticated connections from the
    /// new connection's source address.
    ///
    /// The candidate is the oldest unauthenticated connection of the source that has the most. It
    /// is evicted if its source has more than the new connection's source, or if its grace period
    /// is over.
    fn try_evict(&mut self, own_unauthenticated: usize, now: Duration) -> bool {
        let Some(busiest) =
            self.sources.values_mut().max_by_key(|source| source.unauthenticated.len())
        else {
            return false;
        };

        let busiest_has_more = busiest.unauthenticated.len() > own_unauthenticated;
        let Some(oldest) = busiest.unauthenticated.first_entry() else { return false };
        if !busiest_has_more && now.saturating_sub(oldest.get().accepted_at) < AUTHENTICATION_GRACE
        {
            return false;
        }

        oldest.remove().evicted.cancel();
        self.unauthenticated -= 1;
        true
    }

    /// Stops counting connection `number` of the source `from` as unauthenticated, if it still is.
    fn remove_unauthenticated(&mut self, from: IpAddr, number: u64) {
        let removed =
            self.sources.get_mut(&from).and_then(|source| source.unauthenticated.remove(&number));
        self.unauthenticated -= usize::from(removed.is_some());
    }
}

/// The limiter's permission for one connection to stay open. Dropping it frees the slot.
pub(crate) struct Permit {
    limiter: Arc<ConnectionLimiter>,
    /// The source against which the connection counts.
    source: Mutex<IpAddr>,
    number: u64,
    evicted: CancellationToken,
    authenticated: AtomicBool,
    full_window: AtomicBool,
    may_move: AtomicBool,
}

impl Permit {
    /// Records that the peer has proved its identity or presented a valid subscription token. The
    /// connection can no longer be evicted.
    pub(crate) fn mark_authenticated(&self) {
        let source = self.source.lock();
        if !self.authenticated.swap(true, Relaxed) {
            self.limiter.occupancy.lock().remove_unauthenticated(*source, self.number);
        }
    }

    /// Records that the peer may continue from another address, because it is an accepted minion.
    /// The peer must have authenticated.
    pub(crate) fn allow_moves(&self) {
        self.may_move.store(true, Relaxed);
    }

    /// Returns whether [`Self::allow_moves`] has been called.
    pub(crate) fn may_move(&self) -> bool {
        self.may_move.load(Relaxed)
    }

    /// Records that the transport may buffer a full flow-control window from the peer, because its
    /// key is accepted.
    pub(crate) fn allow_full_window(&self) {
        self.full_window.store(true, Relaxed);
    }

    /// Returns whether [`Self::allow_full_window`] has been called.
    pub(crate) fn has_full_window(&self) -> bool {
        self.full_window.load(Relaxed)
    }

    /// Counts the connection against the limit of `address` from now on, because its peer has moved
    /// there.
    ///
    /// Returns `false` if that source has no free slot, or if the peer may not move. The address is
    /// not recorded as an offender, because the peer may have forged it.
    pub(crate) fn try_move(&self, address: IpAddr) -> bool {
        let to = source_network(address);
        let mut from = self.source.lock();
        if to == *from {
            return true;
        }

        let ConnectionLimiter { limits, violation_log, clock, occupancy, .. } = &*self.limiter;
        let mut occupancy = occupancy.lock();
        let destination = occupancy.usage_of(to, clock.monotonic(), limits);
        if !self.may_move() || destination.connections >= limits.connections_per_address_max {
            increment(&violation_log.counters.refused_address);
            return false;
        }

        destination.connections += 1;
        if let Some(origin) = occupancy.sources.get_mut(&*from) {
            origin.connections -= 1;
        }
        *from = to;
        true
    }

    /// Returns a token that is cancelled when this connection is evicted to free a slot for
    /// another.
    pub(crate) fn eviction_token(&self) -> CancellationToken {
        self.evicted.clone()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let from = *self.source.get_mut();
        let mut occupancy = self.limiter.occupancy.lock();
        occupancy.remove_unauthenticated(from, self.number);
        occupancy.connections -= 1;
        if let Some(source) = occupancy.sources.get_mut(&from) {
            source.connections -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL_PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 1));
    const REMOTE_PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    fn limiter(limits: ConnectionLimits) -> Arc<ConnectionLimiter> {
        ConnectionLimiter::new(limits, ViolationLog::default(), 4506)
    }

    fn limits() -> ConnectionLimits {
        ConnectionLimits {
            connections_max: 100,
            connections_per_address_max: 100,
            unauthenticated_max: 100,
            arrivals_per_address_per_second: 10,
            arrivals_per_address_burst: 100,
            ..ConnectionLimits::default()
        }
    }

    /// Checks the limits on connections per address and in total, and that dropping a connection's
    /// permit frees its place. `LOCAL_PEER` and `REMOTE_PEER` are two source addresses.
    #[test]
    fn permits_are_limited_and_released_on_drop() {
        let limiter = limiter(ConnectionLimits {
            connections_max: 3,
            connections_per_address_max: 2,
            ..limits()
        });
        let [first, second] = [(); 2].map(|()| limiter.try_admit(LOCAL_PEER).expect("a permit"));
        first.mark_authenticated();
        assert!(
            limiter.try_admit(LOCAL_PEER).is_none(),
            "the limit per address also applies to localhost"
        );

        let third = limiter.try_admit(REMOTE_PEER).expect("a permit");
        assert!(limiter.try_admit(REMOTE_PEER).is_none(), "the total limit is reached");
        drop(second);
        assert!(limiter.try_admit(REMOTE_PEER).is_some());

        let counters = &limiter.violation_log.counters;
        let refused = [&counters.refused_address, &counters.refused_full];
        assert_eq!(refused.map(|counter| counter.load(Relaxed)), [1, 1]);

        let violations = limiter.violation_log.violations.top();
        assert!(violations.iter().any(|violation| {
            violation.address == LOCAL_PEER && violation.reason == "refused_address"
        }));

        drop((first, third));
        let occupancy = limiter.occupancy.lock();
        assert_eq!((occupancy.connections, occupancy.unauthenticated), (0, 0));
        assert!(
            occupancy
                .sources
                .values()
                .all(|source| source.connections == 0 && source.unauthenticated.is_empty())
        );
    }

    /// Checks that one address (`LOCAL_PEER`) cannot lock out another (`REMOTE_PEER`) by filling
    /// all slots for unauthenticated connections.
    #[test]
    fn a_flood_from_one_source_is_evicted_for_other_sources() {
        let limiter = limiter(ConnectionLimits { unauthenticated_max: 4, ..limits() });
        let now = Duration::from_secs(100);
        let flood: Vec<_> =
            (0..4).map(|_| limiter.try_admit_at(LOCAL_PEER, now).expect("a permit")).collect();
        assert!(limiter.try_admit_at(LOCAL_PEER, now).is_none(), "its source is at the limit");

        // A connection from another source evicts the oldest connection of the flood.
        let remote = limiter.try_admit_at(REMOTE_PEER, now).expect("another source");
        let evicted = |permit: &Permit| permit.eviction_token().is_cancelled();
        assert_eq!(
            flood.iter().map(evicted).collect::<Vec<_>>(),
            [true, false, false, false],
            "only the oldest is evicted"
        );

        // Authenticating frees an unauthenticated slot.
        remote.mark_authenticated();
        assert!(!remote.eviction_token().is_cancelled());
        let _next = limiter.try_admit_at(LOCAL_PEER, now).expect("a slot is free again");
        assert!(limiter.try_admit_at(LOCAL_PEER, now + AUTHENTICATION_GRACE / 2).is_none());

        // After the grace period, a source can evict its own connections.
        let _later = limiter
            .try_admit_at(LOCAL_PEER, now + AUTHENTICATION_GRACE)
            .expect("the grace period is over");
        assert!(evicted(&flood[1]) && !evicted(&flood[2]));

        // Only `_next` and `_later` remain unauthenticated.
        drop(flood);
        assert_eq!(limiter.occupancy.lock().unauthenticated, 2);
    }

    #[test]
    fn an_unauthenticated_connection_is_evicted_at_the_total_limit() {
        let limiter = limiter(ConnectionLimits { connections_max: 4, ..limits() });
        let now = Duration::from_secs(100);
        let authenticated = limiter.try_admit_at(REMOTE_PEER, now).expect("a permit");
        authenticated.mark_authenticated();
        let flood: Vec<_> =
            (0..3).map(|_| limiter.try_admit_at(LOCAL_PEER, now).expect("a permit")).collect();
        assert!(
            limiter.try_admit_at(LOCAL_PEER, now).is_none(),
            "it cannot displace its own source"
        );

        let _other = limiter
            .try_admit_at(REMOTE_PEER, now)
            .expect("an unauthenticated connection is evicted");
        assert!(
            flood[0].eviction_token().is_cancelled()
                && !authenticated.eviction_token().is_cancelled()
        );
    }

    #[test]
    fn new_connections_are_rate_limited_per_source() {
        let limiter = limiter(ConnectionLimits { arrivals_per_address_burst: 5, ..limits() });
        let now = Duration::from_secs(100);
        let admitted_of_20 =
            |address, now| (0..20).filter(|_| limiter.try_admit_at(address, now).is_some()).count();
        assert_eq!(admitted_of_20(LOCAL_PEER, now), 5);
        assert_eq!(admitted_of_20(REMOTE_PEER, now), 5, "each source has its own rate limit");
        assert_eq!(admitted_of_20(LOCAL_PEER, now + Duration::from_millis(300)), 3, "ten a second");
        assert_eq!(
            admitted_of_20(LOCAL_PEER, now + Duration::from_secs(60)),
            5,
            "and never more than the burst"
        );

        let neighbours: [IpAddr; 2] =
            ["2001:db8::1", "2001:db8::ffff:2"].map(|text| text.parse().expect("valid"));
        assert_eq!(
            neighbours.map(|address| admitted_of_20(address, now)),
            [5, 0],
            "a /64 is one source"
        );
    }

    #[test]
    fn sources_without_connections_are_forgotten() {
        let limiter = limiter(limits());
        for number in 0..10_000 {
            let address = std::net::Ipv4Addr::from_bits(0x0a00_0000 + number);
            assert!(limiter.try_admit(address.into()).is_some());
        }
        assert!(limiter.occupancy.lock().sources.len() <= SOURCES_MAX);
    }
}
