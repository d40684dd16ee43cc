//! The data behind the timeline in the reports of drills (rehearsals of failures) and of the
//! fault-injection harness. This module does no I/O.

pub mod draw;

use saltern_fleet::measure::Spread;

/// The maximum number of time steps in a timeline. More could not be told apart on a page.
const POINTS_MAX: u64 = 240;

/// The length of the shortest time step, in milliseconds. Longer steps are multiples of it.
const STEP_MS_MIN: u64 = 250;

/// The statistics of one time step of a timeline.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StepStats {
    /// The number of operations that succeeded.
    pub done: u64,
    /// The number of operations that were refused.
    pub refused: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    /// The latencies of the successful operations in milliseconds, or `None` if there were none.
    pub took_ms: Option<Spread>,
    /// The replication lag of the slowest master in log entries, as reported by masters with a
    /// quorum.
    pub lag: Option<u64>,
}

/// A labelled interval on a timeline, such as a phase, a fault or a leader's term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Band {
    /// The start time, in milliseconds since the start of the run.
    pub from_ms: u64,
    /// The end time, in milliseconds since the start of the run.
    pub to_ms: u64,
    /// The short label that is drawn inside the band.
    pub name: String,
    /// The full description that is shown as a tooltip.
    pub title: String,
}

/// The timeline of a test run with injected faults, ready to be drawn.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Series {
    /// The duration of the run, in milliseconds.
    pub length_ms: u64,
    /// The length of one time step, in milliseconds.
    pub step_ms: u64,
    /// The statistics of each time step.
    pub moments: Vec<StepStats>,
    /// The phases of the run.
    pub phases: Vec<Band>,
    /// The faults that were injected.
    pub faults: Vec<Band>,
    /// The Raft leaders, with their terms.
    pub leaders: Vec<Band>,
    /// The number of minions that have a master, as pairs of a time in milliseconds and the count
    /// from that time on.
    pub minions: Vec<(u64, u64)>,
}

/// The outcome of one client operation, as counted in a timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlottedOutcome {
    /// The operation succeeded. Holds its latency in milliseconds.
    Done(u64),
    /// The operation was refused.
    Refused,
    /// The client got no response, so the operation may or may not have taken effect.
    Unknown,
}

impl Series {
    /// Creates a timeline of `length_ms` milliseconds and counts `operations` into its time steps.
    /// Each operation is its time in milliseconds and its outcome.
    ///
    /// The caller adds the phases, faults, leaders and minion counts.
    pub fn new(length_ms: u64, operations: impl Iterator<Item = (u64, PlottedOutcome)>) -> Self {
        let step_ms = length_ms.div_ceil(POINTS_MAX).div_ceil(STEP_MS_MIN).max(1) * STEP_MS_MIN;
        let moments = vec![StepStats::default(); (length_ms / step_ms + 1) as usize];
        let mut took = vec![Vec::new(); moments.len()];
        let mut series = Self { length_ms, step_ms, moments, ..Self::default() };
        for (at_ms, outcome) in operations {
            let step = series.step_at(at_ms);
            match outcome {
                PlottedOutcome::Done(ms) => took[step].push(ms),
                PlottedOutcome::Refused => series.moments[step].refused += 1,
                PlottedOutcome::Unknown => series.moments[step].unknown += 1,
            }
        }

        for (moment, took) in series.moments.iter_mut().zip(took) {
            moment.done = took.len() as u64;
            moment.took_ms = Spread::of(&took);
        }

        series
    }

    /// Returns the index in [`Series::moments`] of the time step that contains `at_ms`. A time
    /// after the end of the run maps to the last step.
    pub fn step_at(&self, at_ms: u64) -> usize {
        (at_ms.min(self.length_ms) / self.step_ms) as usize
    }
}

/// Turns named start times, in milliseconds, into consecutive labelled intervals (bands) of a
/// timeline. Each band lasts until the next one starts, and the last until `length_ms`.
/// Neighbouring bands with the same name are merged.
pub fn consecutive_bands<'a>(
    beginnings: impl Iterator<Item = (u64, &'a str)>,
    length_ms: u64,
) -> Vec<Band> {
    let mut beginnings: Vec<_> = beginnings.collect();
    beginnings.sort_by_key(|(at_ms, _)| *at_ms);
    beginnings.dedup_by_key(|(_, name)| *name);

    let ends = beginnings.iter().skip(1).map(|(at_ms, _)| *at_ms).chain([length_ms]);
    let bands = beginnings.iter().zip(ends);
    bands
        .map(|(&(from_ms, name), to_ms)| Band {
            from_ms,
            to_ms,
            name: name.into(),
            title: name.into(),
        })
        .collect()
}
