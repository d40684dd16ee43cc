//! Runs a low state as a state machine without I/O. The run returns the next call to make, and the
//! caller makes that call and passes its outcome back.
//!
//! ```text
//!   while let Some(call) = run.next(now) { run.handle(perform(call)) }
//!
//!   each state:  requisites → onlyif, unless, creates → slots → function → check_cmd
//!                → retry → mod_watch
//!   at the end:  mod_watch of the states that use `listen`
//! ```
//!
//! **Invariants.** A run is deterministic, so the same outcomes lead to the same calls. In test
//! mode, every [`Call::State`] is a dry run.
//!
//! A run makes one call at a time. The caller can run a state with `parallel` beside it: see
//! [`Run::detach`].

mod conditions;
mod entry;
mod interruption;
mod owed;
mod parallel;
mod replay;
mod requisites;
mod slot;

pub use conditions::{COMMAND_OPTIONS, called_functions};
pub use entry::mask;
pub use owed::OwedReaction;
pub use parallel::DetachedState;

use crate::compile::{Low, MissingListenTarget, ReactionKind, State, Step};
use replay::StepReplay;
use saltern_wire::function::Invocation;
use saltern_wire::{Map, StateResult, Value};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The module and the function in the result for a `listen` that refers to no state.
pub const LISTEN_ERROR: &str = "Listen_Error";

/// An operation that a [`Run`] needs its caller to perform. The caller reports the result as an
/// [`Outcome`].
#[derive(Debug, Clone)]
pub enum Call {
    /// Runs a state function. The outcome is [`Outcome::State`].
    State(StateCall),
    /// Runs a command line in a shell. The outcome's value is whether the command succeeded, or
    /// null if it could not be started.
    Command {
        /// The command line.
        line: String,
        /// The options for the command, as keyword arguments of `cmd.retcode`.
        options: Map,
    },
    /// Runs an execution function. The outcome's value is the function's return value.
    Function(Invocation),
    /// Runs an execution function for a condition such as `onlyif`. The outcome's value is the
    /// function's return value, or null if its retcode is not 0.
    Condition(Invocation),
    /// Checks a path for `creates`. The outcome's value is whether the path exists.
    Exists(String),
    /// Waits before a state is retried. The outcome's value is ignored.
    Sleep {
        /// The minimum time to wait.
        interval: Duration,
        /// The upper limit of a random time that is added to the interval.
        splay: Duration,
    },
}

/// One call of a state function.
#[derive(Debug, Clone)]
pub struct StateCall {
    /// The state whose function is to be called.
    pub state: Arc<State>,
    /// The state's low chunk, with each `__slot__:` argument replaced by its function's result.
    pub arguments: Map,
    /// Whether this is a dry run, which must not change anything.
    pub test: bool,
    /// The watched states that changed, if this call is the state's `mod_watch` reaction. The list
    /// is empty for a reaction to `listen`. `None` for a call of the state's own function.
    pub changed: Option<Vec<Arc<State>>>,
    /// The states that this state lists under `require`.
    pub required: Vec<Arc<State>>,
    /// The states that have to react if this call changes something. The list is empty unless the
    /// run [remembers reactions](Run::remember_reactions).
    pub reactors: Vec<(Arc<State>, ReactionKind)>,
    /// Whether this call performs a reaction that an earlier run owes.
    pub is_owed: bool,
}

/// The result of performing a [`Call`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// The result of a state function.
    State(StateResult),
    /// The value that any other kind of call produced.
    Value(Value),
    /// The call could not be made, for the given reason. This fails the state that needed the call.
    Failed(String),
}

/// A state that has finished, with its result and timing.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FinishedState {
    /// The state. For a reaction to `listen`, this is a copy with the ID `listener_ID`.
    pub state: Arc<State>,
    /// The state's result.
    pub report: StateResult,
    /// Whether the state's requisites allowed it to run.
    pub ran: bool,
    /// The commands and execution functions that were run for the state's conditions, `__slot__:`
    /// arguments and `check_cmd`.
    pub commands: Vec<String>,
    /// The time at which the state started, on the clock whose values are passed to [`Run::next`].
    pub started: Duration,
    /// The time that the state took.
    pub duration: Duration,
    /// The state's `__run_num__`. As in Salt, each retry and each reaction to `watch` uses up a
    /// number.
    pub run_number: usize,
    /// Whether the state ran concurrently with the rest of the run.
    pub is_parallel: bool,
    /// The kinds of reaction that were due and that the state no longer owes, because it has
    /// succeeded or its own conditions have declined them.
    pub settled: Vec<ReactionKind>,
    /// Whether the state had to react to a change of an earlier run.
    pub was_owed: bool,
}

/// The options of a state run.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct StateRunOptions {
    /// Whether this is a dry run (`test=True`), which changes nothing.
    pub test: bool,
    /// Whether the run stops at the first failed state. A state's own `failhard` argument overrides
    /// this.
    pub failhard: bool,
    /// Whether every state succeeds without a call of its function (`mock=True`). Requisites,
    /// conditions and `check_cmd` still apply.
    pub mock: bool,
}

/// A state run in progress. The caller drives it by calling [`Run::next`] and [`Run::handle`] in
/// turn.
#[derive(Serialize, Deserialize)]
pub struct Run {
    low: Low,
    /// The number of states that `low` had before the reactions to `listen` were added.
    declared_count: usize,
    /// The time that had passed when the run continued after a reboot. It is added to the times
    /// that the caller passes in.
    time_before: Duration,
    options: StateRunOptions,
    /// The index of the current step in `low.steps`.
    step: usize,
    /// Whether the regular steps are done, so that the remaining steps are reactions to `listen`.
    listening: bool,
    /// The time at which the current step started, or `None` if it has not started yet.
    started: Option<Duration>,
    /// The outcomes of the calls that the current step has made so far.
    outcomes: Vec<Outcome>,
    /// The results of the dry runs for `prereq`, by state index.
    dry_run_results: BTreeMap<usize, StateResult>,
    /// The position of each finished state in `finished`, by state index.
    finished_positions: BTreeMap<usize, usize>,
    finished: Vec<FinishedState>,
    /// The lowest run number that no state has used.
    next_run_number: usize,
    /// The number of states that were detached and have not been attached again.
    detached_count: usize,
    /// The reactions that earlier runs owe, or `None` if the run does not remember reactions.
    owed: Option<Vec<OwedReaction>>,
    /// The index of the listening state, by the index of its copy that performs the reaction.
    listener_origins: BTreeMap<usize, usize>,
}

impl Run {
    /// Creates a run that has not started its first state yet.
    pub fn new(low: Low, options: StateRunOptions) -> Self {
        Self {
            declared_count: low.states.len(),
            time_before: Duration::ZERO,
            low,
            options,
            step: 0,
            listening: false,
            started: None,
            outcomes: Vec::new(),
            dry_run_results: BTreeMap::new(),
            finished_positions: BTreeMap::new(),
            finished: Vec::new(),
            next_run_number: 0,
            detached_count: 0,
            owed: None,
            listener_origins: BTreeMap::new(),
        }
    }

    /// Returns the next call that the caller must perform, or `None` if the run is over or must
    /// wait for a detached state. The same call is returned until [`Run::handle`] receives its
    /// outcome.
    ///
    /// `now` is the current time since any fixed point. It is used only to time the states.
    pub fn next(&mut self, now: Duration) -> Option<Call> {
        let now = self.time_before + now;
        loop {
            if self.detached_count > 0 && self.started.is_none() && !self.select_ready_step() {
                return None;
            }
            if self.step == self.low.steps.len() && !self.listening {
                self.add_listeners();
            }

            // Replay the current step with its outcomes so far. It either finishes or needs another
            // call.
            let Some(step) = self.low.steps.get(self.step) else {
                self.report_listen_errors(now);
                return None;
            };
            let started = *self.started.get_or_insert(now);
            let state = self.low.states[step.state].clone();
            let mut replay = StepReplay::new(self, step);
            let (report, ran) = match replay.perform() {
                Ok(done) => done,
                Err(call) => return Some(*call),
            };

            let commands = replay.commands;
            let settled = replay.settled;
            let was_owed = replay.was_owed;
            let run_number = self.next_run_number + replay.attempts.saturating_sub(1);
            self.finish_step(FinishedState {
                state,
                report,
                ran,
                commands,
                started,
                duration: now.saturating_sub(started),
                run_number,
                is_parallel: false,
                settled,
                was_owed,
            });
        }
    }

    /// Records the outcome of the call that [`Run::next`] last returned.
    pub fn handle(&mut self, outcome: Outcome) {
        self.outcomes.push(outcome);
    }

    /// Returns whether the pending call is the first one of its state.
    pub fn is_between_states(&self) -> bool {
        self.outcomes.is_empty()
    }

    /// Returns the state that the pending call belongs to, or `None` if the run is over.
    pub fn current(&self) -> Option<&Arc<State>> {
        self.low.steps.get(self.step).map(|step| &self.low.states[step.state])
    }

    /// Returns the current state and the states directly after it that are already known to run.
    /// Stops at the first state that has an unfinished requisite, would be skipped, would react to
    /// `watch`, or is a dry run for `prereq`.
    pub fn upcoming(&self) -> impl Iterator<Item = &State> {
        let will_run = |step: &&Step| {
            !step.is_dry_run
                && !self.listening
                && step
                    .dependencies
                    .iter()
                    .all(|(_, state)| self.finished_positions.contains_key(state))
                && matches!(self.verdict(step), requisites::RequisiteVerdict::Run)
        };

        self.low.steps[self.step..]
            .iter()
            .take_while(will_run)
            .map(|step| &*self.low.states[step.state])
    }

    /// Returns the states that have finished, in order.
    pub fn finished(&self) -> &[FinishedState] {
        &self.finished
    }

    /// Returns the result of the state at index `state`, or `None` if it has not finished.
    fn result_of(&self, state: usize) -> Option<&FinishedState> {
        self.finished_positions.get(&state).map(|at| &self.finished[*at])
    }

    /// Records the result of the current step and advances to the next. After a failure with
    /// `failhard`, skips the remaining steps.
    fn finish_step(&mut self, finished: FinishedState) {
        let Step { state, is_dry_run, .. } = self.low.steps[self.step];
        self.step += 1;
        self.started = None;
        self.outcomes = Vec::new();

        if is_dry_run {
            self.dry_run_results.insert(state, finished.report);
            return;
        }

        if finished.report.is_failure()
            && !self.options.test
            && finished.state.flag("failhard").unwrap_or(self.options.failhard)
        {
            self.step = self.low.steps.len();
        }

        self.next_run_number = finished.run_number + 1;
        self.record_result(state, finished);
    }

    /// Adds `finished` as the result of the state at index `state`.
    fn record_result(&mut self, state: usize, finished: FinishedState) {
        self.finished_positions.insert(state, self.finished.len());
        self.finished.push(finished);
    }

    /// Adds a failed result for each `listen` that refers to no state, in the form that Salt uses.
    fn report_listen_errors(&mut self, now: Duration) {
        for missing in std::mem::take(&mut self.low.missing_listen_targets) {
            let MissingListenTarget { state, module, target, needs_changes } = missing;
            if needs_changes && !self.result_of(state).is_some_and(|own| own.report.has_changes()) {
                continue;
            }

            let mut state = State::clone(&self.low.states[state]);
            state.module = LISTEN_ERROR.into();
            state.function = LISTEN_ERROR.into();
            state.id = format!("listen_{target}");
            state.name = format!("listen_{module}");

            let comment = format!("Referenced state {module}: {target} does not exist");
            self.finished.push(FinishedState {
                state: Arc::new(state),
                report: StateResult::failure(comment),
                ran: true,
                commands: Vec::new(),
                started: now,
                duration: Duration::ZERO,
                run_number: self.next_run_number,
                is_parallel: false,
                settled: Vec::new(),
                was_owed: false,
            });
            self.next_run_number += 1;
        }
    }

    /// Appends a `mod_watch` step for each state that listens to a state that made changes, or that
    /// owes such a reaction. Each listener reacts at most once.
    fn add_listeners(&mut self) {
        self.listening = true;
        let mut listeners = std::mem::take(&mut self.low.listeners);
        listeners.retain(|(_, source)| {
            self.result_of(*source).is_some_and(|source| source.report.has_changes())
        });
        let triggered = listeners.into_iter().map(|(listener, _)| listener);

        let mut added = BTreeSet::new();
        for listener in triggered.chain(self.owed_listeners()) {
            if added.insert(listener) {
                self.listener_origins.insert(self.low.states.len(), listener);
                let mut state = State::clone(&self.low.states[listener]);
                state.id = format!("listener_{}", state.id);
                state.function = "mod_watch".into();
                // The reaction has no requisites, so their defects do not concern it.
                state.defect = None;
                self.low.steps.push(Step::new(self.low.states.len(), /* is_dry_run */ false));
                self.low.states.push(Arc::new(state));
            }
        }
    }
}
