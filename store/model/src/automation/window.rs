//! Maintenance windows: the times at which rules, schedules and rollouts may begin work (ADR 85).
//!
//! ```yaml
//! windows:
//!   night: {cron: '0 2 * * 1-5', hours: 3, timezone: Europe/Berlin}
//! ```
//!
//! Each start opens the window for its length. Openings that overlap or touch count as one. The
//! leader computes them with a [`WindowCalendar`], and stores the result as a [`WindowState`].

use super::workflow::WorkflowChange;
use super::{AutomationId, Step};
use saltern_wire::schedule::{Calendar, TimeZone, Timing, TimingError};
use saltern_wire::{LogicalTime, Map, Value, duration};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The keys that say when a window opens.
const START_KEYS: [&str; 3] = ["cron", "when", "timezone"];

/// The keys whose sum is the length of a window, each with its unit in milliseconds.
const LENGTH_KEYS: [(&str, u64); 4] =
    [("days", 86_400_000), ("hours", 3_600_000), ("minutes", 60_000), ("seconds", 1000)];

/// The longest length of a window, in milliseconds: a year and a day.
const LENGTH_MS_MAX: u64 = 366 * 86_400_000;

/// The maximum number of starts that one search examines. It bounds the work for a window that
/// never closes. With a start in every minute, the search still looks 16 hours ahead.
const STARTS_MAX: usize = 1000;

/// The definition of a maintenance window.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Window {
    /// The times at which the window opens. Only `cron` or `when`, and `timezone`, are set.
    pub starts: Timing,
    /// The time for which each start opens the window, in milliseconds. It is elapsed time, so a
    /// change to or from daylight saving time does not alter it.
    pub length_ms: u64,
}

/// The state of a window, as the leader last computed it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowState {
    /// The cluster time until which the window is open, or `None` if it is closed. The state
    /// machine reads only this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<LogicalTime>,
    /// The wall-clock time at which the window closes. `None` if it is closed, or if no end is in
    /// sight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closes: Option<LogicalTime>,
    /// The wall-clock time at which the window next changes from closed to open, if it ever does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_opening: Option<LogicalTime>,
}

/// A maintenance window and its state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WindowView {
    /// The name of the window.
    pub name: AutomationId,
    /// The times of the window, such as `cron 0 2 * * 1-5 (Europe/Berlin) for 3h`.
    pub times: String,
    /// Whether work may begin in the window now.
    pub open: bool,
    /// Whether the window is paused. A paused window stays closed.
    pub paused: bool,
    /// Whether the leader has yet to compute the times below. The window is closed until then.
    pub pending: bool,
    /// The time at which the window closes. Null if it is closed, or if no end is in sight.
    pub closes: Option<LogicalTime>,
    /// The time at which the window opens next. Null if no further opening is known.
    pub next_opening: Option<LogicalTime>,
    /// The rules, schedules and rollouts that use the window, sorted. It is empty for a caller who
    /// may not read all minions.
    pub used_by: Vec<AutomationId>,
}

/// Computes the openings of one window.
#[derive(Debug, Clone)]
pub struct WindowCalendar {
    starts: Calendar,
    length_ms: u64,
}

impl Window {
    /// Parses one entry of `windows`.
    pub(super) fn parse(entry: &Map) -> Result<Self, String> {
        let is_known = |key: &str| {
            START_KEYS.contains(&key) || LENGTH_KEYS.iter().any(|(known, _)| *known == key)
        };
        if let Some(key) = entry.keys().find(|key| !is_known(key)) {
            return Err(format!(
                "a window has no key {key:?}; use cron or when, timezone, and days, hours, \
                 minutes or seconds"
            ));
        }

        let mut start_keys = entry.clone();
        start_keys.retain(|key, value| START_KEYS.contains(&key.as_str()) && !value.is_null());
        if start_keys.contains_key("cron") == start_keys.contains_key("when") {
            return Err("a window needs either cron or when to say when it opens; give it \
                        exactly one of them"
                .into());
        }
        let starts = Timing::parse(&start_keys).map_err(|error| error.to_string())?;

        let mut length_ms: u64 = 0;
        for (key, unit_ms) in LENGTH_KEYS {
            let Some(value) = entry.get(key) else { continue };
            let count = value.as_u64().or_else(|| value.as_str()?.parse().ok());
            let count = count.ok_or_else(|| {
                format!("{key} has the invalid value {:.80}; use a whole number", value.to_string())
            })?;
            length_ms = length_ms.saturating_add(count.saturating_mul(unit_ms));
        }
        if !(1..=LENGTH_MS_MAX).contains(&length_ms) {
            return Err("a window must stay open for between 1 second and 366 days; set days, \
                        hours, minutes or seconds"
                .into());
        }
        Ok(Self { starts, length_ms })
    }

    /// Returns the entry from which [`Self::parse`] reads this window.
    pub(super) fn write(&self) -> Map {
        let mut entry = self.starts.write();
        let mut rest_ms = self.length_ms;
        for (key, unit_ms) in LENGTH_KEYS {
            if rest_ms >= unit_ms {
                entry.insert(key.into(), (rest_ms / unit_ms).into());
            }
            rest_ms %= unit_ms;
        }
        entry
    }

    /// Returns the calendar of the window. This reads the host's time zone database, so the state
    /// machine must not call it.
    ///
    /// Fails with the reason and a remedy if this host does not know the window's time zone.
    pub fn calendar(&self) -> Result<WindowCalendar, TimingError> {
        let starts = Calendar::new(&self.starts, TimeZone::UTC)?;
        Ok(WindowCalendar { starts, length_ms: self.length_ms })
    }
}

impl fmt::Display for Window {
    /// Writes the window as in `cron 0 2 * * 1-5 (Europe/Berlin) for 3h`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} for {}", self.starts, duration::write_millis(self.length_ms))
    }
}

impl WindowCalendar {
    /// Returns the state of the window when the wall clocks show `wall_ms`, in Unix milliseconds,
    /// and the cluster time is `now`. An opening includes its start, but not its end.
    pub fn state_at(&self, wall_ms: u64, now: LogicalTime) -> WindowState {
        let first = self.starts.next_after(wall_ms.saturating_sub(self.length_ms));
        let Some(mut start_ms) = first.filter(|start_ms| *start_ms <= wall_ms) else {
            return WindowState { next_opening: first.map(wall_time), ..WindowState::default() };
        };

        // Follow the starts that come before the window would close.
        let mut state = WindowState::default();
        for _ in 0..STARTS_MAX {
            let end_ms = start_ms + self.length_ms;
            match self.starts.next_after(start_ms) {
                Some(next_ms) if next_ms <= end_ms => start_ms = next_ms,
                next_ms => {
                    state.closes = Some(wall_time(end_ms));
                    state.next_opening = next_ms.map(wall_time);
                    break;
                }
            }
        }

        let remaining = Duration::from_millis(start_ms + self.length_ms - wall_ms);
        WindowState { deadline: Some(now.plus(remaining)), ..state }
    }

    /// Returns the longest time for which the window stays closed before one of its next 1,000
    /// starts. The first such time counts from `wall_ms`, in Unix milliseconds.
    pub fn longest_closure(&self, wall_ms: u64) -> Duration {
        let mut longest_ms = 0;
        let mut last_start_ms = wall_ms.saturating_sub(self.length_ms);
        for _ in 0..STARTS_MAX {
            let Some(start_ms) = self.starts.next_after(last_start_ms) else { break };
            longest_ms = longest_ms.max(start_ms.saturating_sub(last_start_ms + self.length_ms));
            last_start_ms = start_ms;
        }
        Duration::from_millis(longest_ms)
    }
}

impl WindowState {
    /// Returns the state that a window's `step` stores, or `None` if it stores none.
    pub fn of_step(step: &Step) -> Option<Self> {
        if let WorkflowChange::Window(state) = step.workflow.as_deref()? {
            Some(*state)
        } else {
            None
        }
    }

    /// Makes a window's `step` store this state.
    pub fn store_in(self, step: &mut Step) {
        step.workflow = Some(Box::new(WorkflowChange::Window(self)));
    }

    /// Returns whether the window is open at the cluster time `now`.
    pub fn is_open_at(self, now: LogicalTime) -> bool {
        self.deadline.is_some_and(|deadline| now < deadline)
    }

    /// Returns the time for which this state remains true, or `None` if it does so for ever. The
    /// arguments are those of [`WindowCalendar::state_at`]. Zero means that it is out of date.
    pub fn remaining(self, wall_ms: u64, now: LogicalTime) -> Option<Duration> {
        let change = if self.deadline.is_some() { self.closes } else { self.next_opening };
        let by_wall_clock = change.map(|change| change.since(wall_time(wall_ms)));
        let by_cluster_time = self.deadline.map(|deadline| deadline.since(now));
        by_wall_clock.into_iter().chain(by_cluster_time).min()
    }
}

impl WindowView {
    /// Describes the state in a word: `open`, `closed`, `paused` or `pending`.
    pub fn state_word(&self) -> &'static str {
        match (self.open, self.paused, self.pending) {
            (true, _, _) => "open",
            (false, true, _) => "paused",
            (false, false, true) => "pending",
            (false, false, false) => "closed",
        }
    }

    /// Returns the time at which the window next opens or closes, if that is known.
    pub fn next_change(&self) -> Option<LogicalTime> {
        let time = if self.open { self.closes } else { self.next_opening };
        time.filter(|_| !self.paused)
    }

    /// Describes the state with its end, such as `closed until 2027-03-01T01:00:00Z`.
    pub fn state_text(&self) -> String {
        let word = self.state_word();
        match self.next_change() {
            Some(end) => format!("{word} until {}", end.to_the_second()),
            None => word.to_owned(),
        }
    }

    /// Names the closed window as something to wait for, such as
    /// `window night, which opens at 2027-03-01T01:00:00Z`.
    pub fn waiting_text(&self) -> String {
        let name = &self.name;
        match self.next_opening {
            _ if self.paused => format!("window {name}, which is paused"),
            _ if self.pending => format!("window {name}"),
            Some(time) => format!("window {name}, which opens at {}", time.to_the_second()),
            None => format!("window {name}, which does not open again"),
        }
    }
}

/// Reads the value of the key `window` of a rule or a schedule. A null is refused, because it would
/// silently allow work at any time.
pub(super) fn parse_name(value: &Value) -> Result<AutomationId, String> {
    let name = value
        .as_str()
        .ok_or("`window` needs the name of a window; give it one, or remove the key")?;
    Ok(AutomationId(name.to_owned()))
}

fn wall_time(unix_ms: u64) -> LogicalTime {
    LogicalTime::from_unix_micros(unix_ms.saturating_mul(1000))
}

#[cfg(test)]
mod tests {
    use super::super::{parse, to_config};
    use super::*;
    use serde_json::json;

    fn calendar(entry: &Value) -> WindowCalendar {
        let window = Window::parse(entry.as_object().expect("a map")).expect("a window");
        window.calendar().expect("a known zone")
    }

    fn millis(time: &str) -> u64 {
        let time: jiff::Timestamp = time.parse().expect("a time");
        time.as_millisecond().unsigned_abs()
    }

    /// Returns the state of the window `entry` at `time`, in words.
    fn describe(entry: &Value, time: &str) -> String {
        let state = calendar(entry).state_at(millis(time), LogicalTime::ZERO);
        let text =
            |time: Option<LogicalTime>| time.map_or("-".to_owned(), LogicalTime::to_the_second);
        if state.is_open_at(LogicalTime::ZERO) {
            format!("open until {}", text(state.closes))
        } else {
            format!("closed until {}", text(state.next_opening))
        }
    }

    #[test]
    fn an_opening_includes_its_start_but_not_its_end() {
        let night = json!({ "cron": "0 2 * * 1-5", "hours": 3 });

        for (time, expected) in [
            ("2027-03-05T01:59:59.999Z", "closed until 2027-03-05T02:00:00Z"),
            ("2027-03-05T02:00:00Z", "open until 2027-03-05T05:00:00Z"),
            ("2027-03-05T04:59:59.999Z", "open until 2027-03-05T05:00:00Z"),
            ("2027-03-05T05:00:00Z", "closed until 2027-03-08T02:00:00Z"),
        ] {
            assert_eq!(describe(&night, time), expected);
        }

        let closure = calendar(&night).longest_closure(millis("2027-03-02T03:00:00Z"));
        assert_eq!(closure, Duration::from_secs(69 * 3600), "from Friday to Monday");
    }

    #[test]
    fn openings_that_overlap_or_touch_are_one() {
        let joined = json!({ "when": ["1:00", "2:00", "4:00", "9:00"], "hours": 2 });
        let always = json!({ "cron": "0 * * * *", "hours": 1 });
        let once = json!({ "when": "2027-03-01T02:00:00", "hours": 1 });

        assert_eq!(describe(&joined, "2027-03-01T01:30:00Z"), "open until 2027-03-01T06:00:00Z");
        assert_eq!(describe(&always, "2027-03-01T01:30:00Z"), "open until -");
        assert_eq!(describe(&once, "2027-03-01T03:00:00Z"), "closed until -");
    }

    #[test]
    fn daylight_saving_time_moves_a_window_and_keeps_its_length() {
        let night = json!({ "cron": "30 2 * * *", "hours": 1, "timezone": "Europe/Berlin" });

        // In spring, 2:30 does not exist. In autumn, it occurs twice.
        for (time, expected) in [
            ("2027-03-28T00:00:00Z", "closed until 2027-03-28T01:00:00Z"),
            ("2027-03-28T01:30:00Z", "open until 2027-03-28T02:00:00Z"),
            ("2027-10-31T00:45:00Z", "open until 2027-10-31T01:30:00Z"),
            ("2027-10-31T01:45:00Z", "closed until 2027-11-01T01:30:00Z"),
            ("2027-10-31T02:15:00Z", "closed until 2027-11-01T01:30:00Z"),
        ] {
            assert_eq!(describe(&night, time), expected);
        }
    }

    #[test]
    fn windows_and_their_users_survive_an_export() {
        let config = json!({
            "reactor": [{ "a": { "files": ["a.sls"], "window": "night" } }],
            "reactor_phases": { "b": { "phases": { "p": [] }, "window": "night" } },
            "schedule": { "c": { "function": "manage.up", "hours": 1, "window": "night" } },
            "windows": { "night": { "cron": "0 2 * * *", "hours": 3, "minutes": 30 } },
        });

        assert_eq!(to_config(&parse(&config).expect("valid")), config);
    }

    #[test]
    fn mistakes_in_a_window_are_refused_by_name() {
        let window = |entry: Value| json!({ "windows": { "night": entry } });
        let rule = |name: Value| json!({ "reactor": [{ "a": { "files": "a", "window": name } }] });
        let schedule = json!({ "function": "manage.up", "hours": 1, "window": "day" });

        for (config, expected) in [
            (window(json!({ "cron": "0 2 * * *", "splay": 1 })), "a window has no key \"splay\""),
            (window(json!({ "hours": 1 })), "a window needs either cron or when to say when it"),
            (window(json!({ "cron": "0 2 * *", "hours": 1 })), "invalid cron expression"),
            (window(json!({ "when": "2:00", "hours": 1.5 })), "hours has the invalid value 1.5"),
            (window(json!({ "when": "2:00" })), "must stay open for between 1 second and 366 days"),
            (window(json!({ "when": "2:00", "days": 1, "timezone": "Mars" })), "unknown time zone"),
            (rule(json!("day")), "which is not defined; add it under the key windows"),
            (rule(Value::Null), "`window` needs the name of a window; give it one, or remove"),
            (json!({ "schedule": { "a": schedule } }), "it names the window \"day\", which is not"),
        ] {
            let message = parse(&config).expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
