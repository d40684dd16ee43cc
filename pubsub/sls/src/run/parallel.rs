//! Lets the caller of a run perform the states that set `parallel` concurrently.
//!
//! A state is detached when its function is about to be called, so its conditions have already been
//! evaluated in order. The rest of its step becomes a run of its own.
//!
//! The rules are Salt's. A state waits for the detached states that it depends on. If it sets
//! `parallel` itself, later states may overtake it meanwhile. The failure of a detached state does
//! not trigger `failhard`.

use super::{FinishedState, Run};
use crate::compile::{Low, ReactionKind, Requisite, Step};
use saltern_wire::StateResult;
use std::sync::Arc;
use std::time::Duration;

/// The place of a detached state in its run. Pass it to [`Run::attach`] when the state has
/// finished.
pub struct DetachedState {
    /// The index of the state in the low state.
    index: usize,
    run_number: usize,
    started: Duration,
}

impl Run {
    /// Returns whether the current state asks to run concurrently with the following ones. A dry
    /// run changes nothing and gains little, so it never does.
    pub fn is_current_parallel(&self) -> bool {
        let step = self.low.steps.get(self.step);
        !self.options.test && !self.listening && step.is_some_and(|step| self.is_parallel(step))
    }

    /// Removes the current state from this run, and returns a run that performs the rest of that
    /// state. The pending call becomes the first call of the returned run.
    ///
    /// Returns `None` if the run is over.
    pub fn detach(&mut self) -> Option<(DetachedState, Self)> {
        let step = self.low.steps.get(self.step)?.clone();
        let detached = DetachedState {
            index: step.state,
            run_number: self.next_run_number,
            // The new run times the state afresh, so that its wait for a free thread does not
            // count.
            started: self.started.take().unwrap_or_default(),
        };

        let low = Low {
            warnings: Vec::new(),
            states: self.low.states.clone(),
            steps: vec![step.clone()],
            listing: Vec::new(),
            salt_version: self.low.salt_version,
            listeners: Vec::new(),
            missing_listen_targets: Vec::new(),
            reactions: self.reactions_to(step.state).copied().collect(),
        };
        let mut run = Self::new(low, self.options);
        run.time_before = self.time_before;
        run.outcomes = std::mem::take(&mut self.outcomes);
        run.dry_run_results = self.dry_run_results.clone();
        for (_, dependency) in &step.dependencies {
            if let Some(finished) = self.result_of(*dependency) {
                run.record_result(*dependency, finished.clone());
            }
        }

        // The new run does not know which other sources have failed, so it must not get their
        // reactions.
        let kinds = [ReactionKind::Onchanges, ReactionKind::Watch];
        let due = kinds.into_iter().flat_map(|kind| self.due_from_earlier_runs(step.state, kind));
        let due = due.cloned().collect();
        run.owed = self.owed.is_some().then_some(due);

        self.step += 1;
        self.next_run_number += 1;
        self.detached_count += 1;
        Some((detached, run))
    }

    /// Records the result of a detached state. `run` is the run that [`Run::detach`] returned. If
    /// it was lost or has not finished, the state fails.
    pub fn attach(&mut self, detached: DetachedState, run: Option<&Self>) {
        let DetachedState { index, run_number, started } = detached;
        let unfinished = || FinishedState {
            state: Arc::clone(&self.low.states[index]),
            report: StateResult::failure("Parallel process failed to return"),
            ran: true,
            commands: Vec::new(),
            started,
            duration: Duration::ZERO,
            run_number,
            is_parallel: true,
            settled: Vec::new(),
            was_owed: false,
        };
        let finished = run.and_then(|run| run.result_of(index)).cloned().unwrap_or_else(unfinished);

        self.detached_count -= 1;
        self.record_result(index, FinishedState { run_number, is_parallel: true, ..finished });
    }

    /// Makes the first step that may start now the current one. Returns `false` if the run must
    /// wait for a detached state.
    pub(super) fn select_ready_step(&mut self) -> bool {
        let has_finished = |(kind, state): &(Requisite, usize)| {
            if *kind == Requisite::Prereq {
                self.dry_run_results.contains_key(state)
            } else {
                self.finished_positions.contains_key(state)
            }
        };

        let remaining = &self.low.steps[self.step..];
        let is_ready = |step: &Step| step.dependencies.iter().all(has_finished);
        let next = remaining.iter().position(|step| is_ready(step) || !self.is_parallel(step));
        let Some(offset) = next.filter(|offset| is_ready(&remaining[*offset])) else {
            return false;
        };

        // The steps that it overtakes keep their order.
        self.low.steps[self.step..=self.step + offset].rotate_right(1);
        true
    }

    /// Returns whether `step` is the real run of a state that sets `parallel`.
    fn is_parallel(&self, step: &Step) -> bool {
        !step.is_dry_run && self.low.states[step.state].flag("parallel") == Some(true)
    }
}
