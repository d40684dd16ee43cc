//! A run over time, as numbers that can be drawn: what the reports of drills and of the fault
//! harness share. Pure.

pub mod draw;

use crate::measure::Spread;

/// Points of a series: as many as can be told apart on a page.
const POINTS_MAX: u64 = 240;

/// The shortest step, in milliseconds.
const STEP_MS_MIN: u64 = 250;

/// What happened in one step of time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Moment {
    /// Operations that were answered.
    pub done: u64,
    /// That were refused.
    pub refused: u64,
    /// With an unknown outcome.
    pub unknown: u64,
    /// How long answered writes took, in milliseconds.
    pub took_ms: Option<Spread>,
    /// Entries that the master farthest behind was behind, as those with a quorum saw it.
    pub lag: Option<u64>,
}

/// From one moment to another, with a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Band {
    /// The beginning, in milliseconds.
    pub from_ms: u64,
    /// The end, in milliseconds.
    pub to_ms: u64,
    /// What it is.
    pub name: String,
    /// In full.
    pub title: String,
}

/// A run over time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Series {
    /// How long it took, in milliseconds.
    pub length_ms: u64,
    /// The length of a step, in milliseconds.
    pub step_ms: u64,
    /// The steps.
    pub moments: Vec<Moment>,
    /// Its phases.
    pub phases: Vec<Band>,
    /// What was done on purpose.
    pub faults: Vec<Band>,
    /// Who led, and in which term.
    pub leaders: Vec<Band>,
    /// Minions with a master, from each moment on.
    pub minions: Vec<(u64, u64)>,
}

/// How an operation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// It was carried out, in so many milliseconds.
    Done(u64),
    /// It was refused.
    Refused,
    /// Its client got no answer.
    Unknown,
}

impl Series {
    /// Counts `operations`, each given with its time in milliseconds, into steps. The caller adds
    /// the bands.
    pub fn new(length_ms: u64, operations: impl Iterator<Item = (u64, Ended)>) -> Self {
        let step_ms = length_ms.div_ceil(POINTS_MAX).div_ceil(STEP_MS_MIN).max(1) * STEP_MS_MIN;
        let moments = vec![Moment::default(); (length_ms / step_ms + 1) as usize];
        let mut took = vec![Vec::new(); moments.len()];
        let mut series = Self { length_ms, step_ms, moments, ..Self::default() };
        for (at_ms, ended) in operations {
            let step = series.step_at(at_ms);
            match ended {
                Ended::Done(ms) => took[step].push(ms),
                Ended::Refused => series.moments[step].refused += 1,
                Ended::Unknown => series.moments[step].unknown += 1,
            }
        }

        for (moment, took) in series.moments.iter_mut().zip(took) {
            (moment.done, moment.took_ms) = (took.len() as u64, Spread::of(&took));
        }

        series
    }

    /// The index in [`Series::moments`] of the step in which `at_ms` lies.
    pub fn step_at(&self, at_ms: u64) -> usize {
        (at_ms.min(self.length_ms) / self.step_ms) as usize
    }
}

/// Bands that each last until the next one begins, the last one until `length_ms`. Neighbours of
/// one name become one.
pub fn successive<'a>(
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
