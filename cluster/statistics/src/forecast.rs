//! Forecasts when a file system will be full.
//!
//! A straight line through the history would be misled by one large download, and by logs that are
//! rotated. The history is therefore cut into parts of equal length, each of which is represented
//! by its median. The trend is the median of the changes from one part to the next, so the usage
//! has to grow in most parts. A trend is extended only to a multiple of the time for which it has
//! been observed.
//!
//! Two windows are examined: a week for steady growth, and an hour for a program that has begun to
//! fill the disk. The earlier forecast counts.

use std::time::Duration;

/// The number of parts of a history. The parts of a full week are days, so a daily cycle has no
/// influence on its trend.
const PARTS: u64 = 7;

/// The smallest number of parts with samples from which a trend is computed.
const PARTS_MIN: usize = 5;

/// A period before a host's newest sample in which a trend is looked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Window {
    /// The length of the period.
    pub length: Duration,
    /// The shortest history that gives a trend.
    observed_min: Duration,
    /// The multiple of the observed time beyond which there is no forecast.
    reach: u32,
}

/// The window for steady growth. A full week reaches a year ahead.
pub(crate) const WEEK: Window = Window {
    length: Duration::from_secs(7 * 86_400),
    observed_min: Duration::from_secs(6 * 3_600),
    reach: 52,
};

/// The window for sudden growth. A full hour reaches half a day ahead.
pub(crate) const HOUR: Window = Window {
    length: Duration::from_secs(3_600),
    observed_min: Duration::from_secs(1_800),
    reach: 12,
};

/// The steady loss of space on one file system.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Trend {
    /// The space that is lost each second, in bytes. It is positive.
    bytes_per_second: f64,
    /// The longest time for which the trend is extended.
    horizon: Duration,
}

impl Trend {
    /// Returns the trend of `history`, which lists times in milliseconds with the available bytes,
    /// oldest first. Returns `None` if the history is too short or shows no steady loss.
    pub fn of(history: &[(u64, f64)], window: Window) -> Option<Self> {
        let first_ms = history.first()?.0;
        let observed_ms = history.last()?.0.saturating_sub(first_ms);
        let observed = Duration::from_millis(observed_ms);
        if observed < window.observed_min {
            return None;
        }

        let part_of = |time_ms: u64| time_ms.saturating_sub(first_ms) * PARTS / (observed_ms + 1);
        let mut parts = Vec::new();
        for part in history.chunk_by(|one, other| part_of(one.0) == part_of(other.0)) {
            // The upper median of the times belongs to the lower median of a falling series.
            let seconds = part[part.len() / 2].0 as f64 / 1_000.0;
            parts.push((seconds, lower_median(part.iter().map(|&(_, bytes)| bytes).collect())?));
        }
        if parts.len() < PARTS_MIN {
            return None;
        }

        let losses = parts.windows(2).map(|pair| (pair[0].1 - pair[1].1) / (pair[1].0 - pair[0].0));
        let bytes_per_second = lower_median(losses.collect())?;
        (bytes_per_second > 0.0)
            .then(|| Self { bytes_per_second, horizon: observed * window.reach })
    }

    /// Returns the time until `available_bytes` are used up, or `None` if that is too far ahead.
    pub fn full_in(self, available_bytes: f64) -> Option<Duration> {
        let left = Duration::try_from_secs_f64(available_bytes / self.bytes_per_second).ok()?;
        (left <= self.horizon).then_some(left)
    }
}

/// Returns the middle one of `values`, or the lower of the two in the middle.
fn lower_median(mut values: Vec<f64>) -> Option<f64> {
    let middle = values.len().checked_sub(1)? / 2;
    Some(*values.select_nth_unstable_by(middle, f64::total_cmp).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the forecast in days after `days` of history, in which the available space is a
    /// function of the time in days.
    fn days_left(days: f64, available: impl Fn(f64) -> f64) -> Option<f64> {
        let history: Vec<(u64, f64)> = (0..=(days * 48.0) as u64)
            .map(|index| (index * 1_800_000, available(index as f64 / 48.0)))
            .collect();
        let left = Trend::of(&history, WEEK)?.full_in(available(days))?;
        Some((left.as_secs_f64() / 86_400.0).round())
    }

    #[test]
    fn steady_growth_is_extended() {
        assert_eq!(days_left(7.0, |day| 160.0 - 10.0 * day), Some(9.0));
    }

    #[test]
    fn constant_or_falling_usage_has_no_forecast() {
        assert_eq!(days_left(7.0, |_| 5.0), None);
        assert_eq!(days_left(7.0, |day| 5.0 + day), None);
    }

    #[test]
    fn one_large_download_is_not_a_trend() {
        for moment in [0.5, 3.5, 6.9] {
            assert_eq!(days_left(7.0, |day| if day < moment { 100.0 } else { 10.0 }), None);
        }
    }

    #[test]
    fn logs_that_are_rotated_daily_are_not_a_trend() {
        assert_eq!(days_left(7.0, |day| 100.0 - 80.0 * (day + 0.1).fract()), None);
    }

    #[test]
    fn one_cleanup_does_not_hide_the_growth() {
        let available = |day: f64| 70.0 - 10.0 * day + if day < 3.0 { 0.0 } else { 50.0 };

        assert_eq!(days_left(7.0, available), Some(5.0));
    }

    #[test]
    fn a_short_history_does_not_reach_far() {
        assert_eq!(days_left(0.2, |day| 10.0 - 10.0 * day), None, "under six hours");
        assert_eq!(days_left(0.5, |day| 95.0 - 10.0 * day), Some(9.0));
        assert_eq!(days_left(0.5, |day| 305.0 - 10.0 * day), None, "more than 26 days");
    }
}
