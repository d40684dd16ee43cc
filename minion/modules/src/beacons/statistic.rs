//! The beacon `statistic`, which compares series of the host's statistics with a level.
//!
//! The beacon measures nothing itself. It reads the rows that the minion samples anyway, so it sees
//! the same values as the graphs. Each matching series has its own alarm, which fires once and
//! recovers once.

use super::options::Options;
use super::{Monitor, ParseResult, Report};
use crate::{FunctionError, HostMut};
use saltern_wire::Value;
use saltern_wire::statistics::{Selector, Series, SeriesKind, is_metric_name};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time by which a condition may fall short of `duration`. Two samples that are nominally a
/// minute apart are often a few milliseconds closer.
const DURATION_TOLERANCE: Duration = Duration::from_secs(1);

/// The error of a minion that takes no samples. It tells the operator how to switch them on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NoSamples(pub String);

/// The access of a beacon to the rows that the minion samples.
pub trait StatisticsSource: Send + Sync {
    /// Returns the newest row if it was sampled after the monotonic `time`, and otherwise `None`.
    /// If `time` is `None`, any row is new.
    ///
    /// Fails with a message for the operator if the minion takes no samples.
    fn reading_after(&self, time: Option<Duration>)
    -> Result<Option<StatisticsReading>, NoSamples>;
}

/// One row of the host's statistics.
#[derive(Debug, Clone)]
pub struct StatisticsReading {
    /// The monotonic time of the sample.
    pub taken_at: Duration,
    /// Each series with its value, which is NaN if the series had none.
    pub values: Vec<(Series, f64)>,
}

/// The beacon `statistic`.
struct Statistic {
    selector: Selector,
    /// The metric of which each value is taken as a percentage, if any.
    percent_of: Option<String>,
    threshold: Threshold,
    source: Option<Arc<dyn StatisticsSource>>,
    /// The last row that was examined.
    previous: Option<StatisticsReading>,
    /// The problem with that row, which lasts until the next one.
    error: Option<String>,
    /// The series that are beyond the level, or have not recovered yet.
    alarms: BTreeMap<Series, Alarm>,
}

/// The condition under which an alarm fires and recovers.
struct Threshold {
    /// Whether high values are the trouble, and not low ones.
    is_upper: bool,
    level: f64,
    recovery_level: f64,
    /// The time for which a value must stay beyond `level`.
    duration: Duration,
}

/// The state of a series that is not normal.
#[derive(Clone, Copy, PartialEq)]
enum Alarm {
    /// The series has been beyond the level since this monotonic time, which is too recent.
    Pending(Duration),
    /// The series has been reported.
    Firing,
}

pub(super) fn parse(options: &mut Options) -> ParseResult {
    options.take_implied_on_change_only()?;
    let series: String = options.require("series", "a selector, such as node_load5")?;
    let selector = Selector::parse(&series).map_err(|error| error.to_string())?;

    let expected = "a metric name, such as node_filesystem_size_bytes";
    let percent_of: Option<String> = options.take("percent_of", expected)?;
    if let Some(name) = percent_of.as_ref().filter(|name| !is_metric_name(name)) {
        return Err(format!("percent_of is {name:?}; use {expected}"));
    }

    Ok(Some(Box::new(Statistic {
        selector,
        percent_of,
        threshold: Threshold::parse(options)?,
        source: None,
        previous: None,
        error: None,
        alarms: BTreeMap::new(),
    })))
}

impl Threshold {
    /// Takes the options `above`, `below`, `recover_at` and `duration`.
    fn parse(options: &mut Options) -> Result<Self, String> {
        let above: Option<f64> = options.take("above", "a number")?;
        let below: Option<f64> = options.take("below", "a number")?;
        let level = match (above, below) {
            (Some(level), None) | (None, Some(level)) => level,
            (None, None) => return Err("the level is missing; set either above or below".into()),
            (Some(_), Some(_)) => {
                return Err("above and below are both set; define one beacon for each".into());
            }
        };

        let threshold = Self {
            is_upper: above.is_some(),
            level,
            recovery_level: options.take("recover_at", "a number")?.unwrap_or(level),
            duration: options.seconds("duration")?.unwrap_or_default(),
        };
        if threshold.is_beyond(threshold.recovery_level, level) {
            let bound = if threshold.is_upper { "at most" } else { "at least" };
            return Err(format!("recover_at is {}; use {bound} {level}", threshold.recovery_level));
        }
        Ok(threshold)
    }

    /// Returns whether `value` is on the bad side of `level`.
    fn is_beyond(&self, value: f64, level: f64) -> bool {
        if self.is_upper { value > level } else { value < level }
    }

    /// Returns the state of a series after a row with `value`, which is `None` if it is unknown.
    fn advance(&self, alarm: Option<Alarm>, value: Option<f64>, now: Duration) -> Option<Alarm> {
        let since = match alarm {
            // Only a known value ends an alarm.
            Some(Alarm::Firing) => {
                let lasts = value.is_none_or(|value| self.is_beyond(value, self.recovery_level));
                return lasts.then_some(Alarm::Firing);
            }
            Some(Alarm::Pending(since)) => since,
            None => now,
        };

        if !self.is_beyond(value?, self.level) {
            return None;
        }
        let has_lasted = now.saturating_sub(since) + DURATION_TOLERANCE > self.duration;
        Some(if has_lasted { Alarm::Firing } else { Alarm::Pending(since) })
    }
}

impl Statistic {
    /// Examines a new row, and returns the events about it.
    fn examine(&mut self, reading: StatisticsReading) -> Vec<Value> {
        let mut events = Vec::new();
        let mut earlier_alarms = std::mem::take(&mut self.alarms);
        let matching: Vec<&(Series, f64)> =
            reading.values.iter().filter(|(series, _)| self.selector.matches(series)).collect();

        for (series, _) in &matching {
            let value = self.compared_value(series, &reading);
            let before = earlier_alarms.remove(series);
            let after = self.threshold.advance(before, value, reading.taken_at);
            match (before == Some(Alarm::Firing), after == Some(Alarm::Firing)) {
                (false, true) => events.push(self.event("firing", series, value)),
                (true, false) => events.push(self.event("recovered", series, value)),
                (true, true) | (false, false) => {}
            }
            self.alarms.extend(after.map(|alarm| (series.clone(), alarm)));
        }

        // The remaining alarms belong to series that the host no longer has.
        let vanished = earlier_alarms.iter().filter(|(_, alarm)| **alarm == Alarm::Firing);
        events.extend(vanished.map(|(series, _)| self.event("vanished", series, None)));

        self.error = self.problem_with(&matching, &reading);
        self.previous = Some(reading);
        events
    }

    /// Returns the number that is compared with the level for `series`, or `None` if it is unknown.
    fn compared_value(&self, series: &Series, reading: &StatisticsReading) -> Option<f64> {
        let value = self.level_or_rate(series, reading)?;
        if self.percent_of.is_none() {
            return Some(value);
        }
        let whole = self.level_or_rate(self.whole_of(series, reading)?, reading)?;
        Some(100.0 * value / whole).filter(|percent| percent.is_finite())
    }

    /// Returns the value of a gauge, or the increase of a counter per second since the previous
    /// row. Returns `None` if a value is missing, or if the counter has restarted.
    fn level_or_rate(&self, series: &Series, reading: &StatisticsReading) -> Option<f64> {
        let value_in = |reading: &StatisticsReading| {
            let (_, value) = reading.values.iter().find(|(other, _)| other == series)?;
            Some(*value).filter(|value| value.is_finite())
        };

        let value = value_in(reading)?;
        match series.kind {
            SeriesKind::Gauge | SeriesKind::Untyped => Some(value),
            SeriesKind::Counter => {
                let previous = self.previous.as_ref()?;
                let seconds = reading.taken_at.saturating_sub(previous.taken_at).as_secs_f64();
                let rate = (value - value_in(previous)?) / seconds;
                (rate.is_finite() && rate >= 0.0).then_some(rate)
            }
        }
    }

    /// Returns the series of the metric `percent_of` whose labels `part` has too.
    fn whole_of<'a>(&self, part: &Series, reading: &'a StatisticsReading) -> Option<&'a Series> {
        let name = self.percent_of.as_ref()?;
        reading.values.iter().map(|(series, _)| series).find(|whole| {
            whole.name == *name
                && whole.labels.iter().all(|(label, value)| part.labels.get(label) == Some(value))
        })
    }

    /// Returns the reason why the `matching` series of `reading` cannot be judged, if there is one.
    fn problem_with(
        &self,
        matching: &[&(Series, f64)],
        reading: &StatisticsReading,
    ) -> Option<String> {
        let advice = "run statistics.sample to list the series and the sources that fail";
        if matching.iter().all(|(_, value)| value.is_nan()) {
            return Some(format!("no series with a value matches {}; {advice}", self.selector));
        }

        let name = self.percent_of.as_ref()?;
        let (part, _) = matching.iter().find(|(part, _)| self.whole_of(part, reading).is_none())?;
        Some(format!("{name} has no series for the labels of {part}; {advice}"))
    }

    /// Builds the data of an event, whose tag ends with `state`.
    fn event(&self, state: &str, series: &Series, value: Option<f64>) -> Value {
        json!({
            "tag": state,
            "state": state,
            "series": series.to_string(),
            "metric": series.name,
            "labels": series.labels,
            "value": value,
            "level": self.threshold.level,
        })
    }
}

impl Monitor for Statistic {
    fn check(&mut self, _: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        let source = self.source.as_ref().ok_or_else(|| {
            FunctionError::Failed("this beacon needs the samples of a running minion".into())
        })?;

        let examined_at = self.previous.as_ref().map(|previous| previous.taken_at);
        if let Some(reading) =
            source.reading_after(examined_at).map_err(|error| FunctionError::Failed(error.0))?
        {
            report.events.extend(self.examine(reading));
        }
        self.error.clone().map_or(Ok(()), |error| Err(FunctionError::Failed(error)))
    }

    fn read_statistics_from(&mut self, source: Arc<dyn StatisticsSource>) {
        self.source = Some(source);
    }
}
