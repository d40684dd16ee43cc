//! The simulation's schedules, each with the due times and the skips that the checker expects.

use crate::plan::shape::{ClusterShape, Season};
use saltern_history::occurrences::{DueTimes, Skipping, Timetable};
use saltern_wire::{LogicalTime, Map, Value};
use serde_json::json;
use std::ops::RangeInclusive;

/// The name of the returner that writes every event to the simulated database.
pub const RETURNER: &str = "pgjsonb";

/// A value of `maxrunning` that no schedule reaches.
const UNLIMITED: u32 = 1_000;

/// The number of minutes from the start of a run until midnight UTC, if daylight saving time
/// changes in that night.
const MINUTES_TO_MIDNIGHT: u64 = 10;

/// A schedule, with the behaviour that the checker expects of it.
#[derive(Debug, Clone)]
pub struct Schedule {
    /// The name of the schedule.
    pub name: &'static str,
    /// The schedule's keys, as a configuration file has them.
    entry: Map,
    due: DueTimes,
    skipping: Skipping,
}

impl Schedule {
    /// Creates a schedule that runs `test.sleep` briefly. `keys` add to its keys or replace them.
    fn new(name: &'static str, keys: &Value, due: DueTimes, skipping: Skipping) -> Self {
        let defaults = json!({"function": "test.sleep", "args": [0.1], "maxrunning": UNLIMITED});
        let entry = [&defaults, keys].into_iter().filter_map(Value::as_object).flatten();
        let entry = entry.map(|(key, value)| (key.clone(), value.clone())).collect();
        Self { name, entry, due, skipping }
    }

    /// Creates a schedule with an interval of `seconds`.
    fn every(name: &'static str, seconds: u64, keys: &Value, skipping: Skipping) -> Self {
        let mut schedule = Self::new(name, keys, DueTimes::Every(seconds * 1_000), skipping);
        schedule.entry.insert("seconds".into(), seconds.into());
        schedule
    }

    /// Returns the runs that `minion` must make while the schedule is active.
    pub fn timetable(&self, minion: String, active_ms: RangeInclusive<u64>) -> Timetable {
        let schedule = self.name.into();
        Timetable { schedule, minion, due: self.due.clone(), active_ms, skipping: self.skipping }
    }
}

/// Returns the schedules of the cluster. Each of them targets all minions.
pub fn of_cluster(shape: &ClusterShape) -> Vec<Schedule> {
    if shape.has_outage() {
        return Vec::new();
    }

    // A short interval would have thousands of runs to catch up on after a jump of half an hour.
    let season = shape.season();
    let all_seconds = if season == Season::Ordinary { 2 } else { 300 };
    let catches_up = json!({"missed": "all", "catch_up": "24h"});
    let mut schedules = vec![
        Schedule::every("all", all_seconds, &catches_up, Skipping::Never),
        Schedule::every("once", 1, &json!({"missed": "once"}), Skipping::AllButLast),
        Schedule::every("skip", 3, &json!({"missed": "skip"}), Skipping::Allowed),
        Schedule::every("slow", 2, &json!({"args": [3], "maxrunning": 1}), Skipping::Allowed),
    ];
    schedules.extend(of_night(season));
    schedules
}

/// Returns the daily schedules that are due while daylight saving time changes in Berlin, or none
/// on an ordinary day.
fn of_night(season: Season) -> Vec<Schedule> {
    // The due times of 02:00, 02:30 and 03:00 in Berlin, in minutes after midnight UTC.
    let [two, half_past_two, three] = match season {
        Season::Ordinary => return Vec::new(),
        // At 01:00 UTC the clocks go from 02:00 to 03:00. A missing time runs at the gap's end.
        Season::Spring => [60, 60, 60],
        // At 01:00 UTC the clocks go from 03:00 back to 02:00. A repeated time runs the first time.
        Season::Autumn => [0, 30, 120],
    };

    let at = |minutes: u64| {
        DueTimes::At([season.start_unix_ms() + (MINUTES_TO_MIDNIGHT + minutes) * 60_000].into())
    };
    let in_berlin = |name, key: &str, time: &str, minutes| {
        let keys =
            json!({key: time, "timezone": "Europe/Berlin", "missed": "all", "catch_up": "24h"});
        Schedule::new(name, &keys, at(minutes), Skipping::Never)
    };

    // The clocks jump from about 00:00 to about 00:30 UTC.
    let jumped_over = json!({"cron": "15 0 * * *", "missed": "skip"});
    vec![
        in_berlin("two", "when", "2:00am", two),
        in_berlin("half-past-two", "cron", "30 2 * * *", half_past_two),
        in_berlin("three", "cron", "0 3 * * *", three),
        Schedule::new("jumped-over", &jumped_over, at(15), Skipping::Required),
    ]
}

/// Returns the schedule that each minion keeps itself. It ends at `until_ms`, in Unix milliseconds.
pub fn of_minion(shape: &ClusterShape, until_ms: u64) -> Schedule {
    let stamp = LogicalTime::from_unix_micros(until_ms * 1_000).salt_stamp();
    let until = stamp.split('.').next().unwrap_or_default();
    let keys = json!({"missed": "all", "until": until, "timezone": "UTC"});
    Schedule::every("own", if shape.has_outage() { 30 } else { 2 }, &keys, Skipping::Never)
}

/// Returns the key `schedule` of a minion's configuration, with the schedule of [`of_minion`].
pub fn minion_config(shape: &ClusterShape, until_ms: u64) -> Map {
    let Schedule { name, entry, .. } = of_minion(shape, until_ms);
    Map::from_iter([(name.to_owned(), Value::Object(entry))])
}

/// Returns the definitions to push: the schedules of the cluster, and the returner.
pub fn cluster_config(shape: &ClusterShape) -> Value {
    let mut schedules = Map::new();
    for Schedule { name, mut entry, .. } in of_cluster(shape) {
        entry.insert("tgt".into(), "*".into());
        schedules.insert(name.into(), Value::Object(entry));
    }
    json!({"schedule": schedules, "event_return": RETURNER})
}
