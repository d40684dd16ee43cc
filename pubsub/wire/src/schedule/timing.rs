//! The keys of a schedule that say when it runs, as they were written.

use crate::text::plural;
use crate::{Map, Value, cast, duration};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::fmt;

/// The maximum number of times in `when`. Each is examined to find the next occurrence.
const WHEN_MAX: usize = 100;

/// The keys of a schedule that say when it runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Timing {
    /// The seconds of the interval. The interval is the sum of all four units.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds: Option<u32>,
    /// The minutes of the interval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub minutes: Option<u32>,
    /// The hours of the interval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hours: Option<u32>,
    /// The days of the interval, of 24 hours each.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub days: Option<u32>,
    /// The times at which the schedule runs, such as `5:00pm` or `Sunday 5:00am`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub when: Vec<String>,
    /// A cron expression with five fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// The date and time of the only run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub once: Option<String>,
    /// The `strptime` format of `once`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub once_fmt: Option<String>,
    /// The bounds of the delay between a due time and its run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub splay: Option<Splay>,
    /// The period outside of which the schedule does not run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range: Option<TimeRange>,
    /// The period within which the schedule does not run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skip_during_range: Option<TimeRange>,
    /// The date or time of day before which the schedule does not run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// The date or time of day from which the schedule does not run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// Whether the schedule also runs when it starts. By default, only an interval does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_on_start: Option<bool>,
    /// The IANA name of the time zone, such as `Europe/Berlin`. The default is UTC for a schedule
    /// of the cluster, and the host's zone for a schedule of a minion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// The policy for occurrences that could not run on time. The default is `once`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<Missed>,
    /// The age in milliseconds beyond which a missed occurrence no longer runs. The default is an
    /// hour, and no limit for an interval with the policy `once`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub catch_up_ms: Option<u64>,
}

/// The bounds of the delay between a due time and its run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Splay {
    /// The shortest delay, in seconds.
    pub start: u32,
    /// The longest delay, in seconds.
    pub end: u32,
}

/// A period between two times of day, two times of the week, or two dates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TimeRange {
    /// The first time of the period.
    pub start: String,
    /// The first time after the period.
    pub end: String,
    /// Whether the range means all times outside of the period.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub invert: bool,
}

/// The policy for occurrences that could not run on time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Missed {
    /// Runs the latest of the missed occurrences.
    #[default]
    Once,
    /// Runs all missed occurrences, one after the other.
    All,
    /// Runs no occurrence that is more than a minute late.
    Skip,
}

impl Timing {
    /// The keys of a schedule that [`Self::parse`] reads.
    pub const KEYS: [&'static str; 17] = [
        "seconds",
        "minutes",
        "hours",
        "days",
        "when",
        "cron",
        "once",
        "once_fmt",
        "splay",
        "range",
        "skip_during_range",
        "after",
        "until",
        "run_on_start",
        "timezone",
        "missed",
        "catch_up",
    ];

    /// Returns why a schedule cannot have `key`, with the remedy, if it is one of Salt's keys for
    /// timing that are not supported.
    pub fn refusal(key: &str) -> Option<&'static str> {
        match key {
            "run_explicit" => Some("run_explicit is not supported; add a schedule with `once`"),
            "skip_explicit" => Some("skip_explicit is not supported; use skip_during_range"),
            "skip_function" => {
                Some("skip_function is not supported; add a second schedule with `range`")
            }
            "run_after_skip_range" => Some(
                "run_after_skip_range is not supported; use an interval, which runs at the end \
                 of the range, or add that time to `when`",
            ),
            _ => None,
        }
    }

    /// Reads the keys of `entry` without checking what their values mean.
    pub(super) fn read(entry: &Map) -> Result<Self, String> {
        const TIME: &str = "a time in quotes, such as '17:00'";
        const RANGE: &str = "a map with `start` and `end`, such as {start: '8:00', end: '17:00'}";

        let when = match entry.get("when") {
            Some(Value::String(one)) => vec![one.clone()],
            _ => field(entry, "when", "a time in quotes or a list of times")?.unwrap_or_default(),
        };
        if when.len() > WHEN_MAX {
            return Err(format!("when has more than {WHEN_MAX} times; use `cron` instead"));
        }

        // Salt reads a number as the longest delay, and takes a second as the shortest.
        let splay = match entry.get("splay") {
            Some(Value::Object(_)) => field(entry, "splay", "seconds for `start` and `end`")?,
            Some(Value::Bool(false)) => None,
            _ => count(entry, "splay")?.filter(|end| *end > 0).map(|end| Splay { start: 1, end }),
        };

        let catch_up = entry.get("catch_up").filter(|value| !value.is_null()).map(|value| {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            duration::parse(&text).map(cast::millis).map_err(|error| format!("catch_up: {error}"))
        });

        Ok(Self {
            seconds: count(entry, "seconds")?,
            minutes: count(entry, "minutes")?,
            hours: count(entry, "hours")?,
            days: count(entry, "days")?,
            when,
            cron: field(entry, "cron", "an expression in quotes, such as '30 2 * * *'")?,
            once: field(entry, "once", TIME)?,
            once_fmt: field(entry, "once_fmt", "a format such as '%Y-%m-%d %H:%M'")?,
            splay,
            range: field(entry, "range", RANGE)?,
            skip_during_range: field(entry, "skip_during_range", RANGE)?,
            after: field(entry, "after", TIME)?,
            until: field(entry, "until", TIME)?,
            run_on_start: field(entry, "run_on_start", "true or false")?,
            timezone: field(entry, "timezone", "a name such as Europe/Berlin")?,
            missed: field(entry, "missed", "once, all or skip")?,
            catch_up_ms: catch_up.transpose()?,
        })
    }

    /// Returns the keys from which [`Self::parse`] reads the same timing.
    pub fn write(&self) -> Map {
        let mut entry = json!(self).as_object().cloned().unwrap_or_default();
        entry.retain(|key, _| key != "catch_up_ms");
        if let [one] = self.when.as_slice() {
            entry.insert("when".into(), one.as_str().into());
        }
        if let Some(Splay { start: 1, end }) = self.splay {
            entry.insert("splay".into(), end.into());
        }
        if let Some(millis) = self.catch_up_ms {
            entry.insert("catch_up".into(), duration::write_millis(millis).into());
        }
        entry
    }

    /// Returns the interval in milliseconds, or `None` if the schedule has no interval.
    pub fn interval_ms(&self) -> Option<u64> {
        let parts = self.interval_parts().map(|(count, _, unit_ms)| u64::from(count) * unit_ms);
        parts.reduce(|sum, part| sum + part)
    }

    /// Returns whether the timing has an interval, `when`, `cron` or `once`.
    pub fn has_times(&self) -> bool {
        self.interval_ms().is_some()
            || !self.when.is_empty()
            || self.cron.is_some()
            || self.once.is_some()
    }

    /// Returns whether the schedule also runs when it starts.
    pub fn runs_on_start(&self) -> bool {
        self.run_on_start.unwrap_or(self.interval_ms().is_some())
    }

    /// Returns the count, the unit and the unit's milliseconds for each key of the interval.
    fn interval_parts(&self) -> impl Iterator<Item = (u32, &'static str, u64)> {
        let parts = [
            (self.days, "day", 86_400_000),
            (self.hours, "hour", 3_600_000),
            (self.minutes, "minute", 60_000),
            (self.seconds, "second", 1000),
        ];
        parts.into_iter().filter_map(|(count, unit, unit_ms)| Some((count?, unit, unit_ms)))
    }
}

impl fmt::Display for Timing {
    /// Writes the timing as in `every 5 minutes` or `cron 30 2 * * * (Europe/Berlin)`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(cron) = &self.cron {
            write!(out, "cron {cron}")?;
        } else if let Some(once) = &self.once {
            write!(out, "once at {once}")?;
        } else if !self.when.is_empty() {
            write!(out, "at {}", self.when.join(" and "))?;
        } else {
            let parts = self.interval_parts().filter(|(count, _, _)| *count > 0);
            let parts: Vec<String> = parts.map(|(count, unit, _)| plural(count, unit)).collect();
            match parts.as_slice() {
                [one] => write!(out, "every {}", one.strip_prefix("1 ").unwrap_or(one))?,
                _ => write!(out, "every {}", parts.join(" "))?,
            }
        }

        for (range, is_skipped) in [(&self.range, false), (&self.skip_during_range, true)] {
            if let Some(TimeRange { start, end, invert }) = range {
                let except = if *invert == is_skipped { "" } else { "except " };
                write!(out, ", {except}from {start} to {end}")?;
            }
        }
        if let Some(after) = &self.after {
            write!(out, ", after {after}")?;
        }
        if let Some(until) = &self.until {
            write!(out, ", until {until}")?;
        }
        if let Some(zone) = &self.timezone {
            write!(out, " ({zone})")?;
        }
        Ok(())
    }
}

/// Reads the value of `key`, which should be `expected`. A null counts as absent, as in Salt.
fn field<T: DeserializeOwned>(entry: &Map, key: &str, expected: &str) -> Result<Option<T>, String> {
    let Some(value) = entry.get(key).filter(|value| !value.is_null()) else { return Ok(None) };
    let invalid =
        |_| format!("{key} has the invalid value {:.80}; use {expected}", value.to_string());
    T::deserialize(value).map(Some).map_err(invalid)
}

/// Reads a whole number. Templates often put one in quotes, which Salt accepts.
fn count(entry: &Map, key: &str) -> Result<Option<u32>, String> {
    match entry.get(key).and_then(Value::as_str).map(str::parse) {
        Some(Ok(number)) => Ok(Some(number)),
        Some(Err(_)) | None => field(entry, key, "a whole number that is not negative"),
    }
}
