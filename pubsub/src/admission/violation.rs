//! Records the connections that the ZMTP proxy refused or closed. It has counters by reason, and a
//! small table of the offending addresses.
//!
//! Whatever peers do, this costs a fixed amount of memory and a few log lines per second. The table
//! has at most [`OFFENDERS_MAX`] rows. A new offender replaces the one with the fewest violations,
//! so the worst offenders stay. Violations that lose their row are still counted, in a common
//! total.

use saltern_system::clock::SystemClock;
use saltern_system::lock::Mutex;
use saltern_wire::io::Clock;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The maximum number of rows in the table of misbehaving peers. It is more than an operator reads,
/// and small enough for a linear search on every violation.
pub const OFFENDERS_MAX: usize = 64;

/// The maximum number of log lines per second about refused or disconnected peers.
const LINES_PER_SECOND: u32 = 3;

/// Defines `ProxyCounters` with the given fields, and a method that lists them by name.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// The counters of the ZMTP proxy's events, mostly connections by the reason why they
        /// ended. They can be read at any time.
        #[derive(Debug, Default)]
        pub struct ProxyCounters {
            $($(#[$doc])* pub $name: AtomicU64,)*
        }

        impl ProxyCounters {
            /// Returns the name and current value of every counter, for metrics.
            pub fn snapshot(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name.load(Relaxed)),)*]
            }
        }
    };
}

counters! {
    /// Connections that arrived over TCP or QUIC, including those that were then refused.
    accepted,
    /// Accept calls that failed because the system had no file descriptor or memory left.
    accept_failed,
    /// Connections refused because the port had reached its connection limit.
    refused_full,
    /// Connections refused because their address had too many open connections.
    refused_address,
    /// Connections refused because their address opened new ones too quickly.
    refused_rate,
    /// Connections refused or evicted because too many connections were unauthenticated.
    refused_unproven,
    /// Connections closed because they did not finish the handshake, or a large request, in time.
    timed_out,
    /// Connections closed because they did not start with a supported ZMTP or TLS greeting.
    bad_greeting,
    /// Connections closed because a frame exceeded its size limit.
    oversized,
    /// Connections closed because the peer announced a ZeroMQ peer identity.
    bad_identity,
    /// Connections closed because of an invalid or unexpected frame or command.
    bad_frame,
    /// Subscribers disconnected because their one-time token was missing, malformed or already
    /// used.
    bad_capability,
    /// Subscribers disconnected because their one-time token was well-formed but unknown to this
    /// master. Behind a load balancer, it usually belongs to another master.
    misrouted,
    /// Heartbeats that were replied to.
    heartbeats,
    /// Subscribers disconnected because their one-time token was revoked.
    revoked,
    /// Peers disconnected because they did not read their queued data.
    evicted,
    /// Subscribers disconnected because a broadcast was lost inside this process. They catch up by
    /// reconnecting.
    gapped,
    /// Connections closed because of a failure in this process.
    failed,
    /// Connections that the peer closed, or that were lost.
    closed,
    /// Frames that were not published, because too many were queued or their size was invalid.
    unpublished,
    /// First packets of QUIC connections whose senders were asked to prove their address.
    quic_retries,
    /// QUIC packets that were dropped unread: handshake packets because too many arrived, and
    /// packets from a new address of a peer that is not an accepted minion.
    quic_dropped,
    /// Changes of a peer's address or port that a QUIC connection has survived.
    quic_migrations,
    /// Panics of the QUIC library. Each ends one connection, or all QUIC connections of a port.
    quic_panics,
}

/// Increments `counter` by one.
pub(crate) fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

/// One transport's connection counters, and its table of the peers that it refused or disconnected.
#[derive(Debug, Clone, Default)]
pub(crate) struct ViolationLog {
    pub(crate) counters: Arc<ProxyCounters>,
    pub(crate) violations: Arc<Violations>,
}

impl ViolationLog {
    /// Increments `counter` for a connection that exceeded a connection limit, and records it as a
    /// violation by `peer`.
    pub(crate) fn record_refusal(
        &self,
        peer: IpAddr,
        port: u16,
        counter: &AtomicU64,
        reason: &'static str,
    ) {
        increment(counter);
        self.violations.record(peer, port, reason);
    }
}

/// The number of times that one peer was refused or disconnected, on one port and for one reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The peer's IP address. On a minion, this is the master's address.
    pub address: IpAddr,
    /// The port on the master's side of the connection.
    pub port: u16,
    /// The name of a counter in [`ProxyCounters`], or the reason that was passed to
    /// [`Violations::record`].
    pub reason: &'static str,
    /// The number of occurrences.
    pub count: u64,
}

/// The connections refused or closed through a peer's fault since the last call of
/// [`Violations::take_new`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewViolations {
    /// The new violations, grouped by address, port and reason, with the most frequent first. There
    /// are at most [`OFFENDERS_MAX`].
    pub violations: Vec<Violation>,
    /// The number of new violations that cannot be listed, because their peers were displaced from
    /// the bounded table.
    pub others: u64,
}

/// One row of the table of refused or disconnected peers.
#[derive(Debug)]
struct OffenderRow {
    violation: Violation,
    /// The part of the violation's count that [`Violations::take_new`] has already returned.
    reported: u64,
}

/// The table of refused or disconnected peers, and the state that limits the rate of log lines
/// about them.
#[derive(Debug, Default)]
struct OffenderTable {
    rows: Vec<OffenderRow>,
    /// The number of violations that had not been reported when their row was replaced.
    others: u64,
    others_reported: u64,
    /// The second, on the monotonic clock, in which the most recent line was logged.
    log_second: u64,
    /// The number of lines logged in that second.
    lines_logged: u32,
    /// The number of violations that were not logged since the last log line.
    suppressed: u64,
}

/// A bounded table of the peers that were refused or disconnected most often.
#[derive(Debug, Default)]
pub struct Violations {
    clock: SystemClock,
    table: Mutex<OffenderTable>,
}

impl Violations {
    /// Records one violation by `address` on `port`, and logs it unless too many lines were logged
    /// in this second.
    ///
    /// `reason` must come from a small fixed set, because it becomes a metric label.
    pub fn record(&self, address: IpAddr, port: u16, reason: &'static str) {
        let second = self.clock.monotonic().as_secs();
        let mut table = self.table.lock();
        let total = table.add(address, port, reason);

        // Limit the rate of log lines, and count the suppressed ones for the next line.
        if table.log_second != second {
            table.log_second = second;
            table.lines_logged = 0;
        }
        if table.lines_logged == LINES_PER_SECOND {
            table.suppressed += 1;
            return;
        }

        table.lines_logged += 1;
        let more = std::mem::take(&mut table.suppressed);
        drop(table);
        tracing::warn!(
            %address,
            port,
            reason,
            total,
            more,
            "rejected or closed a connection that violated the protocol or a limit; if this \
             repeats, check what runs at that address"
        );
    }

    /// Returns the peers that were refused or disconnected most often since startup, with the most
    /// frequent first.
    pub fn top(&self) -> Vec<Violation> {
        let mut violations: Vec<_> =
            self.table.lock().rows.iter().map(|row| row.violation.clone()).collect();
        violations.sort_by_key(|violation| std::cmp::Reverse(violation.count));
        violations
    }

    /// Returns the violations since the previous call. Each is returned only once, so there should
    /// be a single caller, which turns them into events.
    pub fn take_new(&self) -> NewViolations {
        let mut table = self.table.lock();
        let mut unreported =
            NewViolations { violations: Vec::new(), others: table.others - table.others_reported };
        table.others_reported = table.others;
        for row in table.rows.iter_mut().filter(|row| row.violation.count > row.reported) {
            unreported.violations.push(Violation {
                count: row.violation.count - row.reported,
                ..row.violation.clone()
            });
            row.reported = row.violation.count;
        }

        unreported.violations.sort_by_key(|violation| std::cmp::Reverse(violation.count));
        unreported
    }
}

impl OffenderTable {
    /// Counts one violation, and returns the new count of its row. If a new row is needed and the
    /// table is full, replaces the row with the lowest count.
    fn add(&mut self, address: IpAddr, port: u16, reason: &'static str) -> u64 {
        let is_same_row = |row: &&mut OffenderRow| {
            (row.violation.address, row.violation.port, row.violation.reason)
                == (address, port, reason)
        };
        if let Some(row) = self.rows.iter_mut().find(is_same_row) {
            row.violation.count += 1;
            return row.violation.count;
        }

        if self.rows.len() == OFFENDERS_MAX
            && let Some(least) =
                (0..self.rows.len()).min_by_key(|at| self.rows[*at].violation.count)
        {
            let row = self.rows.swap_remove(least);
            self.others += row.violation.count - row.reported;
        }

        self.rows.push(OffenderRow {
            violation: Violation { address, port, reason, count: 1 },
            reported: 0,
        });
        1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u32) -> IpAddr {
        std::net::Ipv4Addr::from_bits(0x0a00_0000 + number).into()
    }

    #[test]
    fn the_worst_offender_stays_in_a_full_table() {
        let violations = Violations::default();
        for number in 0..10_000 {
            violations.record(address(number), 4506, "bad_greeting");
            violations.record(address(7), 4505, "oversized");
        }

        let top = violations.top();
        assert_eq!(top.len(), OFFENDERS_MAX);
        let worst =
            Violation { address: address(7), port: 4505, reason: "oversized", count: 10_000 };
        assert_eq!(top[0], worst);

        let news = violations.take_new();
        let named: u64 = news.violations.iter().map(|violation| violation.count).sum();
        assert_eq!(named + news.others, 20_000, "none is forgotten");
    }

    #[test]
    fn each_violation_is_reported_once() {
        let violations = Violations::default();
        violations.record(address(1), 4506, "oversized");
        violations.record(address(1), 4506, "oversized");
        assert_eq!(violations.take_new().violations[0].count, 2);
        assert_eq!(violations.take_new(), NewViolations::default());
        violations.record(address(1), 4506, "oversized");
        assert_eq!((violations.take_new().violations[0].count, violations.top()[0].count), (1, 3));
    }

    #[test]
    fn logging_of_violations_is_rate_limited() {
        let violations = Violations::default();
        for _ in 0..1000 {
            violations.record(address(1), 4506, "bad_frame");
        }

        let table = violations.table.lock();
        assert!(
            table.suppressed >= 1000 - 2 * u64::from(LINES_PER_SECOND),
            "only {} lines were suppressed",
            table.suppressed
        );
    }
}
