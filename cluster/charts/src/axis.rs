//! The two axes of a plot. `plotters` chooses their ticks and maps values to points.

use crate::units::Multiple;
use chrono::{DateTime, NaiveTime, TimeDelta, Utc};
use plotters::coord::ranged1d::Ranged;
use plotters::coord::types::{RangedCoordf64, RangedDateTime};
use saltern_api_types::statistics::Unit;
use saltern_wire::{LogicalTime, cast};

/// The shortest period that a time axis covers. Its labels show no seconds.
const PERIOD_MIN: TimeDelta = TimeDelta::minutes(1);

/// The largest size of a value on an axis. Larger values are drawn at this size, because the
/// arithmetic of ticks would overflow.
const VALUE_MAX: f64 = 1e30;

/// The smallest range of a value axis, in its unit. Values below it are rounding noise.
const RANGE_MIN: f64 = 1e-3;

/// The smallest range of an axis in seconds. A check over the local network takes microseconds.
const RANGE_SECONDS_MIN: f64 = 1e-6;

/// The factor by which the value axis exceeds the values, so that no line runs along its edge.
const HEADROOM: f64 = 1.05;

/// A labelled position on an axis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tick {
    /// The distance from the left edge or from the top edge, in points.
    pub position: i32,
    /// The time or the value, such as `14:30` or `2 GiB`.
    pub label: String,
}

/// The horizontal axis.
pub(crate) struct TimeAxis {
    range: RangedDateTime<DateTime<Utc>>,
    last_point: i32,
}

impl TimeAxis {
    /// Creates an axis from `start` to `end` that is `width` points long.
    pub(crate) fn new(start: LogicalTime, end: LogicalTime, width: u16) -> Self {
        let end = date_time(end);
        let start = date_time(start).min(end - PERIOD_MIN);
        Self { range: (start..end).into(), last_point: i32::from(width) - 1 }
    }

    /// Returns the distance of `time` from the left edge, in points.
    pub(crate) fn position(&self, time: LogicalTime) -> i32 {
        self.range.map(&date_time(time), (0, self.last_point)).clamp(0, self.last_point)
    }

    /// Returns about `count_max` ticks at round times. A tick at midnight shows the date.
    pub(crate) fn ticks(&self, count_max: usize) -> Vec<Tick> {
        let period = self.range.range().end - self.range.range().start;
        let minutes = usize::try_from(period.num_minutes()).unwrap_or(1);

        let mut ticks: Vec<Tick> = Vec::new();
        for time in self.range.key_points(count_max.min(minutes).max(1)) {
            let format = if time.time() == NaiveTime::MIN { "%b %-d" } else { "%H:%M" };
            let label = time.format(format).to_string();
            if ticks.last().is_none_or(|previous| previous.label != label) {
                ticks.push(Tick { position: self.range.map(&time, (0, self.last_point)), label });
            }
        }
        ticks
    }
}

/// The vertical axis. It always includes zero.
pub(crate) struct ValueAxis {
    /// The range, in `multiple`. Ticks are thus round in GiB, for example, instead of in bytes.
    range: RangedCoordf64,
    multiple: Multiple,
    last_point: i32,
}

impl ValueAxis {
    /// Creates an axis that is `height` points long and has room for all `values`. If they do not
    /// exceed `ceiling`, the axis ends there.
    pub(crate) fn new(
        values: impl Iterator<Item = f64>,
        ceiling: Option<f64>,
        unit: Unit,
        height: u16,
    ) -> Self {
        let mut lowest = 0.0_f64;
        let mut highest = 0.0_f64;
        for value in values.map(limit) {
            lowest = lowest.min(value);
            highest = highest.max(value);
        }

        let bottom = lowest * HEADROOM;
        let mut top = match ceiling.map(limit) {
            // The parts of a whole may add up to slightly more than the whole.
            Some(ceiling) if highest <= ceiling * HEADROOM => ceiling,
            _ => highest * HEADROOM,
        };
        let range_min = if unit == Unit::Seconds { RANGE_SECONDS_MIN } else { RANGE_MIN };
        if top - bottom < range_min {
            top = 1.0;
        }

        let multiple = Multiple::for_value(top.max(-bottom), unit);
        let range = (bottom / multiple.factor..top / multiple.factor).into();
        Self { range, multiple, last_point: i32::from(height) - 1 }
    }

    /// Returns the distance of `value` from the top edge, in points.
    pub(crate) fn position(&self, value: f64) -> i32 {
        let range = self.range.range();
        let scaled = (limit(value) / self.multiple.factor).clamp(range.start, range.end);
        self.range.map(&scaled, (self.last_point, 0))
    }

    /// Returns at most `count_max` ticks at round values, lowest first.
    pub(crate) fn ticks(&self, count_max: usize) -> Vec<Tick> {
        let tick = |scaled: f64| {
            let value = scaled * self.multiple.factor;
            let label = if scaled == 0.0 { "0".to_owned() } else { self.multiple.format(value) };
            Tick { position: self.position(value), label }
        };
        self.range.key_points(count_max).into_iter().map(tick).collect()
    }
}

/// Formats `time` to the minute, such as `Dec 27 14:30`.
pub fn format_time(time: LogicalTime) -> String {
    date_time(time).format("%b %-d %H:%M").to_string()
}

fn date_time(time: LogicalTime) -> DateTime<Utc> {
    // A logical time ends with the year 9999, so it is always in range.
    DateTime::from_timestamp_micros(cast::saturating(time.unix_micros())).unwrap_or_default()
}

/// Brings `value` into the range that an axis can show.
fn limit(value: f64) -> f64 {
    if value.is_nan() { 0.0 } else { value.clamp(-VALUE_MAX, VALUE_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn labels(ticks: Vec<Tick>) -> Vec<String> {
        ticks.into_iter().map(|tick| tick.label).collect()
    }

    fn time_labels(start: &str, minutes: u64) -> Vec<String> {
        let start = LogicalTime::parse(start, LogicalTime::ZERO).expect("the time is valid");
        let end = start.plus(Duration::from_secs(minutes * 60));
        labels(TimeAxis::new(start, end, 100).ticks(6))
    }

    #[test]
    fn time_ticks_are_round_and_midnight_shows_the_date() {
        let expected = ["22:00", "23:00", "Dec 28", "01:00", "02:00", "03:00"];
        assert_eq!(time_labels("2026-12-27 21:17", 6 * 60), expected);
    }

    #[test]
    fn a_month_is_labelled_with_dates() {
        let labels = time_labels("2026-11-01 09:30", 35 * 24 * 60);

        assert!((3..=6).contains(&labels.len()), "{labels:?}");
        assert!(labels.iter().all(|label| !label.contains(':')), "{labels:?}");
    }

    #[test]
    fn sizes_have_ticks_that_are_round_in_their_multiple() {
        let gibibyte = 1024.0 * 1024.0 * 1024.0;

        let axis = ValueAxis::new([7.0 * gibibyte].into_iter(), None, Unit::Bytes, 100);

        assert_eq!(labels(axis.ticks(5)), ["0", "2 GiB", "4 GiB", "6 GiB"]);
    }

    #[test]
    fn a_fraction_of_a_millisecond_fills_the_axis() {
        let axis = ValueAxis::new([0.0003].into_iter(), None, Unit::Seconds, 100);

        assert!(axis.position(0.0003) < 10);
    }

    #[test]
    fn the_axis_ends_at_the_ceiling_unless_values_exceed_it() {
        let axis = |value| ValueAxis::new([value].into_iter(), Some(100.0), Unit::Percent, 101);

        assert_eq!(axis(3.0).position(100.0), 0);
        assert_eq!(axis(3.0).position(50.0), 50);
        assert!(axis(200.0).position(100.0) > 50);
    }
}
