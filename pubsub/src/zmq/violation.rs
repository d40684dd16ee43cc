//! Connections that the ZMTP proxy refused or cut: counters by reason, and a small table that names
//! the offenders.
//!
//! **Invariants.** Whatever strangers do, this costs a fixed amount of memory and a few log lines a
//! second: the table has [`OFFENDERS_MAX`] rows, and a new offender takes the place of the one with
//! the fewest violations, so that those who matter stay. What has no row is still counted among the
//! others.

use super::frame::FrameError;
use super::stream::StreamError;
use crate::clock::SystemClock;
use parking_lot::Mutex;
use saltern_wire::io::Clock;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Rows of the table: more than an operator reads, few enough to be looked through for every
/// violation.
pub const OFFENDERS_MAX: usize = 64;

/// Log lines about violations in one second.
const LINES_PER_SECOND: u32 = 3;

/// Declares counters with their names.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// What the ZMTP proxy did, by reason. Read by the owner at any time.
        #[derive(Debug, Default)]
        pub struct ProxyCounters {
            $($(#[$doc])* pub $name: AtomicU64,)*
        }

        impl ProxyCounters {
            /// All counters with their names, for metrics.
            pub fn snapshot(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name.load(Relaxed)),)*]
            }
        }
    };
}

counters! {
    /// Connections accepted, refused ones included.
    accepted,
    /// Times that the system had no descriptor or memory for a connection.
    accept_failed,
    /// Refused: too many connections.
    refused_full,
    /// Refused: too many connections from its address.
    refused_address,
    /// Refused: too many new connections from its address in a short time.
    refused_rate,
    /// Refused or cut: too many connections that have proved nothing.
    refused_unproven,
    /// Cut: not ready in time.
    timed_out,
    /// Cut: no greeting, or one of another protocol.
    bad_greeting,
    /// Cut: a frame above its limit.
    oversized,
    /// Cut: asked for a peer identity.
    bad_identity,
    /// Cut: frames or commands that do not belong here.
    bad_frame,
    /// Cut: no capability, an unknown or a used one.
    bad_capability,
    /// Cut: a well-formed capability that is not valid here. Behind a load balancer it is usually
    /// another master's.
    misrouted,
    /// Heartbeats that were answered.
    heartbeats,
    /// Cut: its capability was revoked.
    revoked,
    /// Cut: did not drain its queue.
    evicted,
    /// Cut: missed a frame inside this process, and is better off attaching anew.
    gapped,
    /// Cut: this process could not serve it.
    failed,
    /// Closed by the other side, or lost.
    closed,
    /// Frames that were not published because too many were waiting.
    unpublished,
}

/// Counts one.
pub(super) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum CutReason {
    #[error("{0}")]
    Stream(StreamError),
    #[error("it did not finish its handshake within {0} ms")]
    TimedOut(u128),
    #[error("too many connections are unauthenticated, and it is one of the oldest")]
    Crowded,
    #[error("its capability is unknown or used")]
    Capability,
    #[error("its capability is for another master, or was withdrawn")]
    Misrouted,
    #[error("its capability was revoked")]
    Revoked,
    #[error("it did not drain its queue")]
    Evicted,
    #[error("it missed a frame")]
    Gapped,
    #[error("this side failed: {0}")]
    Failed(StreamError),
    #[error("this side closed it")]
    Dropped,
}

impl From<StreamError> for CutReason {
    fn from(error: StreamError) -> Self {
        Self::Stream(error)
    }
}

impl CutReason {
    /// Its counter, and the counter's name if the other side is to blame.
    fn entry<'a>(
        &self,
        counters: &'a ProxyCounters,
    ) -> Option<(&'a AtomicU64, Option<&'static str>)> {
        let (counter, blame) = match self {
            Self::Stream(StreamError::Closed | StreamError::Io(_)) => (&counters.closed, None),
            Self::Stream(StreamError::Frame(error)) => match error {
                FrameError::Greeting(_) => (&counters.bad_greeting, Some("bad_greeting")),
                FrameError::Large { .. } => (&counters.oversized, Some("oversized")),
                FrameError::Identity => (&counters.bad_identity, Some("bad_identity")),
                FrameError::Subscription => (&counters.bad_capability, Some("bad_capability")),
                FrameError::Flags(_)
                | FrameError::Ready(_)
                | FrameError::SocketType { .. }
                | FrameError::Command
                | FrameError::Multipart => (&counters.bad_frame, Some("bad_frame")),
            },
            Self::TimedOut(_) => (&counters.timed_out, Some("timed_out")),
            Self::Crowded => (&counters.refused_unproven, Some("refused_unproven")),
            Self::Capability => (&counters.bad_capability, Some("bad_capability")),
            Self::Misrouted => (&counters.misrouted, None),
            Self::Revoked => (&counters.revoked, None),
            Self::Evicted => (&counters.evicted, Some("evicted")),
            Self::Gapped => (&counters.gapped, None),
            Self::Failed(_) => (&counters.failed, None),
            Self::Dropped => return None,
        };

        Some((counter, blame))
    }
}

/// Counters and offenders of one transport.
#[derive(Debug, Clone, Default)]
pub(super) struct ViolationLog {
    pub(super) counters: Arc<ProxyCounters>,
    pub(super) violations: Arc<Violations>,
}

impl ViolationLog {
    /// Counts why the connection with `peer` ended; `port` is the master's.
    pub(super) fn ended(&self, peer: IpAddr, port: u16, reason: &CutReason) {
        let Some((counter, blame)) = reason.entry(&self.counters) else { return };
        count(counter);
        if let Some(blame) = blame {
            self.violations.note(peer, port, blame);
        }
    }

    /// Counts a connection that the limiter refused.
    pub(super) fn refused(
        &self,
        peer: IpAddr,
        port: u16,
        counter: &AtomicU64,
        reason: &'static str,
    ) {
        count(counter);
        self.violations.note(peer, port, reason);
    }
}

/// A peer that was refused or cut, and how often for one reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Where it came from; on a minion, the master's address.
    pub address: IpAddr,
    /// The port of the master at which it happened.
    pub port: u16,
    /// The name of the counter in [`ProxyCounters`], or what a caller of [`Violations::note`] says.
    pub reason: &'static str,
    /// How often.
    pub count: u64,
}

/// The violations since the last report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct News {
    /// By address, port and reason; the most frequent first, [`OFFENDERS_MAX`] at most.
    pub violations: Vec<Violation>,
    /// Violations by peers that have no row.
    pub others: u64,
}

#[derive(Debug)]
struct Row {
    violation: Violation,
    /// How many of them were reported as news.
    told: u64,
}

#[derive(Debug, Default)]
struct Table {
    rows: Vec<Row>,
    others: u64,
    others_told: u64,
    /// The second of the newest log line, and how many it had.
    second: u64,
    lines: u32,
    /// Violations not logged since the last log line.
    unsaid: u64,
}

/// The table of offenders.
#[derive(Debug, Default)]
pub struct Violations {
    clock: SystemClock,
    table: Mutex<Table>,
}

impl Violations {
    /// Notes one violation of `address` at `port`. `reason` is one of a fixed few words: it becomes
    /// a label of metrics.
    pub fn note(&self, address: IpAddr, port: u16, reason: &'static str) {
        let second = self.clock.monotonic().as_secs();
        let mut table = self.table.lock();
        let total = table.add(address, port, reason);
        if table.second != second {
            (table.second, table.lines) = (second, 0);
        }
        if table.lines == LINES_PER_SECOND {
            table.unsaid += 1;
            return;
        }

        table.lines += 1;
        let more = std::mem::take(&mut table.unsaid);
        drop(table);
        tracing::warn!(%address, port, reason, total, more, "the ZMTP proxy refused or cut a connection");
    }

    /// The worst offenders since the start, the most frequent first.
    pub fn top(&self) -> Vec<Violation> {
        let mut violations: Vec<_> =
            self.table.lock().rows.iter().map(|row| row.violation.clone()).collect();
        violations.sort_by_key(|violation| std::cmp::Reverse(violation.count));
        violations
    }

    /// What happened since the last call. For one reader, who makes events of it.
    pub fn take(&self) -> News {
        let mut table = self.table.lock();
        let mut news = News { violations: Vec::new(), others: table.others - table.others_told };
        table.others_told = table.others;
        for row in table.rows.iter_mut().filter(|row| row.violation.count > row.told) {
            news.violations
                .push(Violation { count: row.violation.count - row.told, ..row.violation.clone() });
            row.told = row.violation.count;
        }

        news.violations.sort_by_key(|violation| std::cmp::Reverse(violation.count));
        news
    }
}

impl Table {
    /// Adds one and says how many it makes.
    fn add(&mut self, address: IpAddr, port: u16, reason: &'static str) -> u64 {
        let same = |row: &&mut Row| {
            (row.violation.address, row.violation.port, row.violation.reason)
                == (address, port, reason)
        };
        if let Some(row) = self.rows.iter_mut().find(same) {
            row.violation.count += 1;
            return row.violation.count;
        }

        if self.rows.len() == OFFENDERS_MAX
            && let Some(least) =
                (0..self.rows.len()).min_by_key(|at| self.rows[*at].violation.count)
        {
            let row = self.rows.swap_remove(least);
            self.others += row.violation.count - row.told;
        }

        self.rows.push(Row { violation: Violation { address, port, reason, count: 1 }, told: 0 });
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
    fn the_worst_stay_however_many_come() {
        let violations = Violations::default();
        for number in 0..10_000 {
            violations.note(address(number), 4506, "bad_greeting");
            violations.note(address(7), 4505, "oversized");
        }

        let top = violations.top();
        assert_eq!(top.len(), OFFENDERS_MAX);
        let worst =
            Violation { address: address(7), port: 4505, reason: "oversized", count: 10_000 };
        assert_eq!(top[0], worst);

        let news = violations.take();
        let named: u64 = news.violations.iter().map(|violation| violation.count).sum();
        assert_eq!(named + news.others, 20_000, "none is forgotten");
    }

    #[test]
    fn news_are_told_once() {
        let violations = Violations::default();
        violations.note(address(1), 4506, "oversized");
        violations.note(address(1), 4506, "oversized");
        assert_eq!(violations.take().violations[0].count, 2);
        assert_eq!(violations.take(), News::default());
        violations.note(address(1), 4506, "oversized");
        assert_eq!((violations.take().violations[0].count, violations.top()[0].count), (1, 3));
    }

    #[test]
    fn a_flood_makes_a_few_lines_a_second() {
        let violations = Violations::default();
        for _ in 0..1000 {
            violations.note(address(1), 4506, "bad_frame");
        }

        let table = violations.table.lock();
        assert!(
            table.unsaid >= 1000 - 2 * u64::from(LINES_PER_SECOND),
            "{} were not said",
            table.unsaid
        );
    }
}
