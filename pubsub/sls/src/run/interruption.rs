//! Continues a run that was saved for a reboot, and ends a state or a run early.
//!
//! A [`Run`] without detached states can be serialized between any two calls.

use super::replay::StepReplay;
use super::{FinishedState, Outcome, Run};
use crate::compile::Low;
use saltern_wire::StateResult;
use std::sync::Arc;
use std::time::Duration;

impl Run {
    /// Returns the run's states without the reactions to `listen` that it has added.
    pub fn declared_states(&self) -> Low {
        let mut low = self.low.clone();
        low.states.truncate(self.declared_count);
        low.steps.retain(|step| step.state < self.declared_count);
        low
    }

    /// Tells a restored run that it began `elapsed` ago, and that the times passed to [`Run::next`]
    /// count from now on.
    pub fn restart_clock(&mut self, elapsed: Duration) {
        self.time_before = elapsed;
    }

    /// Fails the current state with `comment`. Call this instead of reporting the outcome of the
    /// state's pending call. `now` is a time as for [`Run::next`].
    ///
    /// The state makes no further calls for `retry`, `check_cmd` or `mod_watch`. If it had to react
    /// to a change, that reaction remains due for a later run.
    pub fn give_up(&mut self, now: Duration, comment: String) {
        let Some(step) = self.low.steps.get(self.step) else { return };
        let now = self.time_before + now;
        let started = self.started.unwrap_or(now);

        // Replay the step up to its pending call, to collect the commands that it has run so far.
        let mut replay = StepReplay::new(self, step);
        drop(replay.perform());

        let finished = FinishedState {
            state: Arc::clone(replay.state),
            report: StateResult::failure(comment),
            ran: true,
            commands: replay.commands,
            started,
            duration: now.saturating_sub(started),
            run_number: self.next_run_number,
            is_parallel: false,
            settled: Vec::new(),
            was_owed: false,
        };
        self.finish_step(finished);
    }

    /// Ends the run, and gives a failed result to each state that has none. This includes the
    /// reactions to `listen` that are due.
    ///
    /// A state that had begun is reported as cut off, and any other as not run. `reason` completes
    /// the sentence "Not run, because …". `now` is a time as for [`Run::next`].
    pub fn abandon(&mut self, now: Duration, reason: &str) {
        let now = self.time_before + now;
        if !self.listening {
            self.add_listeners();
        }

        let outcomes = std::mem::take(&mut self.outcomes);
        for (position, step) in self.low.steps.clone().into_iter().enumerate() {
            if step.is_dry_run || self.result_of(step.state).is_some() {
                continue;
            }

            // A step before the current one has no result if it is still running in parallel.
            let state = Arc::clone(&self.low.states[step.state]);
            let is_current = position == self.step && !outcomes.is_empty();
            let is_detached = position < self.step && state.flag("parallel") == Some(true);
            let has_begun = is_current || is_detached;

            let mut report = StateResult::failure(if has_begun {
                format!("Cut off, because {reason}. The state may have made some of its changes")
            } else {
                format!("Not run, because {reason}")
            });
            if is_current && let Some(Outcome::State(last)) = outcomes.last() {
                report.changes = last.changes.clone();
            }

            let started = self.started.filter(|_| is_current).unwrap_or(now);
            let finished = FinishedState {
                state,
                report,
                ran: has_begun,
                commands: Vec::new(),
                started,
                duration: now.saturating_sub(started),
                run_number: self.next_run_number,
                is_parallel: is_detached,
                settled: Vec::new(),
                was_owed: false,
            };
            self.next_run_number += 1;
            self.record_result(step.state, finished);
        }

        self.step = self.low.steps.len();
        self.detached_count = 0;
    }
}
