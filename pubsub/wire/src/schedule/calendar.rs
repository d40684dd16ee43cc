//! Computes the due times of a schedule. Masters and minions follow this one rule.
//!
//! A schedule has a pattern (an interval, a cron expression or a list of times), and periods in
//! which it may run. Its occurrences are the times of the pattern within those periods. The caller
//! stores only the next due time, and asks [`Calendar::due`] what to do once that time has come.

use super::moment::{Moment, timestamp, unix_ms};
use super::timing::{Missed, Splay, TimeRange, Timing};
use crate::build_table::assert_outside_state_machine;
use crate::{Map, MinionId};
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::tz::TimeZone;

/// The default of `catch_up`.
const CATCH_UP_MS: u64 = 3_600_000;

/// The delay up to which an occurrence counts as on time for the policy `skip`. A change of leader
/// or a restart of the agent takes less.
const ON_TIME_MS: u64 = 60_000;

/// The maximum number of missed occurrences that are counted one by one. It bounds the work after
/// the clock has jumped by years.
const COUNTED_MAX: u64 = 2000;

/// The maximum number of excluded periods that the search for one occurrence passes. With a daily
/// range, that is more than two years.
const EXCLUSIONS_MAX: usize = 1000;

/// The due times of one schedule. All times are in Unix milliseconds.
#[derive(Debug, Clone)]
pub struct Calendar {
    pattern: Pattern,
    periods: Vec<Period>,
    zone: TimeZone,
    splay: Option<Splay>,
    runs_on_start: bool,
    /// Whether an interval keeps counting through a period in which it may not run. As in Salt, it
    /// does unless the schedule has a `range`.
    keeps_rhythm: bool,
    missed: Missed,
    /// The age beyond which an occurrence no longer runs.
    catch_up_ms: u64,
}

/// The decision about the occurrences whose due times have come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Due {
    /// The due time of the occurrence to run now, if there is one.
    pub run: Option<u64>,
    /// The number of earlier occurrences that the policy skips. Above 2,000 it is a lower bound,
    /// except for an interval without restrictions.
    pub missed: u64,
    /// The due time of the following occurrence, or `None` if the schedule has ended. With the
    /// policy `all`, that time may have come already.
    pub next: Option<u64>,
}

/// The times at which a schedule would run without `range`, `after` and the like.
#[derive(Debug, Clone)]
enum Pattern {
    /// An interval in milliseconds.
    Interval(u64),
    Cron(Box<Cron>),
    Times(Vec<Moment>),
}

/// A period that restricts a schedule. It includes its start, but not its end.
#[derive(Debug, Clone)]
struct Period {
    start: Option<Moment>,
    end: Option<Moment>,
    /// Whether the schedule runs outside of the period instead of within it.
    is_excluded: bool,
}

/// The reason why a timing has no calendar.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TimingError {
    /// A value is invalid, or keys contradict each other. The text names the key and a remedy.
    #[error("{0}")]
    Invalid(String),
    /// This host does not know the time zone. Another host may.
    #[error(
        "unknown time zone {name:?}; use a name such as Europe/Berlin, and check that the package \
         tzdata is installed"
    )]
    UnknownZone {
        /// The name of the zone.
        name: String,
    },
    /// The timing is valid, but has no occurrence.
    #[error(
        "the schedule never occurs ({timing}); check its dates, and that its ranges include one of \
         its times"
    )]
    Never {
        /// The description of the timing.
        timing: String,
    },
}

impl Timing {
    /// Reads the [`Self::KEYS`] of a schedule. The caller checks the other keys of `entry`.
    ///
    /// Fails with the reason and a remedy if a value is invalid, if keys contradict each other, or
    /// if the schedule could never run. This reads the host's time zone database, so the state
    /// machine must not call it.
    pub fn parse(entry: &Map) -> Result<Self, TimingError> {
        let timing = Self::read(entry).map_err(TimingError::Invalid)?;
        let calendar = Calendar::new(&timing, TimeZone::UTC)?;
        if calendar.first_from(0, 0).is_none() {
            return Err(TimingError::Never { timing: timing.to_string() });
        }
        Ok(timing)
    }

    /// Reads a timing like [`Self::parse`], but also accepts one without times, which has no
    /// calendar.
    pub(crate) fn parse_optional(entry: &Map) -> Result<Self, TimingError> {
        let timing = Self::read(entry).map_err(TimingError::Invalid)?;
        if timing.has_times() {
            return Self::parse(entry);
        }

        // The calendar of any interval checks the other keys.
        Calendar::new(&Self { hours: Some(1), ..timing.clone() }, TimeZone::UTC)?;
        Ok(timing)
    }
}

impl Calendar {
    /// Creates the calendar of `timing`. `default_zone` applies unless the timing names a zone.
    ///
    /// Fails if the timing is invalid, or if this host does not know its time zone.
    pub fn new(timing: &Timing, default_zone: TimeZone) -> Result<Self, TimingError> {
        assert_outside_state_machine("a calendar with its time zone");

        let zone = match timing.timezone.as_deref() {
            None => default_zone,
            Some("UTC") => TimeZone::UTC,
            Some(name) => {
                TimeZone::get(name).map_err(|_| TimingError::UnknownZone { name: name.into() })?
            }
        };
        if let Some(Splay { start, end }) = timing.splay.filter(|splay| splay.end < splay.start) {
            let problem = format!("splay ends at {end}, before its start at {start}; swap the two");
            return Err(TimingError::Invalid(problem));
        }

        let pattern = Pattern::new(timing).map_err(TimingError::Invalid)?;
        let missed = timing.missed.unwrap_or_default();
        let catch_up_ms = match (missed, timing.catch_up_ms) {
            (Missed::Skip, Some(_)) => {
                let problem = "catch_up has no effect with `missed: skip`; remove one of them";
                return Err(TimingError::Invalid(problem.into()));
            }
            (_, Some(..1000)) => {
                let problem = "catch_up is less than a second; use `missed: skip` instead";
                return Err(TimingError::Invalid(problem.into()));
            }
            (_, Some(millis)) => millis,
            (Missed::Skip, None) => ON_TIME_MS,
            (Missed::Once, None) if matches!(pattern, Pattern::Interval(_)) => u64::MAX,
            (Missed::Once | Missed::All, None) => CATCH_UP_MS,
        };

        Ok(Self {
            pattern,
            periods: Period::all_of(timing).map_err(TimingError::Invalid)?,
            zone,
            splay: timing.splay,
            runs_on_start: timing.runs_on_start(),
            keeps_rhythm: timing.interval_ms().is_some() && timing.range.is_none(),
            missed,
            catch_up_ms,
        })
    }

    /// Returns the first due time of a schedule that starts at `defined_ms`, or `None` if all its
    /// occurrences are in the past. With `run_on_start`, it is `defined_ms` if the ranges allow it.
    pub fn first(&self, defined_ms: u64) -> Option<u64> {
        if !self.runs_on_start {
            return self.next_after(defined_ms);
        }
        if self.permitted_from(defined_ms) == Some(defined_ms) {
            return Some(defined_ms);
        }
        self.first_from(defined_ms, defined_ms)
    }

    /// Returns the due time that follows `last_due_ms`, or `None` if the schedule has ended. An
    /// interval counts from the last due time, so a late run does not shift the later ones.
    pub fn next_after(&self, last_due_ms: u64) -> Option<u64> {
        self.first_from(last_due_ms, last_due_ms.checked_add(1)?)
    }

    /// Returns the delay in milliseconds between `due_ms` and its run, for the schedule `name` on
    /// `minion`. The delay is a hash, so it is the same after a restart and on every master.
    pub fn splay_ms(&self, name: &str, minion: Option<&MinionId>, due_ms: u64) -> u64 {
        let Some(Splay { start, end }) = self.splay else { return 0 };
        let minion = minion.map_or("", MinionId::as_str);
        let hash = blake3::hash(format!("{name}\0{minion}\0{due_ms}").as_bytes());
        let [a, b, c, d, e, f, g, h, ..] = *hash.as_bytes();

        let width_ms = u64::from(end - start) * 1000 + 1;
        u64::from(start) * 1000 + u64::from_le_bytes([a, b, c, d, e, f, g, h]) % width_ms
    }

    /// Decides about the occurrences from `next_due_ms` up to `now_ms`, by the policy `missed`.
    ///
    /// Subtract the [`Self::splay_ms`] of `next_due_ms` from `now_ms` first. The run then waits for
    /// its splay, and the splay does not count as lateness.
    pub fn due(&self, next_due_ms: u64, now_ms: u64) -> Due {
        if next_due_ms > now_ms {
            return Due { run: None, missed: 0, next: Some(next_due_ms) };
        }
        let oldest_ms = now_ms.saturating_sub(self.catch_up_ms);

        let (run, missed) = match self.missed {
            Missed::All if next_due_ms >= oldest_ms => (next_due_ms, 0),
            Missed::All => {
                let (last, count) = self.last_until(next_due_ms, oldest_ms - 1);
                match self.next_after(last) {
                    Some(run) if run <= now_ms => (run, count),
                    next => return Due { run: None, missed: count, next },
                }
            }
            Missed::Once | Missed::Skip => {
                let (last, count) = self.last_until(next_due_ms, now_ms);
                if last < oldest_ms {
                    return Due { run: None, missed: count, next: self.next_after(last) };
                }
                (last, count - 1)
            }
        };
        Due { run: Some(run), missed, next: self.next_after(run) }
    }

    /// Returns the number of occurrences from the due time `first_ms` up to `limit_ms`. Above 2,000
    /// it is a lower bound, like [`Due::missed`].
    pub fn count(&self, first_ms: u64, limit_ms: u64) -> u64 {
        if first_ms > limit_ms { 0 } else { self.last_until(first_ms, limit_ms).1 }
    }

    /// Returns the last due time from `first_ms` up to `limit_ms`, and the number of occurrences in
    /// that span. `first_ms` is a due time, and not after `limit_ms`.
    fn last_until(&self, first_ms: u64, limit_ms: u64) -> (u64, u64) {
        if let (Pattern::Interval(interval), []) = (&self.pattern, self.periods.as_slice()) {
            let further = (limit_ms - first_ms) / interval;
            return (first_ms + further * interval, further + 1);
        }

        let mut last = first_ms;
        let mut count = 1;
        let mut bound_ms = limit_ms;
        while let Some(next) = self.next_after(last).filter(|next| *next <= limit_ms) {
            last = next;
            count += 1;

            // Stop counting each occurrence, and find the last one by bisection.
            while count >= COUNTED_MAX && last < bound_ms {
                let middle = last + (bound_ms - last).div_ceil(2);
                match self.first_from(last, middle).filter(|found| *found <= limit_ms) {
                    Some(found) => last = found,
                    None => bound_ms = middle - 1,
                }
            }
        }
        (last, count)
    }

    /// Returns the first due time at or after `from_ms`. An interval counts from `anchor_ms`, which
    /// is not after `from_ms`.
    fn first_from(&self, mut anchor_ms: u64, mut from_ms: u64) -> Option<u64> {
        for _ in 0..EXCLUSIONS_MAX {
            let candidate = self.pattern.first_from(&self.zone, anchor_ms, from_ms)?;
            from_ms = self.permitted_from(candidate)?;
            if from_ms == candidate {
                return Some(candidate);
            }

            // Keeping the rhythm also keeps minions from all starting when the period ends.
            if self.keeps_rhythm
                && let Some(later) = self.pattern.first_from(&self.zone, anchor_ms, from_ms)
                && self.permitted_from(later) == Some(later)
            {
                return Some(later);
            }

            // Otherwise the interval runs as soon as it may, because a daily interval could fall
            // into an excluded period for ever.
            anchor_ms = from_ms;
        }
        None
    }

    /// Returns `time_ms` if all periods permit a run then. Otherwise returns a later time before
    /// which they permit none, or `None` if they never will.
    fn permitted_from(&self, time_ms: u64) -> Option<u64> {
        let mut periods = self.periods.iter();
        periods.try_fold(time_ms, |time_ms, period| period.permitted_from(&self.zone, time_ms))
    }
}

impl Pattern {
    fn new(timing: &Timing) -> Result<Self, String> {
        let interval_ms = timing.interval_ms();
        let kinds = [
            ("an interval", interval_ms.is_some()),
            ("when", !timing.when.is_empty()),
            ("cron", timing.cron.is_some()),
            ("once", timing.once.is_some()),
        ];
        let given: Vec<&str> = kinds.iter().filter(|kind| kind.1).map(|kind| kind.0).collect();
        if let [first, second, ..] = given[..] {
            return Err(format!(
                "{first} cannot be combined with {second}; remove one, or write two schedules"
            ));
        }
        if timing.once_fmt.is_some() && timing.once.is_none() {
            return Err("once_fmt has no effect without once; remove it".into());
        }

        if let Some(interval_ms) = interval_ms {
            if interval_ms == 0 {
                return Err("the interval is zero; use at least `seconds: 1`".into());
            }

            // A run must start before the next one is due, so a longer splay extends the interval.
            let splay_ms = timing.splay.map_or(0, |splay| u64::from(splay.end) * 1000);
            return Ok(Self::Interval(interval_ms.max(splay_ms)));
        }
        if let Some(expression) = &timing.cron {
            return parse_cron(expression).map(|cron| Self::Cron(Box::new(cron)));
        }
        if let Some(once) = &timing.once {
            let moment = match &timing.once_fmt {
                Some(format) => Moment::parse_with_format(once, format)?,
                None => Moment::parse("once", once)?,
            };
            if moment.period_days().is_some() {
                return Err(format!(
                    "once {once:?} has no date; write it like 2027-03-01T17:00:00"
                ));
            }
            return Ok(Self::Times(vec![moment]));
        }

        if timing.when.is_empty() {
            return Err("the schedule does not say when it runs; add seconds, minutes, hours, \
                        days, when, cron or once"
                .into());
        }
        let times = timing.when.iter().map(|text| Moment::parse("when", text));
        times.collect::<Result<_, _>>().map(Self::Times)
    }

    /// Returns the pattern's first time at or after `from_ms`.
    fn first_from(&self, zone: &TimeZone, anchor_ms: u64, from_ms: u64) -> Option<u64> {
        match self {
            Self::Interval(interval) => {
                let intervals = (from_ms - anchor_ms).div_ceil(*interval);
                anchor_ms.checked_add(intervals.checked_mul(*interval)?)
            }
            Self::Cron(cron) => {
                // The search works in whole seconds.
                let from = timestamp(from_ms.checked_next_multiple_of(1000)?)?;
                let found = cron.find_next_occurrence(&from.to_zoned_datetime(zone.clone()), true);
                unix_ms(found.ok()?.timestamp()).filter(|found| *found >= from_ms)
            }
            Self::Times(times) => {
                times.iter().filter_map(|time| time.first_from(zone, from_ms)).min()
            }
        }
    }
}

/// Parses a cron expression with five fields. A sixth is refused, because cron implementations
/// disagree on whether the seconds come first or last.
fn parse_cron(expression: &str) -> Result<Cron, String> {
    let parser = CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        .sloppy_ranges(true)
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build();
    parser.parse(expression).map_err(|error| {
        format!(
            "invalid cron expression {:?} ({}); write five fields: minute, hour, day of the \
             month, month and day of the week",
            format!("{expression:.80}"),
            error.to_string().trim_end_matches('.')
        )
    })
}

impl Period {
    /// Returns the periods that `range`, `skip_during_range`, `after` and `until` describe.
    fn all_of(timing: &Timing) -> Result<Vec<Self>, String> {
        let mut periods = Vec::new();
        if let Some(range) = &timing.range {
            periods.push(Self::of_range("range", range, range.invert)?);
        }
        if let Some(range) = &timing.skip_during_range {
            periods.push(Self::of_range("skip_during_range", range, !range.invert)?);
        }

        // `until` excludes the times that `after` would permit.
        for (key, text) in [("after", &timing.after), ("until", &timing.until)] {
            let Some(text) = text else { continue };
            let start = Moment::parse(key, text)?;
            let end = match start {
                Moment::Daily(_) => Some(Moment::MIDNIGHT),
                Moment::Local(_) | Moment::Exact(_) => None,
                Moment::Weekly(..) => {
                    return Err(format!(
                        "{key} {text:?} names a day of the week; use a date, or use `range`"
                    ));
                }
            };

            let is_excluded = key == "until";
            periods.push(if start == Moment::MIDNIGHT {
                Self { start: None, end: None, is_excluded }
            } else {
                Self { start: Some(start), end, is_excluded }
            });
        }
        Ok(periods)
    }

    fn of_range(key: &str, range: &TimeRange, is_excluded: bool) -> Result<Self, String> {
        let start = Moment::parse(key, &range.start)?;
        let end = Moment::parse(key, &range.end)?;
        if start.period_days() != end.period_days() {
            return Err(format!(
                "the start and the end of {key} have different forms; give both a date, both a \
                 day of the week, or both only a time"
            ));
        }

        // A period that repeats may span midnight, so only dates have an order.
        let first = |moment: Moment| moment.first_from(&TimeZone::UTC, 0);
        if start == end || (start.period_days().is_none() && first(end) < first(start)) {
            return Err(format!(
                "{key} from {:?} to {:?} is empty; make the end later than the start",
                range.start, range.end
            ));
        }
        Ok(Self { start: Some(start), end: Some(end), is_excluded })
    }

    /// Returns the first time at or after `time_ms` at which the period permits a run.
    fn permitted_from(&self, zone: &TimeZone, time_ms: u64) -> Option<u64> {
        let next = |moment: Option<Moment>| moment?.first_from(zone, time_ms.saturating_add(1));
        let next_start = next(self.start);
        let next_end = next(self.end);

        // A time is within the period if the period ends before it starts again.
        let is_within = match (next_start, next_end) {
            (Some(start), Some(end)) => end < start,
            (Some(_), None) => false,
            (None, Some(_)) => true,
            (None, None) => self.end.is_none(),
        };
        match (is_within, self.is_excluded) {
            (true, false) | (false, true) => Some(time_ms),
            (false, false) => next_start,
            (true, true) => next_end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Value;
    use serde_json::json;

    fn parse(entry: &Value) -> Result<Timing, TimingError> {
        Timing::parse(entry.as_object().unwrap())
    }

    /// Returns the calendar of `entry` in Central European Time. In 2027, its clocks change on 28
    /// March and on 31 October, at 01:00 UTC.
    fn calendar(entry: &Value) -> Calendar {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        Calendar::new(&parse(entry).unwrap(), zone).unwrap()
    }

    /// Converts a time in UTC such as `01-04T12:00` of the year 2027.
    fn at(time: &str) -> u64 {
        unix_ms(format!("2027-{time}:00Z").parse().unwrap()).unwrap()
    }

    /// Asserts the first due times of a schedule that is defined at `start`. An empty string at the
    /// end of `expected` means that the schedule has ended.
    #[track_caller]
    fn assert_due_times(entry: &Value, start: &str, expected: &[&str]) {
        let calendar = calendar(entry);
        let mut due = calendar.first(at(start));
        for time in expected {
            assert_eq!(due, (!time.is_empty()).then(|| at(time)), "{entry}: expected {time}");
            due = due.and_then(|due| calendar.next_after(due));
        }
    }

    #[test]
    fn only_an_interval_runs_on_start_by_default() {
        let start = "01-04T12:00";
        let interval = json!({ "hours": 1, "minutes": "30" });
        assert_due_times(&interval, start, &[start, "01-04T13:30", "01-04T15:00"]);
        assert_due_times(&json!({ "days": 1, "run_on_start": false }), start, &["01-05T12:00"]);
        assert_due_times(
            &json!({ "cron": "5/15 * * * *" }),
            start,
            &["01-04T12:05", "01-04T12:20"],
        );
        let cron = json!({ "cron": "@daily", "run_on_start": true });
        assert_due_times(&cron, start, &[start, "01-04T23:00"]);
    }

    #[test]
    fn times_are_read_in_the_forms_that_trees_use() {
        // 4 January 2027 is a Monday.
        let start = "01-04T12:00";
        for (when, expected) in [
            ("5:00pm", ["01-04T16:00", "01-05T16:00"]),
            ("12 AM", ["01-04T23:00", "01-05T23:00"]),
            ("12:30:00", ["01-05T11:30", "01-06T11:30"]),
            ("Sunday 5:00am", ["01-10T04:00", "01-17T04:00"]),
            ("sat", ["01-08T23:00", "01-15T23:00"]),
            ("2027-02-01T17:00:00", ["02-01T16:00", ""]),
            ("2/1/2027 5:00pm", ["02-01T16:00", ""]),
            ("2027-02-01T17:00:00-05:00", ["02-01T22:00", ""]),
        ] {
            assert_due_times(&json!({ "when": when }), start, &expected);
        }

        let list = json!({ "when": ["Tuesday 5:00am", "1:00am"] });
        assert_due_times(&list, start, &["01-05T00:00", "01-05T04:00", "01-06T00:00"]);
        let once = json!({ "once": "01.02.2027 17:00", "once_fmt": "%d.%m.%Y %H:%M" });
        assert_due_times(&once, start, &["02-01T16:00", ""]);
        assert_due_times(&json!({ "once": "2020-01-01T00:00:00" }), start, &[""]);
        assert_due_times(&json!({ "when": "17:00", "timezone": "UTC" }), start, &["01-04T17:00"]);
    }

    #[test]
    fn a_time_of_day_runs_once_on_the_days_of_clock_changes() {
        for entry in [json!({ "cron": "30 2 * * *" }), json!({ "when": "2:30am" })] {
            assert_due_times(&entry, "03-27T12:00", &["03-28T01:00", "03-29T00:30"]);
            assert_due_times(&entry, "10-30T12:00", &["10-31T00:30", "11-01T01:30"]);
        }

        // An hourly schedule follows the elapsed time instead.
        let hourly = json!({ "cron": "30 * * * *" });
        assert_due_times(&hourly, "10-31T00:00", &["10-31T00:30", "10-31T01:30", "10-31T02:30"]);
    }

    #[test]
    fn ranges_and_dates_restrict_the_occurrences() {
        let start = "01-04T12:00";
        let night = json!({ "start": "10pm", "end": "2am" });
        let in_range = json!({ "hours": 3, "range": night });
        assert_due_times(&in_range, start, &["01-04T21:00", "01-05T00:00", "01-05T21:00"]);

        let skipping = json!({ "cron": "0 * * * *", "skip_during_range": night });
        let inverted = json!({
            "cron": "0 * * * *", "range": { "start": "10pm", "end": "2am", "invert": true },
        });
        for entry in [skipping, inverted] {
            assert_due_times(&entry, "01-04T19:30", &["01-04T20:00", "01-05T01:00"]);
        }

        let dates = json!({ "days": 1, "after": "2027-02-01 9:00", "until": "2027-02-03 9:00" });
        assert_due_times(&dates, start, &["02-01T12:00", "02-02T12:00", ""]);
        let daily = json!({ "cron": "0 * * * *", "after": "8:00", "until": "10:00" });
        assert_due_times(&daily, start, &["01-05T07:00", "01-05T08:00", "01-06T07:00"]);
    }

    /// The expected times were recorded from Salt 3008's scheduler, with a simulated clock.
    #[test]
    fn the_due_times_are_those_of_salt() {
        let range = |start, end| json!({ "start": start, "end": end });
        for (mut entry, expected) in [
            (
                json!({ "hours": 3, "range": range("4pm", "11pm") }),
                ["01-04T16:00", "01-04T19:00", "01-04T22:00"],
            ),
            (
                json!({ "hours": 3, "skip_during_range": range("2pm", "4pm") }),
                ["01-04T18:00", "01-04T21:00", "01-05T00:00"],
            ),
            (
                json!({ "days": 1, "after": "2027-01-05 9:00" }),
                ["01-05T12:00", "01-06T12:00", "01-07T12:00"],
            ),
            (
                json!({ "cron": "0 * * * *", "until": "15:00" }),
                ["01-04T13:00", "01-04T14:00", "01-05T00:00"],
            ),
            (json!({ "cron": "0 0 5 * 3" }), ["01-05T00:00", "01-06T00:00", "01-13T00:00"]),
        ] {
            entry["timezone"] = "UTC".into();
            entry["run_on_start"] = false.into();
            assert_due_times(&entry, "01-04T12:00", &expected);
        }
    }

    #[test]
    fn an_interval_that_always_ends_in_a_skipped_range_moves_out_of_it() {
        let entry = json!({ "days": 1, "skip_during_range": { "start": "8am", "end": "5pm" } });
        assert_due_times(&entry, "01-04T12:00", &["01-04T16:00", "01-05T16:00"]);
    }

    #[test]
    fn each_policy_decides_about_missed_occurrences() {
        // The schedule was due at 10:00, and nothing has run until 13:20.
        let due = |mut entry: Value, missed: &str| {
            entry["missed"] = missed.into();
            calendar(&entry).due(at("01-04T10:00"), at("01-04T13:20"))
        };
        let expect = |run: Option<&str>, missed, next| Due {
            run: run.map(at),
            missed,
            next: Some(at(next)),
        };

        for entry in [json!({ "minutes": 30 }), json!({ "cron": "*/30 * * * *" })] {
            assert_eq!(due(entry.clone(), "once"), expect(Some("01-04T13:00"), 6, "01-04T13:30"));
            assert_eq!(due(entry.clone(), "all"), expect(Some("01-04T12:30"), 5, "01-04T13:00"));
            assert_eq!(due(entry, "skip"), expect(None, 7, "01-04T13:30"));
        }

        // Only an interval catches up without a limit.
        let late = expect(Some("01-04T10:00"), 0, "01-05T10:00");
        assert_eq!(due(json!({ "days": 1 }), "once"), late);
        assert_eq!(due(json!({ "when": "11:00", "catch_up": "4h" }), "once"), late);
        for missed in ["once", "all"] {
            assert_eq!(due(json!({ "when": "11:00" }), missed), expect(None, 1, "01-05T10:00"));
        }
    }

    #[test]
    fn a_jump_of_decades_still_finds_the_latest_occurrence() {
        let first = at("01-04T10:00");
        let last = first + 50 * 365 * 86_400_000;
        let endless = json!({ "minutes": 1, "after": "2020-01-01" });
        for entry in [json!({ "cron": "* * * * *" }), endless] {
            let due = calendar(&entry).due(first, last + 30_000);
            assert_eq!((due.run, due.next), (Some(last), Some(last + 60_000)), "{entry}");
            assert!((COUNTED_MAX - 1..COUNTED_MAX + 10).contains(&due.missed));
        }
    }

    #[test]
    fn splay_is_repeatable_and_spreads_minions_over_its_bounds() {
        let calendar = calendar(&json!({ "seconds": 5, "splay": { "start": 10, "end": 20 } }));
        let splay_of = |number: u32| {
            let minion = MinionId::new(format!("web-{number}").as_str()).unwrap();
            calendar.splay_ms("highstate", Some(&minion), 0)
        };

        let seconds: std::collections::BTreeSet<u64> =
            (0..500).map(|number| splay_of(number).min(19_999) / 1000).collect();
        assert!(seconds.into_iter().eq(10..20));
        assert_eq!(splay_of(1), splay_of(1));
        assert_eq!(calendar.next_after(0), Some(20_000), "the splay extends a shorter interval");
    }

    #[test]
    fn a_timing_is_written_as_it_was_read() {
        let range = json!({ "start": "8:00", "end": "9:00" });
        for (entry, words) in [
            (json!({ "minutes": 5, "splay": 30 }), "every 5 minutes"),
            (json!({ "hours": 1, "missed": "all", "catch_up": "2h" }), "every hour"),
            (json!({ "when": "5pm", "timezone": "UTC" }), "at 5pm (UTC)"),
            (
                json!({ "cron": "0 * * * *", "skip_during_range": range }),
                "cron 0 * * * *, except from 8:00 to 9:00",
            ),
        ] {
            let timing = parse(&entry).unwrap();
            assert_eq!(Value::Object(timing.write()), entry);
            assert_eq!(timing.to_string(), words);
        }
    }

    #[test]
    fn mistakes_are_refused_with_the_reason() {
        let range = |start, end| json!({ "hours": 1, "range": { "start": start, "end": end } });
        for (entry, expected) in [
            (json!({}), "does not say when it runs"),
            (json!({ "seconds": 0 }), "the interval is zero"),
            (json!({ "seconds": -1 }), "seconds has the invalid value -1"),
            (json!({ "seconds": 5, "cron": "* * * * *" }), "cannot be combined with cron"),
            (json!({ "cron": "61 * * * *" }), "invalid cron expression"),
            (json!({ "cron": "0 * * * * *" }), "write five fields"),
            (json!({ "cron": "0 0 30 2 *" }), "the schedule never occurs"),
            (json!({ "when": "2am", "after": "8am" }), "the schedule never occurs"),
            (json!({ "when": "teatime" }), "when has the invalid time \"teatime\""),
            (json!({ "when": "13pm" }), "has the invalid time"),
            (json!({ "when": 1020 }), "a time in quotes"),
            (json!({ "when": vec!["5pm"; 101] }), "when has more than 100 times"),
            (json!({ "once": "5pm" }), "has no date; write it like"),
            (json!({ "once": "5pm", "once_fmt": "%Y" }), "does not match once_fmt"),
            (json!({ "days": 1, "once_fmt": "%Y" }), "once_fmt has no effect without once"),
            (json!({ "days": 1, "timezone": "Mars/Base" }), "unknown time zone \"Mars/Base\""),
            (json!({ "days": 1, "splay": { "start": 2, "end": 1 } }), "before its start at 2"),
            (json!({ "days": 1, "missed": "twice" }), "use once, all or skip"),
            (json!({ "days": 1, "missed": "skip", "catch_up": 5 }), "catch_up has no effect"),
            (json!({ "days": 1, "catch_up": 0 }), "catch_up is less than a second"),
            (json!({ "days": 1, "catch_up": "soon" }), "catch_up: invalid duration"),
            (json!({ "days": 1, "after": "Monday" }), "names a day of the week"),
            (range("Monday 8:00", "9:00"), "have different forms"),
            (range("2027-02-01", "2027-01-01"), "make the end later than the start"),
        ] {
            let message = parse(&entry).expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
