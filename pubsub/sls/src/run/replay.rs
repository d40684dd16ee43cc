//! Performs one step of a run, written as if calls returned immediately.
//!
//! After each outcome, the step is replayed from its start. Calls that were already made get their
//! recorded outcomes. The first call without an outcome halts the replay and is returned to the
//! run's caller. A step makes only a few calls, so replaying is cheap. It avoids an explicit state
//! machine for conditions nested in retries nested in `watch` reactions.

use super::requisites::RequisiteVerdict;
use super::{Call, Outcome, Run, StateCall};
use crate::compile::{ReactionKind, Requisite, State, Step};
use crate::data::{self, ValueKind, get, python_str};
use saltern_wire::{Map, StateResult, Value};
use std::sync::Arc;
use std::time::Duration;

/// The reason why an attempt to run a state stopped before it had a result.
pub(super) enum Halt {
    /// This call has no outcome yet, so the run's caller must perform it.
    NeedsCall(Box<Call>),
    /// The attempt failed with this message.
    Failed(String),
}

/// One execution of a state run's current step from its start. Calls that the step has already made
/// get their recorded outcomes, and the first new call halts it.
pub(super) struct StepReplay<'a> {
    run: &'a Run,
    step: &'a Step,
    pub state: &'a Arc<State>,
    /// The recorded outcomes that this replay has not used yet.
    outcomes: std::slice::Iter<'a, Outcome>,
    /// The commands and execution functions that were run for conditions, `__slot__:` arguments and
    /// `check_cmd`.
    pub commands: Vec<String>,
    /// The number of attempts so far, including those of a reaction to `watch`.
    pub attempts: usize,
    /// The kinds of reaction that the finished step no longer owes.
    pub settled: Vec<ReactionKind>,
    /// Whether the finished step had to react to a change of an earlier run.
    pub was_owed: bool,
    /// Whether a condition (`onlyif`, `unless` or `creates`) skipped the latest attempt.
    skipped: bool,
}

impl<'a> StepReplay<'a> {
    pub(super) fn new(run: &'a Run, step: &'a Step) -> Self {
        let state = &run.low.states[step.state];
        Self {
            run,
            step,
            state,
            outcomes: run.outcomes.iter(),
            commands: Vec::new(),
            attempts: 0,
            settled: Vec::new(),
            was_owed: false,
            skipped: false,
        }
    }

    /// Executes the step from its start, using the recorded outcomes of the calls that it has
    /// already made. Returns the state's result and whether its requisites allowed it to run.
    ///
    /// Returns `Err` with the next call if that call has no outcome yet.
    pub(super) fn perform(&mut self) -> Result<(StateResult, bool), Box<Call>> {
        let (mut report, ran) = match self.run.verdict(self.step) {
            RequisiteVerdict::Skip(report) => (report, self.state.defect.is_some()),
            // A dry run for `prereq` only predicts that the state will react.
            RequisiteVerdict::React(_) if self.step.is_dry_run => match self.with_retries(None)? {
                own if own.has_changes() => (own, true),
                own => (StateResult { result: None, ..own }, true),
            },
            // A step that reacts to `listen` calls `mod_watch` with an empty list of changed
            // states.
            RequisiteVerdict::Run => (self.with_retries(self.run.listening.then_some(&[]))?, true),
            // Watched states have changed. Run the state normally first, and then its `mod_watch`.
            RequisiteVerdict::React(changed) => match self.with_retries(None)? {
                // Some changes, such as enabling a running service, do not replace the reaction.
                own if own.still_reacts && !own.is_failure() && self.run.owed.is_some() => {
                    (combine(own, self.with_retries(Some(&changed))?), true)
                }
                // A state that made changes itself, such as a service that was just started, does
                // not need to react. Neither does a state that a condition skipped.
                report if report.has_changes() || self.skipped => (report, true),
                _ => (self.with_retries(Some(&changed))?, true),
            },
        };

        // A reaction stays due if it has failed, or if a failure has kept it from running.
        let is_blocked = !ran && self.run.has_failed_dependency(self.step);
        if !report.is_failure() && !is_blocked && !self.is_dry_run() {
            self.settled = self.run.due_kinds(self.step);
        }
        if !is_blocked && let Some(line) = self.run.owed_comment(self.step) {
            self.was_owed = true;
            report.comment = format!("{}\n{line}", report.comment).trim_start().into();
            if report.is_failure() {
                report.comment +=
                    "\nIt stays owed until it succeeds or you call state.dismiss_owed";
            }
        }

        // In a dry run, flag a successful result that could be different in a real run.
        if self.run.options.test {
            // Conditions were evaluated on the host as it is now, not as the earlier states would
            // leave it. A result of `None` means that an earlier state predicts a change.
            let skip_is_uncertain = self.skipped
                && self.run.finished.iter().any(|earlier| earlier.report.result.is_none());
            if !report.may_run
                && (skip_is_uncertain || self.run.has_uncertain_trigger(self.step))
                && report.result == Some(true)
            {
                report.comment += " (may run after the changes above)";
                report.may_run = true;
            }
        }

        Ok((report, ran))
    }

    /// Returns the recorded value of `call`. Halts with `NeedsCall` if the call has no outcome yet,
    /// and with `Failed` if it could not be made.
    pub(super) fn value_of(&mut self, call: Call) -> Result<&'a Value, Halt> {
        match self.outcomes.next().ok_or_else(|| Halt::NeedsCall(call.into()))? {
            Outcome::Value(value) => Ok(value),
            Outcome::State(report) => Ok(&report.changes),
            Outcome::Failed(cause) => Err(Halt::Failed(cause.clone())),
        }
    }

    /// Returns whether the state must not make changes, because of test mode or because this step
    /// is a dry run for `prereq`.
    fn is_dry_run(&self) -> bool {
        self.run.options.test || self.step.is_dry_run
    }

    /// Runs the state, and repeats it as its `retry` argument specifies. A dry run makes only one
    /// attempt.
    ///
    /// If `changed` is set, the state's `mod_watch` is run for these changed states instead.
    ///
    /// This function does no I/O. It replays the recorded `outcomes` of earlier calls, and returns
    /// `Err` with the first call that has no outcome yet. The caller performs that call and starts
    /// over.
    fn with_retries(&mut self, changed: Option<&[Arc<State>]>) -> Result<StateResult, Box<Call>> {
        // Read the `retry` settings, with Salt's defaults. Only `false` switches retries off.
        let declared = self.state.chunk.get("retry");
        let retry = declared.filter(|retry| retry.is_true() || retry.kind() != ValueKind::Bool);
        let setting = |name: &str| get(retry?, name);
        let number = |name, default| {
            setting(name).and_then(|value| u64::try_from(value).ok()).unwrap_or(default)
        };
        let attempts = if retry.is_none() || self.is_dry_run() { 1 } else { number("attempts", 2) };
        let until =
            setting("until").is_none_or(|until| until.is_true() || until.kind() != ValueKind::Bool);

        let [interval, splay] =
            [number("interval", 30), number("splay", 0)].map(Duration::from_secs);

        let mut history = String::new();
        let mut attempt = 1;
        loop {
            self.attempts += 1;
            let mut report = match self.attempt(changed) {
                Ok(report) => report,
                Err(Halt::Failed(cause)) => StateResult::failure(cause),
                Err(Halt::NeedsCall(call)) => return Err(call),
            };
            if self.run.options.test && retry.is_some() {
                report.comment += &format!(
                    "  The state would be retried every {} seconds (with a splay of up to {} \
                     seconds) a maximum of {} times or until a result of {} is returned",
                    interval.as_secs(),
                    splay.as_secs(),
                    number("attempts", 2),
                    python_str(&data::Value::from(until))
                );
            }
            if attempt >= attempts || report.result == Some(until) {
                return Ok(StateResult { comment: history + &report.comment, ..report });
            }

            // Add the attempt to the final comment, and wait before the next one. The wait is a
            // call too, so it consumes one outcome.
            let result = python_str(&data::Value::from(report.result));
            let comment = report.comment;
            history += &format!(
                "Attempt {attempt}: Returned a result of \"{result}\", with the following comment: \
                 \"{comment}\"\n"
            );
            self.outcomes.next().ok_or(Call::Sleep { interval, splay })?;
            attempt += 1;
        }
    }

    /// Makes one attempt to run the state: evaluates its conditions, calls its function unless they
    /// skip it, and runs `check_cmd`. If `changed` lists watched states that changed, `mod_watch`
    /// is called instead of the function.
    fn attempt(&mut self, changed: Option<&[Arc<State>]>) -> Result<StateResult, Halt> {
        let reason = self.reason_to_skip()?;
        self.skipped = reason.is_some();
        let mut report = match reason {
            Some(reason) => StateResult::unchanged(reason),
            None if self.run.options.mock => StateResult::unchanged("Not called, mocked"),
            None => self.call_function(changed)?,
        };
        let checks = self.state.list("check_cmd");

        // `check_cmd` overrides the result. It does not run if a dry run only predicted a change.
        // A mock run does not even find out whether there is one.
        let is_mocked_dry_run = self.run.options.mock && self.is_dry_run();
        if !checks.is_empty()
            && !is_mocked_dry_run
            && report.result.is_some()
            && !self.state.runs_own_check_cmd()
        {
            let passed = self.all_hold(&checks, &Map::new())? == Some(true);
            report.result = Some(passed);
            report.comment = format!(
                "check_cmd determined the state {}",
                if passed { "succeeded" } else { "failed" }
            );
        }

        Ok(report)
    }

    /// Resolves the state's `__slot__:` arguments and returns the recorded result of its state
    /// function. If that call has not been made yet, returns it in `Halt::NeedsCall` for the caller
    /// to perform.
    ///
    /// If `changed` lists watched states that changed, the call is to the state's `mod_watch`.
    fn call_function(&mut self, changed: Option<&[Arc<State>]>) -> Result<StateResult, Halt> {
        let mut arguments = self.state.arguments();

        // Slots in conditions are filled when those conditions are evaluated, and the ID is never a
        // slot.
        for (_, value) in arguments
            .iter_mut()
            .filter(|(name, _)| !["onlyif", "unless", "__id__"].contains(&name.as_str()))
        {
            self.fill_slots(value)?;
        }

        match self.outcomes.next() {
            Some(Outcome::State(report)) => Ok(report.clone()),
            // A plain value is the wrong kind of outcome for a state function.
            Some(Outcome::Value(value)) => Err(Halt::Failed(value.to_string())),
            Some(Outcome::Failed(cause)) => Err(Halt::Failed(cause.clone())),
            None => {
                let required = self
                    .run
                    .finished_dependencies(self.step, &[Requisite::Require])
                    .iter()
                    .map(|other| other.state.clone())
                    .collect();
                let state = self.state.clone();
                let test = self.is_dry_run();
                let changed = changed.map(Vec::from);
                let reactors = self.run.reactors_at(self.step.state);
                let is_owed = self.run.is_owed_call(self.step, changed.is_some());
                let call =
                    StateCall { state, arguments, test, changed, required, reactors, is_owed };
                Err(Halt::NeedsCall(Call::State(call).into()))
            }
        }
    }
}

/// Returns the result of a state whose `own` function and whose `reaction` to `watch` have both
/// run.
fn combine(own: StateResult, mut reaction: StateResult) -> StateResult {
    let mut changes = own.changes.as_object().cloned().unwrap_or_default();
    changes.extend(reaction.changes.as_object().cloned().unwrap_or_default());
    reaction.changes = changes.into();
    reaction.comment = format!("{}\n{}", own.comment, reaction.comment);
    reaction.warnings.extend(own.warnings);
    reaction
}
