//! One step of a run, written as if calls returned at once.
//!
//! A visit is played again from its start after each outcome. Calls that were made get their
//! recorded outcomes, and the first one that has none ends the play and goes to the caller. A step
//! makes a few calls, so this costs little and saves a state machine of conditions within attempts
//! within reactions.

use super::requisites::Verdict;
use super::{Call, Outcome, Run, StateCall};
use crate::compile::{Requisite, State, Step};
use crate::data::{self, ValueKind, get, text, to_json};
use saltern_wire::{Map, StateResult, Value};
use std::sync::Arc;
use std::time::Duration;

/// These run `check_cmd` themselves, on the new file before it takes the old one's place.
const CHECKING: [&str; 2] = ["file.managed", "file.serialize"];

/// Why an attempt ends early.
pub(super) enum Halt {
    /// This call has no outcome yet.
    Due(Box<Call>),
    Failed(String),
}

pub(super) struct Visit<'a> {
    run: &'a Run,
    step: &'a Step,
    pub state: &'a Arc<State>,
    outcomes: std::slice::Iter<'a, Outcome>,
    pub commands: Vec<String>,
    /// Conditions kept the last attempt from running.
    skipped: bool,
}

impl<'a> Visit<'a> {
    pub(super) fn new(run: &'a Run, step: &'a Step) -> Self {
        let state = &run.low.states[step.state];
        Self {
            run,
            step,
            state,
            outcomes: run.outcomes.iter(),
            commands: Vec::new(),
            skipped: false,
        }
    }

    /// The report and whether requisites let the state run, or the call that is due.
    pub(super) fn perform(&mut self) -> Result<(StateResult, bool), Box<Call>> {
        let (mut report, ran) = match self.run.verdict(self.step) {
            Verdict::Skip(report) => (report, false),
            Verdict::Run => (self.with_retries(self.run.listening.then_some(&[]))?, true),
            Verdict::React(changed) => match self.with_retries(None)? {
                // A state that changed something itself, a service that was started, has no need to
                // react.
                report if report.has_changes() || self.skipped => (report, true),
                _ => (self.with_retries(Some(&changed))?, true),
            },
        };

        if self.run.options.test {
            // Conditions were asked of the host as it is, not as earlier states would leave it.
            let premature = self.skipped
                && self.run.finished.iter().any(|earlier| earlier.report.result.is_none());
            if !report.may_run
                && (premature || self.run.hangs_on_unknown(self.step))
                && report.result == Some(true)
            {
                report.comment += " (may run after the changes above)";
                report.may_run = true;
            }
        }

        Ok((report, ran))
    }

    /// The value of a call.
    pub(super) fn value(&mut self, call: Call) -> Result<&'a Value, Halt> {
        match self.outcomes.next().ok_or_else(|| Halt::Due(call.into()))? {
            Outcome::Value(value) => Ok(value),
            Outcome::State(report) => Ok(&report.changes),
            Outcome::Failed(cause) => Err(Halt::Failed(cause.clone())),
        }
    }

    fn test(&self) -> bool {
        self.run.options.test || self.step.trial
    }

    fn with_retries(&mut self, changed: Option<&[Arc<State>]>) -> Result<StateResult, Box<Call>> {
        let retry = self
            .state
            .chunk
            .get("retry")
            .filter(|retry| retry.is_true() || retry.kind() == ValueKind::Map);
        let setting = |name: &str| get(retry?, name);
        let number = |name, default| {
            setting(name).and_then(|value| u64::try_from(value).ok()).unwrap_or(default)
        };
        let attempts = if retry.is_none() || self.test() { 1 } else { number("attempts", 2) };
        let until = setting("until").is_none_or(|until| until.is_true());

        let [interval, splay] =
            [number("interval", 30), number("splay", 0)].map(Duration::from_secs);
        let mut history = String::new();
        let mut attempt = 1;
        loop {
            let report = match self.attempt(changed) {
                Ok(report) => report,
                Err(Halt::Failed(cause)) => StateResult::failure(cause),
                Err(Halt::Due(call)) => return Err(call),
            };
            if attempt >= attempts || report.result == Some(until) {
                return Ok(StateResult { comment: history + &report.comment, ..report });
            }

            let result = text(&data::Value::from(report.result));
            let comment = report.comment;
            history += &format!(
                "Attempt {attempt}: Returned a result of \"{result}\", with the following comment: \
                 \"{comment}\"\n"
            );
            self.outcomes.next().ok_or(Call::Sleep { interval, splay })?;
            attempt += 1;
        }
    }

    fn attempt(&mut self, changed: Option<&[Arc<State>]>) -> Result<StateResult, Halt> {
        let reason = self.reason_to_skip()?;
        self.skipped = reason.is_some();
        let mut report = match reason {
            Some(reason) => StateResult::unchanged(reason),
            None => self.call_function(changed)?,
        };
        let checks = self.state.list("check_cmd");

        // A change that was only foretold cannot be checked.
        if !checks.is_empty()
            && report.result.is_some()
            && !CHECKING.contains(&self.state.full_function().as_str())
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

    fn call_function(&mut self, changed: Option<&[Arc<State>]>) -> Result<StateResult, Halt> {
        let mut arguments: Map =
            self.state.chunk.iter().map(|(name, value)| (name.clone(), to_json(value))).collect();
        for (_, value) in arguments
            .iter_mut()
            .filter(|(name, _)| !["onlyif", "unless", "__id__"].contains(&name.as_str()))
        {
            self.fill_slots(value)?;
        }

        match self.outcomes.next() {
            Some(Outcome::State(report)) => Ok(report.clone()),
            Some(Outcome::Value(value)) => Err(Halt::Failed(value.to_string())),
            Some(Outcome::Failed(cause)) => Err(Halt::Failed(cause.clone())),
            None => {
                let required = self
                    .run
                    .awaited(self.step, &[Requisite::Require])
                    .iter()
                    .map(|other| other.state.clone())
                    .collect();
                let state = self.state.clone();
                let test = self.test();
                let changed = changed.map(Vec::from);
                Err(Halt::Due(
                    Call::State(StateCall { state, arguments, test, changed, required }).into(),
                ))
            }
        }
    }
}
