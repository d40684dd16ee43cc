//! The states of an orchestration, as pure functions.
//!
//! ```text
//!   Call ── prepare ──▶ Work ── (the engine performs it) ──▶ Finished ── conclude ──▶ Outcome
//!
//!   salt.state, salt.function                      one job
//!   the same with `ssh: True`                      one job for the `orchestration_minion`
//!   salt.runner, salt.wheel, parallel_runners      runner calls
//!   salt.wait_for_event                            a wait for events
//!   test.*                                         evaluated in place
//!   other states, conditions and slots             one job for the `orchestration_minion`
//! ```
//!
//! **Invariants.** Nothing is kept between [`prepare`] and [`conclude`], so they may run on
//! different masters. Comments and changes are Salt's, and further explanations are warnings. An
//! outcome has at most [`RESULT_BYTES_MAX`] bytes, whatever the minions return.

mod delegated;
mod job;
mod results;
mod runners;
mod size;
mod ssh;
#[cfg(test)]
mod tests;
mod wait;

pub(crate) use delegated::with_full_result;
pub(crate) use job::{plain_request, with_keywords};
pub(crate) use results::JobResults;
pub(crate) use size::{RESULT_BYTES_MAX, list};
pub(crate) use wait::EventWait;

use job::JobStep;
use saltern_api_types::SubmitJobRequest;
use saltern_sls::compile::{CHECKED_PILLAR, Low, State, is_global_argument};
use saltern_sls::run::{COMMAND_OPTIONS, Call, Outcome, StateCall, called_functions};
use saltern_wire::args::{Args, ArgumentError};
use saltern_wire::catalog::Parameter;
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::test_states::{self, Inputs, TestState};
use saltern_wire::text::{plural, truncate_bytes};
use saltern_wire::{JobId, Map, StateResult, Value, salt_states};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of problems that [`check`] lists, so that they fit on a screen.
const PROBLEMS_MAX: usize = 20;

/// The facts about an orchestration on which its states depend.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Surroundings<'a> {
    /// The setting `orchestration_minion`.
    pub(crate) minion: Option<&'a str>,
    /// The argument `pillar` of the call that started the orchestration.
    pub(crate) pillar: &'a Map,
    /// The argument `pillarenv` of that call.
    pub(crate) pillarenv: Option<&'a str>,
    /// A random number, for `test.configurable_test_state`.
    pub(crate) random: u64,
    /// Whether a rule or a schedule has started the orchestration.
    pub(crate) is_automatic: bool,
}

/// The work that the engine must perform for one call of a run.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Work {
    /// The call needs no work, and has this outcome.
    Done(Outcome),
    /// Opens a job, and waits for its end.
    Job {
        /// The job to open.
        request: Box<SubmitJobRequest>,
        /// The time after which the engine stops waiting, if there is a limit.
        deadline: Option<Duration>,
    },
    /// Starts all these calls at once, and waits for their results.
    Runners(Vec<RunnerCall>),
    /// Waits for events.
    WaitForEvent(EventWait),
    /// Waits before a state is retried.
    Sleep {
        /// The minimum time to wait.
        interval: Duration,
        /// The upper limit of a random time that is added to the interval.
        splay: Duration,
    },
}

/// The way in which a piece of [`Work`] has ended.
#[derive(Debug)]
pub(crate) enum Finished {
    /// The job has ended, or its deadline has passed.
    Job(JobResults),
    /// The job was not opened, because its target matches no minion.
    NoMinions,
    /// The work was refused for good, with this message.
    Refused(String),
    /// The id and the result of each runner call, in the order of [`Work::Runners`].
    Runners(Vec<(JobId, Result<Value, String>)>),
    /// All events have been seen, or the time has run out.
    Events {
        /// The ids that [`EventWait::observe`] has collected.
        seen: Vec<Value>,
        /// The time that the wait took.
        waited: Duration,
        /// Whether events were deleted before the wait had read them.
        has_gap: bool,
    },
    /// The wait before a retry is over.
    Slept,
}

/// One call of a state function, with its arguments parsed.
enum Task {
    Done(StateResult),
    Job(Box<JobStep>),
    Runner(RunnerCall),
    /// The calls of `salt.parallel_runners`, each with its ID.
    Parallel(Vec<(String, RunnerCall)>),
    Wait(EventWait),
    /// The job with which the orchestration minion runs the state.
    Delegated(Box<SubmitJobRequest>),
}

/// Checks all states of an orchestration before the first one runs.
///
/// Fails with one message for each invalid state, which names its file, line and ID. The values of
/// a state with `__slot__:` arguments are checked only when it runs.
pub(crate) fn check(low: &Low, surroundings: &Surroundings<'_>) -> Result<(), Vec<String>> {
    let mut problems = Vec::new();
    for state in low.states() {
        if let Err(problem) = check_state(state, surroundings) {
            problems.push(describe(state, &problem));
        }
    }

    for state in low.listening_states().filter(|state| state.module == "salt") {
        let problem = ArgumentError("it cannot react to listen; use onchanges instead".into());
        problems.push(describe(state, &problem));
    }

    problems.dedup();
    let omitted = problems.len().saturating_sub(PROBLEMS_MAX);
    if omitted > 0 {
        problems.truncate(PROBLEMS_MAX);
        problems.push(format!("The orchestration has {}", plural(omitted, "more invalid state")));
    }
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}

/// Returns the work for `call`, which belongs to `state`.
pub(crate) fn prepare(call: &Call, state: &State, surroundings: &Surroundings<'_>) -> Work {
    let delegated = match call {
        Call::State(call) => {
            return match parse(call, surroundings) {
                Ok(task) => task.into_work(),
                Err(problem) => Work::Done(Outcome::Failed(describe(state, &problem))),
            };
        }
        Call::Sleep { interval, splay } => {
            return Work::Sleep { interval: *interval, splay: *splay };
        }
        Call::Command { line, options } => delegated::command(line, options),
        Call::Function(call) | Call::Condition(call) => call.clone().into_indirect(),
        Call::Exists(path) => delegated::exists(path),
    };

    match delegated::request(delegated, surroundings) {
        Ok(request) => Work::Job { request, deadline: None },
        Err(problem) => Work::Done(Outcome::Failed(describe(state, &problem))),
    }
}

/// Returns the outcome of `call`, whose work has ended as `finished`.
pub(crate) fn conclude(
    call: &Call,
    state: &State,
    surroundings: &Surroundings<'_>,
    finished: Finished,
) -> Outcome {
    let outcome = match (call, finished) {
        (_, Finished::Refused(reason)) => Err(reason),
        (Call::Sleep { .. }, _) => Ok(Outcome::Value(Value::Null)),
        (Call::State(call), finished) => parse(call, surroundings)
            .map_err(|problem| problem.0)
            .and_then(|task| task.conclude(state, surroundings, finished))
            .map(|result| Outcome::State(size::bounded(result))),
        (
            Call::Command { .. } | Call::Function(_) | Call::Condition(_) | Call::Exists(_),
            finished,
        ) => delegated::value_of(call, surroundings, finished).map(Outcome::Value),
    };
    outcome.unwrap_or_else(|reason| Outcome::Failed(describe(state, &ArgumentError(reason))))
}

/// Returns whether the entry of `state` in Salt's return has a `__jid__`, which is the id of its
/// last job or runner call.
pub(crate) fn reported_jid(state: &State) -> bool {
    state.module != "test"
        && !["salt.parallel_runners", "salt.wait_for_event"]
            .contains(&state.full_function().as_str())
}

impl Task {
    fn into_work(self) -> Work {
        match self {
            Self::Done(result) => Work::Done(Outcome::State(size::bounded(result))),
            Self::Job(step) => {
                let JobStep { request, deadline, over_ssh, .. } = *step;
                Work::Job { request: over_ssh.unwrap_or_else(|| Box::new(request)), deadline }
            }
            Self::Runner(call) => Work::Runners(vec![call]),
            Self::Parallel(calls) => {
                Work::Runners(calls.into_iter().map(|(_, call)| call).collect())
            }
            Self::Wait(wait) => Work::WaitForEvent(wait),
            Self::Delegated(request) => Work::Job { request, deadline: None },
        }
    }

    /// Returns the result of `state`. Fails with the reason if the state could not run at all.
    fn conclude(
        self,
        state: &State,
        surroundings: &Surroundings<'_>,
        finished: Finished,
    ) -> Result<StateResult, String> {
        match (self, finished) {
            (Self::Job(step), finished) if step.over_ssh.is_some() => {
                ssh::conclude(*step, surroundings, finished)
            }
            (Self::Job(step), Finished::Job(results)) => step.conclude(results),
            (Self::Job(step), Finished::NoMinions) => Ok(step.without_minions(state)),
            (Self::Runner(call), Finished::Runners(mut results)) if results.len() == 1 => {
                Ok(runners::conclude(&call, results.remove(0)))
            }
            (Self::Parallel(calls), Finished::Runners(results)) if results.len() == calls.len() => {
                Ok(runners::conclude_parallel(calls, results))
            }
            (Self::Wait(wait), Finished::Events { seen, waited, has_gap }) => {
                let mut result = wait.conclude(seen, waited);
                if has_gap && result.result == Some(false) {
                    result.warnings.push(EVENTS_DELETED.into());
                }
                Ok(result)
            }
            (Self::Delegated(_), finished) => delegated::result_of(surroundings, finished),
            (
                Self::Done(_) | Self::Job(_) | Self::Runner(_) | Self::Parallel(_) | Self::Wait(_),
                _,
            ) => Err(OTHER_WORK.into()),
        }
    }
}

/// The reason why a state fails whose work was started by a build that reads it differently.
const OTHER_WORK: &str = "another version of Saltern has started this state differently; check \
                          what it has done, and start the orchestration again";

/// The warning of a wait that has failed and has not been able to read all events.
const EVENTS_DELETED: &str = "events were deleted before this state had read them, and the missing \
                              ones may be among them; raise keep_events_seconds or \
                              keep_events_bytes";

/// The maximum number of `attempts` of a `retry`. A new leader replays a state's attempts in a time
/// that grows with the square of their number.
const ATTEMPTS_MAX: u64 = 1000;

/// Checks what can be known about `state` before it runs.
fn check_state(state: &State, surroundings: &Surroundings<'_>) -> Result<(), ArgumentError> {
    let retry = state.chunk.get("retry").map(saltern_sls::data::to_json).unwrap_or_default();
    if let Some(attempts) = retry["attempts"].as_u64().filter(|number| *number > ATTEMPTS_MAX) {
        return Err(ArgumentError(format!(
            "`retry` has {attempts} attempts, but an orchestration allows at most {ATTEMPTS_MAX}; \
             use fewer attempts with a longer `interval`"
        )));
    }

    if has_commands(state)
        || !state.list("creates").is_empty()
        || !called_functions(state).is_empty()
    {
        delegated::minion(surroundings)?;
    }

    let call = StateCall {
        state: Arc::new(state.clone()),
        arguments: state.arguments(),
        test: false,
        changed: None,
        required: Vec::new(),
        reactors: Vec::new(),
        is_owed: false,
    };
    let has_slots = call.arguments.values().any(|value| value.to_string().contains("\"__slot__:"));
    if has_slots && state.module == "salt" {
        bind_salt(&call, salt_function(&state.function)?.parameters).map(drop)
    } else if has_slots {
        Ok(())
    } else {
        parse(&call, surroundings).map(drop)
    }
}

/// Returns whether `state` has a condition or a check that runs a command or a function.
fn has_commands(state: &State) -> bool {
    let mut entries = ["onlyif", "unless", "check_cmd"].into_iter().flat_map(|key| state.list(key));
    entries.any(|entry| {
        let entry = saltern_sls::data::to_json(&entry);
        entry.is_string() || entry.is_object()
    })
}

/// One of the `salt.*` state functions.
struct SaltFunction {
    parameters: &'static [Parameter],
    parse: Parser,
}

/// A function that parses the bound arguments of a `salt.*` state.
type Parser = fn(&Args, &StateCall) -> Result<Task, ArgumentError>;

/// Returns the function `salt.<name>`. Fails if there is none.
fn salt_function(name: &str) -> Result<SaltFunction, ArgumentError> {
    let parameters = salt_states::parameters_of(name)?;
    let parse: Parser = match name {
        "state" => job::parse_state,
        "function" => job::parse_function,
        "runner" => |args, call| runners::parse(Client::Runner, args, call),
        "wheel" => |args, call| runners::parse(Client::Wheel, args, call),
        "parallel_runners" => runners::parse_parallel,
        _ => wait::parse,
    };
    Ok(SaltFunction { parameters, parse })
}

/// Parses the arguments of `call`.
fn parse(call: &StateCall, surroundings: &Surroundings<'_>) -> Result<Task, ArgumentError> {
    match call.state.module.as_str() {
        "salt" => {
            let function = salt_function(&call.state.function)?;
            let args = bind_salt(call, function.parameters)?;
            let mut task = (function.parse)(&args, call)?;

            // If a rule or a schedule has started the orchestration, no operator is there to repeat
            // a step that fails because its host is busy. So the step waits instead.
            if let Task::Job(step) = &mut task
                && surroundings.is_automatic
            {
                step.queue_by_default(&args);
            }

            if let Task::Job(step) = &mut task
                && args.flag("ssh", false)?
            {
                step.over_ssh = Some(ssh::request(step, &args, surroundings)?);
            }
            Ok(task)
        }
        "test" => evaluate_test_state(call, surroundings).map(Task::Done),
        _ => delegated::request(delegated::state(call, surroundings), surroundings)
            .map(Task::Delegated),
    }
}

/// Binds the arguments of a `salt.*` state, and refuses those that would have no effect.
fn bind_salt(call: &StateCall, parameters: &[Parameter]) -> Result<Args, ArgumentError> {
    let has_no_effect = |name: &&str| {
        call.arguments.get(*name).is_some_and(|value| !value.is_null())
            && !has_commands(&call.state)
    };
    if let Some(name) = ["runas", "runas_password", "umask"].into_iter().find(has_no_effect) {
        return Err(ArgumentError(format!(
            "argument {name} would not reach the function that this state calls; pass it under \
             `kwarg`, or set it in the states that the minions apply"
        )));
    }
    bind(call, parameters)
}

/// Binds the arguments of `call`, except for those that the run itself handles.
fn bind(call: &StateCall, parameters: &[Parameter]) -> Result<Args, ArgumentError> {
    let named = || parameters.iter().filter(|parameter| parameter.is_single());
    let takes_keywords = named().count() < parameters.len();
    let has_command_options = has_commands(&call.state) && !takes_keywords;

    let mut arguments = call.arguments.clone();
    if let Some(environment @ Value::String(_)) = arguments.get("saltenv").cloned() {
        arguments.insert("__env__".into(), environment);
    }
    arguments.retain(|name, _| {
        let is_for_run = is_global_argument(name)
            || (has_command_options && COMMAND_OPTIONS.contains(&name.as_str()));
        !is_for_run || named().any(|parameter| parameter.name == name.as_str())
    });

    Args::bind(parameters, &[], &arguments).map_err(|problem| {
        let names: Vec<&str> = named().map(|parameter| parameter.name).collect();
        ArgumentError(format!("{problem}; the function's arguments are {}", names.join(", ")))
    })
}

/// Returns the result of a `test.*` state, or of its reaction to `watch` or `listen`.
fn evaluate_test_state(
    call: &StateCall,
    surroundings: &Surroundings<'_>,
) -> Result<StateResult, ArgumentError> {
    let function =
        TestState::find(&format!("test.{}", declared_function(call))).ok_or_else(|| {
            let names = test_states::ALL.map(|state| state.name).join(", ");
            ArgumentError(format!("there is no such test state; use one of {names}"))
        })?;

    let verdict = match &call.changed {
        Some(changed) => {
            let changed = changed.iter().map(|other| format!("{}: {}", other.module, other.id));
            let mut reaction = call.clone();
            reaction.arguments.insert("__reqs__".into(), changed.collect());
            test_states::watch(&bind(&reaction, function.parameters)?)?
        }
        None => {
            let args = bind(call, function.parameters)?;
            let pillar = args.internal(CHECKED_PILLAR).and_then(Value::as_object).cloned();
            let inputs = Inputs { random: surroundings.random, pillar: pillar.unwrap_or_default() };
            (function.evaluate)(&args, &inputs)?
        }
    };
    Ok(verdict.into_result(call.test))
}

/// Returns the function with which the state of `call` was declared. The state's own field says
/// `mod_watch` in a reaction to `listen`.
fn declared_function(call: &StateCall) -> &str {
    call.arguments.get("fun").and_then(Value::as_str).unwrap_or(&call.state.function)
}

/// Returns the result of a dry run for a state that would have acted.
fn would(comment: String) -> Task {
    Task::Done(StateResult { result: None, ..StateResult::unchanged(comment) })
}

/// Returns the message for a `problem` of `state`, with the state's file, line and ID.
fn describe(state: &State, problem: &ArgumentError) -> String {
    let message = format!("state '{}' ({}): {problem}", state.id, state.full_function());
    truncate_bytes(&state.location.error(message).to_string(), RESULT_BYTES_MAX / 32)
}
