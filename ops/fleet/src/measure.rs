//! Computes gaps and percentiles, so that every report does it the same way.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::Sub;

/// Returns the longest time between two consecutive `moments`, which must be sorted. Returns `None`
/// if there are fewer than two.
pub fn longest_gap<T: Copy + Ord + Sub<Output = T>>(moments: &[T]) -> Option<T> {
    moments.windows(2).map(|pair| pair[1] - pair[0]).max()
}

/// Returns the given percentile of `values` by the nearest-rank method, or 0 if `values` is empty.
pub fn percentile(mut values: Vec<f64>, percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    let rank = (values.len() * percent).div_ceil(100).saturating_sub(1);
    values.get(rank).copied().unwrap_or(0.0)
}

/// Returns the machine's load average over the last minute, or NaN if it is not available.
pub fn load() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(f64::NAN)
}

/// A summary of a set of measured values: their number, percentiles and maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Spread {
    /// The number of values.
    pub count: usize,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The largest value.
    pub max: u64,
}

impl Spread {
    /// Summarizes `values`, or returns `None` if there are none. Percentiles use the nearest-rank
    /// method, so each is a value that occurred.
    pub fn of(values: &[u64]) -> Option<Self> {
        let mut values = values.to_vec();
        values.sort_unstable();

        let count = values.len();
        let at = |percent: usize| values[(count * percent).div_ceil(100).max(1) - 1];
        (count > 0).then(|| Self {
            count,
            p50: at(50),
            p90: at(90),
            p99: at(99),
            max: values[count - 1],
        })
    }
}
