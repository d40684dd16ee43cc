//! Collects the count and the latencies of writes from many writers.

use crate::request::into_object;
use saltern_wire::cast;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// The latencies and refusals that a measurement has recorded so far.
#[derive(Debug, Default)]
pub struct Tally {
    /// The latency of each successful write, in microseconds.
    pub latencies_us: Vec<u32>,
    /// The number of attempts that were refused and retried.
    pub refused: u64,
}

impl Tally {
    /// Records the latency of one successful write.
    pub fn record(&mut self, latency: Duration) {
        self.latencies_us.push(cast::saturating::<u32>(latency.as_micros()));
    }

    /// Adds the results of another writer to this tally.
    pub fn add(&mut self, other: Self) {
        self.latencies_us.extend(other.latencies_us);
        self.refused += other.refused;
    }

    /// Summarizes a measurement that ran for `elapsed`, in the fields `count`, `seconds`, `p50_ms`,
    /// `p99_ms`, `max_ms` and `refused`.
    pub fn summary(mut self, elapsed: Duration) -> Map<String, Value> {
        self.latencies_us.sort_unstable();
        let quantile_ms = |fraction: f64| {
            let index = (self.latencies_us.len() as f64 * fraction) as usize;
            let us = self.latencies_us.get(index.min(self.latencies_us.len().saturating_sub(1)));
            f64::from(us.copied().unwrap_or(0)) / 1e3
        };

        into_object(json!({
            "count": self.latencies_us.len(),
            "seconds": elapsed.as_secs_f64(),
            "p50_ms": quantile_ms(0.50),
            "p99_ms": quantile_ms(0.99),
            "max_ms": quantile_ms(1.0),
            "refused": self.refused,
        }))
    }
}
