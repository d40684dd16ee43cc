//! Gaps and percentiles, the same way in every report. Pure.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::Sub;

/// The longest time between two neighbours among `moments`, which are sorted; `None` for fewer than
/// two.
pub fn longest_gap<T: Copy + Ord + Sub<Output = T>>(moments: &[T]) -> Option<T> {
    moments.windows(2).map(|pair| pair[1] - pair[0]).max()
}

/// The value below which `percent` of `values` lie (nearest rank); 0 for none.
pub fn percentile(mut values: Vec<f64>, percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    let rank = (values.len() * percent).div_ceil(100).saturating_sub(1);
    values.get(rank).copied().unwrap_or(0.0)
}

/// The machine's load average over the last minute; NaN where the system does not tell it.
pub fn load() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(f64::NAN)
}

/// A distribution.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Spread {
    /// So many.
    pub count: usize,
    /// Half of them are not above this.
    pub p50: u64,
    /// 90 % of them.
    pub p90: u64,
    /// 99 % of them.
    pub p99: u64,
    /// The largest.
    pub max: u64,
}

impl Spread {
    /// Of these values; nothing of none. Percentiles are values that occurred: the smallest with
    /// enough at or below it.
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
