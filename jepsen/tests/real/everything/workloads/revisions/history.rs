//! Decides whether the hosts got the revisions that the operator meant. Nothing here does I/O.
//!
//! Each application of the SLS is a run with the token `revisions-SOURCE-JOB` and the note
//! `STATES.PILLAR.HEALTH`. The numbers count the pushes. A *position* is an index into all runs.

use crate::everything::evidence::{Evidence, assert_violation};
use crate::everything::hosts::Run;
use std::ops::Range;

/// The number of the states and of the pillar that were pushed before the protection began.
pub const FIRST: u32 = 1;

/// The source of the runs of the cluster's schedule.
pub const SCHEDULE: &str = "schedule";

/// The source of the runs of the orchestration.
pub const ORCHESTRATION: &str = "orchestration";

/// What the operator has done, and what the masters have reported.
#[derive(Debug, Default)]
pub struct History {
    /// The rollouts, all of which have ended.
    pub rollouts: Vec<Rollout>,
    /// The rollbacks of the environment, oldest first.
    pub files_rollbacks: Vec<FilesRollback>,
    /// Whether a host has refused an orchestration that had waited during a rollout.
    pub was_late_run_refused: bool,
    /// The restore, once it has happened.
    pub restore: Option<Restore>,
}

/// A rollout whose first wave has one host.
#[derive(Debug)]
pub struct Rollout {
    /// The number of the staged states and pillar in its plan.
    pub number: u32,
    /// Whether it has succeeded, and so has promoted them.
    pub has_succeeded: bool,
    /// The ids of the jobs of its rollback.
    pub rollback_jobs: Vec<String>,
    /// The hosts that it reports as rolled back.
    pub rolled_back: Vec<String>,
}

/// A rollback of the environment, which makes earlier states the newest revision.
#[derive(Debug)]
pub struct FilesRollback {
    /// The number of those states.
    pub to: u32,
    /// The number of the last push before the rollback.
    pub after_push: u32,
    /// The position of the first run after the request.
    pub position: usize,
}

/// A restore from a backup that is older than the revisions of the hosts.
#[derive(Debug)]
pub struct Restore {
    /// The positions of the runs between the restore and the request to lift its freeze.
    pub frozen: Range<usize>,
    /// Whether a host has refused the schedule's run at the backup's revisions afterwards.
    pub was_old_run_refused: bool,
}

/// One application of the SLS on one host.
#[derive(Debug)]
pub struct Applied {
    /// The id of the minion.
    pub host: String,
    /// The starter of the job, such as [`SCHEDULE`] or a [`rollout_source`].
    pub source: String,
    /// The number of the states.
    pub states: u32,
    /// Whether the state succeeds.
    pub is_healthy: bool,
    pillar: u32,
    job: String,
    position: usize,
}

/// Returns the source of the waves and of the rollback of the rollout of the push `number`.
pub fn rollout_source(number: u32) -> String {
    format!("rollout{number}")
}

impl Applied {
    /// Returns the applications among `runs`, in order.
    pub fn all_in(runs: &[Run]) -> Vec<Self> {
        runs.iter().enumerate().filter_map(|(position, run)| Self::parse(position, run)).collect()
    }

    /// Returns `None` unless `run` is an application.
    pub fn parse(position: usize, run: &Run) -> Option<Self> {
        let (source, job) = run.token.strip_prefix("revisions-")?.split_once('-')?;
        let (states, rest) = run.note.split_once('.')?;
        let (pillar, health) = rest.split_once('.')?;
        Some(Self {
            host: run.minion.clone(),
            source: source.into(),
            states: states.parse().ok()?,
            is_healthy: health == "good",
            pillar: pillar.parse().ok()?,
            job: job.into(),
            position,
        })
    }

    fn numbers(&self) -> (u32, u32) {
        (self.states, self.pillar)
    }

    /// Iterates over the earlier applications on the same host among `all`, newest first.
    fn predecessors<'a>(&'a self, all: &'a [Self]) -> impl Iterator<Item = &'a Self> {
        all.iter()
            .rev()
            .filter(move |other| other.host == self.host && other.position < self.position)
    }
}

impl Rollout {
    fn is_wave(&self, applied: &Applied) -> bool {
        applied.source == rollout_source(self.number) && !self.is_rollback(applied)
    }

    fn is_rollback(&self, applied: &Applied) -> bool {
        self.rollback_jobs.contains(&applied.job)
    }
}

impl History {
    /// Returns the broken promises in `runs`.
    pub fn violations(&self, runs: &[Run]) -> Vec<String> {
        let all = Applied::all_in(runs);
        let mut violations = Vec::new();
        for applied in &all {
            violations.extend(self.check_rollback(applied, &all));
            violations.extend(self.check_direction(applied, &all));
            violations.extend(self.check_promoted(applied, &all));
        }
        for rollout in &self.rollouts {
            violations.extend(check_rollout(rollout, &all));
        }

        if let Some(restore) = &self.restore {
            for run in &runs[restore.frozen.clone()] {
                violations.push(format!("{run:?} came between the restore and the release"));
            }
        }
        violations
    }

    /// Returns a violation for each situation that a check needs, and that has not occurred.
    pub fn missing(&self, runs: &[Run]) -> Vec<String> {
        let all = Applied::all_in(runs);
        let has_step = |matches: &dyn Fn(&Applied, &Applied) -> bool| {
            all.iter().any(|applied| {
                applied.predecessors(&all).next().is_some_and(|before| matches(before, applied))
            })
        };
        let has_own_targets = |rollout: &Rollout| {
            let mut steps = all.iter().filter(|applied| rollout.is_rollback(applied));
            let first = steps.next().map(Applied::numbers);
            steps.any(|step| Some(step.numbers()) != first)
        };
        let has_bad_canary = |rollout: &Rollout| {
            let canary = all.iter().find(|applied| rollout.is_wave(applied));
            canary.is_some_and(|canary| !canary.is_healthy)
        };

        let situations = [
            ("rollback of hosts to different revisions", self.rollouts.iter().any(has_own_targets)),
            ("refusal of a late orchestration", self.was_late_run_refused),
            (
                "scheduled run that follows a rollback of the environment",
                has_step(&|before, next| next.source == SCHEDULE && next.states < before.states),
            ),
            (
                "scheduled run while a bad revision was staged",
                has_step(&|before, next| next.source == SCHEDULE && self.is_rollback(before)),
            ),
            ("run of an orchestration", all.iter().any(|applied| applied.source == ORCHESTRATION)),
            ("wave with no healthy host", self.rollouts.iter().any(has_bad_canary)),
            (
                "refusal of the backup's revisions",
                self.restore.as_ref().is_none_or(|restore| restore.was_old_run_refused),
            ),
        ];
        let missing = situations.into_iter().filter(|(_, has_occurred)| !has_occurred);
        missing.map(|(situation, _)| format!("there was no {situation}")).collect()
    }

    fn is_rollback(&self, applied: &Applied) -> bool {
        self.rollouts.iter().any(|rollout| rollout.is_rollback(applied))
    }

    /// Checks that a step of a rollback has the numbers of its host's last good run. The change of
    /// a rollout that has stopped is not good, even where it has passed.
    fn check_rollback(&self, applied: &Applied, all: &[Applied]) -> Option<String> {
        if !self.is_rollback(applied) {
            return None;
        }

        let is_good = |earlier: &&Applied| {
            let mut stopped = self.rollouts.iter().filter(|rollout| !rollout.has_succeeded);
            earlier.is_healthy && !stopped.any(|rollout| rollout.is_wave(earlier))
        };
        let last_good = applied.predecessors(all).find(is_good).map(Applied::numbers);
        (last_good != Some(applied.numbers()))
            .then(|| format!("{applied:?} is not at the host's last good numbers {last_good:?}"))
    }

    /// Checks that `applied` has no older states and no older pillar than its host had, unless it
    /// is a step of a rollback.
    fn check_direction(&self, applied: &Applied, all: &[Applied]) -> Option<String> {
        let before = applied.predecessors(all).next()?;
        let is_older = self.age_of_states(applied) < self.age_of_states(before)
            || applied.pillar < before.pillar;
        (is_older && !self.is_rollback(applied))
            .then(|| format!("{applied:?} went backwards from {before:?}"))
    }

    /// Returns a key that orders the revisions of the states. The one that a rollback of the
    /// environment has made lies between the pushes before and after it.
    fn age_of_states(&self, applied: &Applied) -> (u32, bool) {
        let rollback = self.files_rollbacks.iter().rfind(|rollback| {
            rollback.to == applied.states && rollback.position <= applied.position
        });
        rollback.map_or((applied.states, false), |rollback| (rollback.after_push, true))
    }

    /// Checks that only a rollout applies a staged revision. A revision is staged at least until
    /// the last run of the rollout that promotes it.
    fn check_promoted(&self, applied: &Applied, all: &[Applied]) -> Option<String> {
        if self.rollouts.iter().any(|rollout| applied.source == rollout_source(rollout.number)) {
            return None;
        }

        let is_promoted = |number: u32| {
            let rollout = self.rollouts.iter().find(|rollout| rollout.number == number);
            let mut later = all.iter().filter(|other| other.position > applied.position);
            number == FIRST
                || rollout.is_some_and(|rollout| {
                    rollout.has_succeeded && !later.any(|other| rollout.is_wave(other))
                })
        };
        (!is_promoted(applied.states) || !is_promoted(applied.pillar))
            .then(|| format!("{applied:?} has a staged revision"))
    }
}

/// Checks that no host follows an unhealthy first wave, and that each host which `rollout` reports
/// as rolled back has run a step of the rollback last.
fn check_rollout(rollout: &Rollout, all: &[Applied]) -> Vec<String> {
    let mut violations = Vec::new();
    let mut waves = all.iter().filter(|applied| rollout.is_wave(applied));
    if waves.next().is_some_and(|canary| !canary.is_healthy) {
        violations.extend(waves.map(|next| format!("{next:?} follows an unhealthy wave")));
    }

    let source = rollout_source(rollout.number);
    for host in &rollout.rolled_back {
        let last = all.iter().rfind(|applied| applied.host == *host && applied.source == source);
        if !last.is_some_and(|last| rollout.is_rollback(last)) {
            violations.push(format!("{source} reports {host} as rolled back, but it has {last:?}"));
        }
    }
    violations
}

/// A log in which all promises hold and all situations occur. Each entry is a host, a source with a
/// job, and a note.
const EXAMPLE: [&str; 13] = [
    "a operator-1 1.1.good",
    "b operator-1 1.1.good",
    "a rollout2-2 2.2.good",
    "b rollout2-3 2.2.good",
    "a rollout3-4 3.3.bad",
    "a rollout3-5 2.2.good",
    "a schedule-6 2.2.good",
    "b orchestration-7 2.2.good",
    "a schedule-8 1.2.good",
    "a rollout4-9 4.4.good",
    "b rollout4-10 4.4.bad",
    "a rollout4-11 1.2.good",
    "b rollout4-12 2.2.good",
];

/// Returns the history that belongs to [`EXAMPLE`].
fn example_history() -> History {
    let rollout = |number: u32, jobs: &[&str], hosts: &[&str]| Rollout {
        number,
        has_succeeded: jobs.is_empty(),
        rollback_jobs: jobs.iter().map(ToString::to_string).collect(),
        rolled_back: hosts.iter().map(ToString::to_string).collect(),
    };
    History {
        rollouts: vec![
            rollout(2, &[], &[]),
            rollout(3, &["5"], &["a"]),
            rollout(4, &["11", "12"], &["a", "b"]),
        ],
        files_rollbacks: vec![FilesRollback { to: 1, after_push: 3, position: 8 }],
        was_late_run_refused: true,
        restore: None,
    }
}

/// Returns the runs of [`EXAMPLE`], with `entries` in the place of the `replaced` ones.
fn example_runs(replaced: Range<usize>, entries: &[&str]) -> Vec<Run> {
    let log = [&EXAMPLE[..replaced.start], entries, &EXAMPLE[replaced.end..]].concat();
    let starts = log.iter().map(|entry| format!("start {}", entry.replacen(' ', " revisions-", 1)));
    let starts: Vec<String> = starts.collect();
    Evidence::made_up(&starts.iter().map(String::as_str).collect::<Vec<_>>()).runs
}

/// Returns the violations in the [`example_runs`] with these changes.
fn violations_with(replaced: Range<usize>, entries: &[&str]) -> Vec<String> {
    example_history().violations(&example_runs(replaced, entries))
}

#[test]
fn a_history_that_keeps_the_promises_passes() {
    let runs = example_runs(0..0, &[]);

    assert_eq!(example_history().violations(&runs), [""; 0]);
    assert_eq!(example_history().missing(&runs), [""; 0]);
}

#[test]
fn a_rollback_to_other_than_the_own_last_good_numbers_is_found() {
    assert_violation(&violations_with(12..13, &["b rollout4-12 1.2.good"]), "last good");
    assert_violation(&violations_with(12..13, &["b rollout4-12 2.4.good"]), "last good");
    assert_violation(&violations_with(11..12, &["a rollout4-11 4.4.good"]), "last good");
    assert_violation(&violations_with(12..13, &[]), "reports b as rolled back");
}

#[test]
fn older_states_and_an_older_pillar_are_found() {
    assert_violation(&violations_with(6..7, &["a schedule-6 1.2.good"]), "backwards");
    assert_violation(&violations_with(13..13, &["b schedule-13 2.1.good"]), "backwards");

    // The rollback of the environment has made the states 1 newer than the states 2.
    assert_violation(&violations_with(13..13, &["a schedule-13 2.2.good"]), "backwards");
}

#[test]
fn a_staged_revision_outside_a_rollout_is_found() {
    assert_violation(&violations_with(13..13, &["a schedule-13 4.2.good"]), "staged");
    assert_violation(&violations_with(13..13, &["a schedule-13 1.3.good"]), "staged");
    assert_violation(&violations_with(3..3, &["b schedule-13 2.2.good"]), "staged");
}

#[test]
fn a_wave_after_an_unhealthy_one_is_found() {
    assert_violation(&violations_with(9..10, &["a rollout4-9 4.4.bad"]), "unhealthy wave");
}

#[test]
fn a_run_between_the_restore_and_the_release_is_found() {
    let check = |frozen: Range<usize>| {
        let restore = Some(Restore { frozen, was_old_run_refused: true });
        let runs = example_runs(13..13, &["a schedule-13 1.2.good"]);
        History { restore, ..example_history() }.violations(&runs)
    };

    assert!(check(13..13).is_empty());
    assert_violation(&check(13..14), "between the restore and the release");
}

#[test]
fn each_situation_has_to_occur() {
    let without = |removed: Range<usize>| example_history().missing(&example_runs(removed, &[]));
    assert_violation(&without(12..13), "different revisions");
    assert_violation(&without(8..9), "rollback of the environment");
    assert_violation(&without(7..8), "run of an orchestration");
    assert_violation(&without(4..5), "no healthy host");
    assert_violation(&without(5..6), "was staged");

    let runs = example_runs(0..0, &[]);
    let never_late = History { was_late_run_refused: false, ..example_history() };
    assert_violation(&never_late.missing(&runs), "late orchestration");
    let restore = Some(Restore { frozen: 13..13, was_old_run_refused: false });
    assert_violation(&History { restore, ..example_history() }.missing(&runs), "backup");
}
