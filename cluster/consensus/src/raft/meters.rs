//! Metrics of Raft traffic: heartbeat round trips and snapshot transfers.
//!
//! Elections depend on heartbeats. A heartbeat that gets no response within three quarters of its
//! interval is effectively lost. A master's other work, such as building, sending, receiving or
//! installing a snapshot, must therefore not show up in the heartbeat times.

use saltern_system::lock::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The length of one measurement window. The longest heartbeat round trip is reported over the
/// current window and the previous one.
const WINDOW: Duration = Duration::from_secs(30);

/// The counters of this master's Raft traffic since it started. The sending and the receiving side
/// both update them.
#[derive(Debug, Default)]
pub struct Meters {
    longest: Mutex<WindowedMax>,
    unanswered: AtomicU64,
    sent: AtomicU64,
    received: AtomicU64,
    kept: AtomicU64,
}

/// A reading of the Raft traffic counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MeterReading {
    /// The longest round trip of an answered heartbeat within the last 30 to 60 seconds.
    pub heartbeat_longest: Duration,
    /// The number of heartbeats that a reachable master did not answer in time.
    pub heartbeats_unanswered: u64,
    /// The number of snapshot bytes that were sent.
    pub snapshot_sent_bytes: u64,
    /// The number of snapshot bytes that were received.
    pub snapshot_received_bytes: u64,
    /// The number of bytes of incoming snapshots that this master already had, and that were
    /// therefore not transferred.
    pub snapshot_kept_bytes: u64,
}

/// The longest heartbeat round trips of the current and the previous time window.
#[derive(Debug, Default)]
struct WindowedMax {
    window_start: Duration,
    current: Duration,
    previous: Duration,
}

impl WindowedMax {
    /// Starts a new window if the current one has ended by `now`.
    fn rotate(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.window_start);
        if passed >= WINDOW {
            self.previous = if passed < WINDOW * 2 { self.current } else { Duration::ZERO };
            self.current = Duration::ZERO;
            self.window_start = now;
        }
    }

    fn record(&mut self, now: Duration, round_trip: Duration) {
        self.rotate(now);
        self.current = self.current.max(round_trip);
    }
}

impl Meters {
    /// Records a heartbeat whose response arrived at monotonic time `now`, after `round_trip`.
    pub(super) fn record_heartbeat(&self, now: Duration, round_trip: Duration) {
        self.longest.lock().record(now, round_trip);
    }

    /// Counts a heartbeat that was not answered in time.
    pub(super) fn count_unanswered_heartbeat(&self) {
        self.unanswered.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts `bytes` of snapshot data as sent.
    pub(super) fn count_snapshot_sent(&self, bytes: u64) {
        self.sent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts `bytes` of snapshot data as received.
    pub(super) fn count_snapshot_received(&self, bytes: u64) {
        self.received.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts `bytes` of an incoming snapshot that this master already has and need not receive.
    pub(super) fn count_snapshot_reused(&self, bytes: u64) {
        self.kept.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the values of all counters at monotonic time `now`.
    pub fn read(&self, now: Duration) -> MeterReading {
        let mut longest = self.longest.lock();
        longest.rotate(now);

        MeterReading {
            heartbeat_longest: longest.current.max(longest.previous),
            heartbeats_unanswered: self.unanswered.load(Ordering::Relaxed),
            snapshot_sent_bytes: self.sent.load(Ordering::Relaxed),
            snapshot_received_bytes: self.received.load(Ordering::Relaxed),
            snapshot_kept_bytes: self.kept.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_heartbeat_is_remembered_for_a_while() {
        let meters = Meters::default();
        let second = Duration::from_secs(1);
        let longest = |at: u32| meters.read(second * at).heartbeat_longest;
        meters.record_heartbeat(second, Duration::from_millis(9));
        meters.record_heartbeat(second * 2, Duration::from_millis(3));
        assert_eq!((longest(3), longest(29)), (Duration::from_millis(9), Duration::from_millis(9)));

        meters.record_heartbeat(second * 31, Duration::from_millis(4));
        assert_eq!(longest(32), Duration::from_millis(9), "the previous window still counts");
        meters.record_heartbeat(second * 62, Duration::from_millis(2));
        assert_eq!(longest(63), Duration::from_millis(4));
        assert_eq!(longest(200), Duration::ZERO, "both windows have expired");
    }
}
