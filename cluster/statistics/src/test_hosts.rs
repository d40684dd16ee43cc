//! Hosts with made-up histories, for the tests of graphs and summaries.

use crate::handle::Statistics;
use saltern_wire::io::Clock;
use saltern_wire::statistics::SeriesKind::{Counter, Gauge};
use saltern_wire::statistics::{Schema, Series};
use saltern_wire::{MinionId, Ordinal};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// One minute, in milliseconds.
pub const MINUTE_MS: u64 = 60_000;
/// One hour, in milliseconds.
pub const HOUR_MS: u64 = 60 * MINUTE_MS;
/// One day, in milliseconds.
pub const DAY_MS: u64 = 24 * HOUR_MS;
/// The time at which a test begins, in milliseconds since the Unix epoch.
pub const NOW_MS: u64 = 20_000 * DAY_MS;

/// A store in memory, with a clock that stands still unless the test advances it.
pub struct TestHosts {
    /// The store.
    pub statistics: Statistics,
    clock: Arc<ManualClock>,
}

/// A clock that holds the time in milliseconds since the Unix epoch.
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed) - NOW_MS)
    }

    fn wall_unix_micros(&self) -> u64 {
        self.0.load(Ordering::Relaxed) * 1_000
    }
}

impl TestHosts {
    /// Creates a store without hosts, at [`NOW_MS`].
    pub fn new() -> Self {
        let clock = Arc::new(ManualClock(AtomicU64::new(NOW_MS)));
        Self { statistics: Statistics::in_memory(clock.clone()), clock }
    }

    /// Advances the clock by `millis` milliseconds.
    pub fn advance(&self, millis: u64) {
        self.clock.0.fetch_add(millis, Ordering::Relaxed);
    }

    /// Stores a row of the host `number` for each of `times_ms`. `sample` gets the seconds since
    /// the first of them.
    pub fn insert(
        &self,
        number: u32,
        times_ms: &[u64],
        sample: impl Fn(f64) -> Vec<(Series, f64)>,
    ) -> Ordinal {
        let minion = MinionId::new(format!("host-{number}")).unwrap();
        let schema = Schema { series: sample(0.0).into_iter().map(|(series, _)| series).collect() };
        let row = |&time_ms: &u64| {
            let values = sample((time_ms - times_ms[0]) as f64 / 1_000.0);
            (time_ms, values.into_iter().map(|(_, value)| value).collect())
        };
        let rows: Vec<(u64, Vec<f64>)> = times_ms.iter().map(row).collect();

        let interval = Duration::from_millis(MINUTE_MS);
        self.statistics.insert(Ordinal(number), &minion, &schema, interval, &rows, &[]).unwrap();
        Ordinal(number)
    }
}

/// Returns the times from `period_ms` before `end_ms` up to `end_ms`, `step_ms` apart.
pub fn times(end_ms: u64, period_ms: u64, step_ms: u64) -> Vec<u64> {
    (0..=period_ms / step_ms).map(|index| end_ms - period_ms + index * step_ms).collect()
}

/// Returns a gauge with its value.
pub fn gauge(name: &str, labels: &[(&str, &str)], value: f64) -> (Series, f64) {
    (Series::new(name, labels, Gauge), value)
}

/// Returns a counter with its value.
pub fn counter(name: &str, labels: &[(&str, &str)], value: f64) -> (Series, f64) {
    (Series::new(name, labels, Counter), value)
}

/// Returns the series of a host whose four processors have been busy for the share `busy` of
/// `seconds`, and that uses three quarters of its memory.
pub fn machine(seconds: f64, busy: f64) -> Vec<(Series, f64)> {
    vec![
        counter("node_cpu_seconds_total", &[("mode", "user")], 4.0 * seconds * busy),
        counter("node_cpu_seconds_total", &[("mode", "idle")], 4.0 * seconds * (1.0 - busy)),
        gauge("node_cpu_count", &[], 4.0),
        gauge("node_load5", &[], 2.0),
        gauge("node_memory_MemTotal_bytes", &[], 1024.0),
        gauge("node_memory_MemAvailable_bytes", &[], 256.0),
    ]
}

/// Returns the series of a file system of 1,000 bytes.
pub fn filesystem(mountpoint: &str, available: f64, is_read_only: bool) -> Vec<(Series, f64)> {
    let labels = [("mountpoint", mountpoint)];
    vec![
        gauge("node_filesystem_size_bytes", &labels, 1_000.0),
        gauge("node_filesystem_free_bytes", &labels, available),
        gauge("node_filesystem_avail_bytes", &labels, available),
        gauge("node_filesystem_readonly", &labels, f64::from(u8::from(is_read_only))),
    ]
}
