//! The workload of the plans `schedules` and `outage` (promise P14).
//!
//! ```text
//!   schedules of the cluster ──▶ jobs on minions ──┐
//!   a schedule on each minion ──▶ reported runs ───┼─▶ stored events ──▶ returner ──▶ Database
//!   a beacon on each minion ───────────────────────┘
//! ```
//!
//! The minions record each start and each beacon event in the history, which survives crashes.
//! [`saltern_history::occurrences`] compares the starts with the timetables. [`crate::check`]
//! compares the results, beacon events and rows that were sent with those that arrived.

pub mod database;
pub mod definitions;
pub mod reads;

use crate::history::{History, Op, Stream, simulated_now};
use crate::plan::shape::Season;
use futures::future::BoxFuture;
use saltern_history::occurrences::{Fact, Occurrence};
use saltern_wire::MinionId;
use saltern_wire::cast;
use saltern_wire::job::{Outcome, ScheduledRun};
use std::time::Duration;

/// The name of the beacon whose events the minions send.
pub const BEACON: &str = "sim";

/// The correct wall-clock time of a run, which jumps whenever all masters' clocks jump.
#[derive(Debug, Clone)]
pub struct CorrectClock {
    start_unix_ms: u64,
    /// The simulated time of each jump, with the sum of all jumps up to it in milliseconds.
    jumps: Vec<(Duration, i64)>,
}

impl CorrectClock {
    /// Creates the clock of a run in `season`.
    pub fn new(season: Season) -> Self {
        Self { start_unix_ms: season.start_unix_ms(), jumps: Vec::new() }
    }

    /// Makes the clock jump by `ms` milliseconds at the simulated time `now`.
    pub fn step(&mut self, now: Duration, ms: i64) {
        let ahead_ms = self.jumps.last().map_or(0, |(_, ahead_ms)| *ahead_ms);
        self.jumps.push((now, ahead_ms + ms));
    }

    /// Returns the clock's reading at the simulated time `at`, in Unix milliseconds.
    pub fn read(&self, at: Duration) -> u64 {
        self.shifted(at, self.offsets_until(at).last().unwrap_or(0))
    }

    /// Returns the reading that the clock would have at `at` if it had stayed as far ahead as it
    /// ever was. A job that was opened just before a step back may start after that step.
    pub fn read_ignoring_steps_back(&self, at: Duration) -> u64 {
        self.shifted(at, self.offsets_until(at).fold(0, i64::max))
    }

    fn offsets_until(&self, at: Duration) -> impl Iterator<Item = i64> {
        self.jumps.iter().filter(move |(time, _)| *time <= at).map(|(_, ahead_ms)| *ahead_ms)
    }

    fn shifted(&self, at: Duration, ahead_ms: i64) -> u64 {
        (self.start_unix_ms + cast::millis(at)).saturating_add_signed(ahead_ms)
    }
}

/// Records that `minion` starts the run `scheduled` of its own schedule now. Returns a future that
/// awaits `run`, and then records that the minion has a result to deliver.
pub fn record_run(
    history: &History,
    season: Season,
    minion: &MinionId,
    scheduled: &ScheduledRun,
    run: BoxFuture<'static, Outcome>,
) -> BoxFuture<'static, Outcome> {
    let minion = minion.to_string();
    let occurrence = Occurrence::new(&scheduled.name, &minion, scheduled.due_ms);
    let item = occurrence.to_string();

    // The minions' clocks do not jump.
    let now = simulated_now();
    let clock_ms = season.start_unix_ms() + cast::millis(now);
    history.note(&minion, Op::Schedule { fact: Fact::Started { occurrence, clock_ms } }, 0, now);
    history.note(&minion, Op::Store { stream: Stream::Runs, item: item.clone() }, 0, now);

    let history = history.clone();
    Box::pin(async move {
        let outcome = run.await;
        history.note(minion, Op::Store { stream: Stream::Results, item }, 0, simulated_now());
        outcome
    })
}
