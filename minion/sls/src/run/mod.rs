//! One run of a low state, without I/O: it says what to call next, and is told what came of it.
//!
//! ```text
//!   while let Some(call) = run.next(now) { run.handle(perform(call)) }
//!
//!   each state:  requisites → onlyif, unless, creates → slots → function → check_cmd → retry → mod_watch
//!   at the end:  mod_watch of the states that listen
//! ```
//!
//! **Invariants.** The same outcomes give the same calls. With `test`, every [`Call::State`] is one
//! that only looks.
//!
//! **Caveats.** States run one after the other, also those that say `parallel`.

mod conditions;
mod requisites;
mod slot;
mod visit;

pub use conditions::functions_of;

use crate::compile::{Low, State, Step};
use saltern_wire::function::Invocation;
use saltern_wire::{Map, StateResult, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use visit::Visit;

/// What the caller has to do.
#[derive(Debug, Clone)]
pub enum Call {
    /// Runs a state function. The outcome is [`Outcome::State`].
    State(StateCall),
    /// Runs a line in a shell; the value is whether it succeeded, or null if it could not be
    /// started.
    Command {
        /// The line.
        line: String,
        /// Keyword arguments of `cmd.retcode`.
        options: Map,
    },
    /// Runs an execution function; the value is its own.
    Function(Invocation),
    /// The same for a condition: the value is null if the retcode is not 0.
    Condition(Invocation),
    /// The value is whether this path exists.
    Exists(String),
    /// Waits before another attempt; any value will do.
    Sleep {
        /// At least so long.
        interval: Duration,
        /// And a random part of this.
        splay: Duration,
    },
}

/// One call of a state function.
#[derive(Debug, Clone)]
pub struct StateCall {
    /// The state.
    pub state: Arc<State>,
    /// Its chunk, with slots filled in.
    pub arguments: Map,
    /// It must only look.
    pub test: bool,
    /// If its reaction to `watch` or `listen` is meant: the watched states that changed.
    pub changed: Option<Vec<Arc<State>>>,
    /// The states that it requires.
    pub required: Vec<Arc<State>>,
}

/// What came of a [`Call`].
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// Of a state function.
    State(StateResult),
    /// Of any other call.
    Value(Value),
    /// The call could not be made. That fails its state.
    Failed(String),
}

/// A state that is done.
#[derive(Debug, Clone)]
pub struct Finished {
    /// The state; for a reaction to `listen`, a copy named `listener_ID`.
    pub state: Arc<State>,
    /// Its result.
    pub report: StateResult,
    /// Whether its requisites let it run.
    pub ran: bool,
    /// The commands of its conditions that were run.
    pub commands: Vec<String>,
    /// When it began, by the times given to [`Run::next`].
    pub started: Duration,
    /// How long it took.
    pub duration: Duration,
}

/// How states are run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// Only look.
    pub test: bool,
    /// Stop at the first failed state, unless that says otherwise.
    pub failhard: bool,
}

/// A run under way.
pub struct Run {
    low: Low,
    options: Options,
    /// The current step, and whether it is a reaction to `listen`.
    step: usize,
    listening: bool,
    /// When the current step began, and the outcomes of its calls so far.
    started: Option<Duration>,
    outcomes: Vec<Outcome>,
    /// By state: the report of its trial, and its position in `finished`.
    trials: BTreeMap<usize, StateResult>,
    positions: BTreeMap<usize, usize>,
    finished: Vec<Finished>,
}

impl Run {
    /// A run before its first state.
    pub fn new(low: Low, options: Options) -> Self {
        let (outcomes, trials, positions, finished) = Default::default();
        Self {
            low,
            options,
            step: 0,
            listening: false,
            started: None,
            outcomes,
            trials,
            positions,
            finished,
        }
    }

    /// The call that is due, the same one until [`Run::handle`] has its outcome; `None` when the
    /// run is over.
    pub fn next(&mut self, now: Duration) -> Option<Call> {
        loop {
            if self.step == self.low.steps.len() && !self.listening {
                self.add_listeners();
            }

            let step = self.low.steps.get(self.step)?;
            let started = *self.started.get_or_insert(now);
            let state = self.low.states[step.state].clone();
            let mut visit = Visit::new(self, step);
            let (report, ran) = match visit.perform() {
                Ok(done) => done,
                Err(call) => return Some(*call),
            };

            let commands = visit.commands;
            self.finish(Finished {
                state,
                report,
                ran,
                commands,
                started,
                duration: now.saturating_sub(started),
            });
        }
    }

    /// Takes the outcome of the call that [`Run::next`] gave.
    pub fn handle(&mut self, outcome: Outcome) {
        self.outcomes.push(outcome);
    }

    /// The state that the due call belongs to.
    pub fn current(&self) -> Option<&Arc<State>> {
        self.low.steps.get(self.step).map(|step| &self.low.states[step.state])
    }

    /// The current state and those right behind it, as far as their requisites already let them
    /// run.
    pub fn upcoming(&self) -> impl Iterator<Item = &State> {
        let certain = |step: &&Step| {
            !step.trial
                && !self.listening
                && step.needs.iter().all(|(_, state)| self.positions.contains_key(state))
                && matches!(self.verdict(step), requisites::Verdict::Run)
        };

        self.low.steps[self.step..]
            .iter()
            .take_while(certain)
            .map(|step| &*self.low.states[step.state])
    }

    /// The states that are done, in order.
    pub fn finished(&self) -> &[Finished] {
        &self.finished
    }

    fn result_of(&self, state: usize) -> Option<&Finished> {
        self.positions.get(&state).map(|at| &self.finished[*at])
    }

    fn finish(&mut self, finished: Finished) {
        let Step { state, trial, .. } = self.low.steps[self.step];
        (self.step, self.started, self.outcomes) = (self.step + 1, None, Vec::new());
        if trial {
            self.trials.insert(state, finished.report);
            return;
        }

        if finished.report.is_failure()
            && !self.options.test
            && finished.state.flag("failhard").unwrap_or(self.options.failhard)
        {
            self.step = self.low.steps.len();
        }

        self.positions.insert(state, self.finished.len());
        self.finished.push(finished);
    }

    fn add_listeners(&mut self) {
        self.listening = true;
        let mut added = BTreeSet::new();
        for (listener, source) in std::mem::take(&mut self.low.listeners) {
            if self.result_of(source).is_some_and(|source| source.report.has_changes())
                && added.insert(listener)
            {
                let mut state = State::clone(&self.low.states[listener]);
                (state.id, state.function) = (format!("listener_{}", state.id), "mod_watch".into());
                self.low.steps.push(Step {
                    state: self.low.states.len(),
                    trial: false,
                    needs: BTreeSet::new(),
                });
                self.low.states.push(Arc::new(state));
            }
        }
    }
}
