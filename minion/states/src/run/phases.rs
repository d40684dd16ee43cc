//! Takes a call of `state.<verb>` through the phases of a state run (ADR 122).
//!
//! ```text
//!   RunOptions ── admit ─▶ AdmittedRun ── Rendering ─▶ ReadyStates ── Applying ─▶ Salt's return
//!        │                                                               ▲
//!        └── after a reboot: lock, and load the saved run ───────────────┘
//! ```
//!
//! Each phase needs the value that the one before it returns, and owns what it changes. The
//! [`Engine`] has only what templates and functions can reach in every phase.

use super::admission::{Admission, AdmittedRun, Mode};
use super::apply::Applying;
use super::engine::Engine;
use super::freeze::FreezeWatch;
use super::last_good::ClusterRun;
use super::lock::RunLock;
use super::options::RunOptions;
use super::reboot::{PendingReboot, Reboots};
use super::rendering::{Rendered, Rendering};
use super::time_limit::Ending;
use saltern_modules::{ArgumentError, FunctionError, FunctionOutput, FunctionResult, Invocation};
use saltern_sls::{Error, Renderer};
use saltern_wire::state_run::RETCODE_LEFT_OUT;
use saltern_wire::{Map, Value};
use serde_json::json;

/// Salt's return code for a state tree that does not compile.
pub(super) const RETCODE_COMPILE: i32 = 1;

/// Salt's return code for a pillar that does not render.
const RETCODE_PILLAR: i32 = 5;

/// The reason why a `state.*` function ended before any state ran.
pub(super) enum StateRunError {
    /// Error messages and a return code. As in Salt, the messages become the function's return
    /// value.
    Messages(Vec<String>, i32),
    /// The errors of a state tree that does not render or compile. They become messages too.
    Tree(Vec<Error>),
    /// An ordinary failure of the function, such as an invalid argument.
    Failure(FunctionError),
}

impl From<Vec<Error>> for StateRunError {
    fn from(errors: Vec<Error>) -> Self {
        Self::Tree(errors)
    }
}

impl From<Error> for StateRunError {
    fn from(error: Error) -> Self {
        vec![error].into()
    }
}

impl From<ArgumentError> for StateRunError {
    fn from(error: ArgumentError) -> Self {
        Self::Failure(error.into())
    }
}

/// Returns the error for a run that is rejected with `message` and Salt's return code for a compile
/// error.
pub(super) fn refuse(message: impl ToString) -> StateRunError {
    StateRunError::Messages(vec![message.to_string()], RETCODE_COMPILE)
}

/// Returns the error for a run whose pillar cannot be rendered or fetched.
pub(super) fn pillar_error(failure: FunctionError) -> StateRunError {
    StateRunError::Messages(vec![failure.to_string()], RETCODE_PILLAR)
}

/// The end of a state run.
pub(super) struct FinishedRun {
    /// The function's result. The errors that kept the run from starting are its value.
    pub result: FunctionResult,
    /// Whether a signal to the job's process has stopped the run.
    pub is_signalled: bool,
}

/// The parts of a run that are still needed after its last state.
#[derive(Default)]
struct Remains {
    /// The run as it may become a last good one, if it has applied SLS files of a cluster.
    cluster_run: Option<ClusterRun>,
    lock: Option<RunLock>,
}

impl Remains {
    fn of(applying: &mut Applying<'_>) -> Self {
        Self { cluster_run: applying.cluster_run.take(), lock: applying.lock.take() }
    }
}

impl Engine {
    /// Runs the function `state.<verb>` with `options`, or continues it after its reboot.
    pub(super) fn run_states(&self, options: &RunOptions<'_>) -> FinishedRun {
        let mut ending = Ending::new(self.host.clone());
        let mut remains = Remains::default();
        let result = match self.pending_reboot() {
            Some(pending) => self.continue_run(options, &mut ending, &pending, &mut remains),
            None => self.start_run(options, &mut ending, &mut remains),
        };

        // Rendering fails in some obscure way if the time limit stops one of its commands.
        let mut result = result.map_err(|error| match ending.reason_to_end() {
            Some(reason) => refuse(format!("No further state was run, because {reason}")),
            None => error,
        });
        ending.clear_time_limit();

        // A run that may still be undone keeps other runs out during its health checks.
        drop(self.checkpoint(&ending));
        if !self.recording().is_some_and(|recording| recording.may_be_undone()) {
            self.conclude(&ending, result.as_mut().ok());
            remains.lock = None;
        }
        if let Ok(returned) = &mut result {
            self.add_health(options, returned);
        }
        self.conclude(&ending, result.as_mut().ok());
        drop(remains.lock);

        let has_succeeded = result.as_ref().is_ok_and(|returned| returned.retcode == 0);
        if let Some(succeeded) = remains.cluster_run.filter(|_| has_succeeded) {
            self.record_good_run(succeeded);
        }

        let is_over_ssh = self.run_context.is_over_ssh();
        let result = result.or_else(|error| match error {
            StateRunError::Tree(errors) => {
                let texts = errors.iter().map(|error| {
                    if is_over_ssh { error.in_salt_words() } else { error.to_string() }
                });
                Ok(FunctionOutput { value: texts.collect(), retcode: RETCODE_COMPILE })
            }
            // Scripts around `salt-ssh` expect a heading, and the cause in the second item.
            StateRunError::Messages(messages, RETCODE_PILLAR) if is_over_ssh => {
                let mut lines = vec!["Pillar failed to render with the following messages:"];
                for message in &messages {
                    lines.push(message.trim_start_matches("Pillar failed to render: "));
                }
                Ok(FunctionOutput { value: lines.into(), retcode: RETCODE_PILLAR })
            }
            StateRunError::Messages(messages, retcode) => {
                Ok(FunctionOutput { value: messages.into(), retcode })
            }
            StateRunError::Failure(failure) => Err(failure),
        });
        FinishedRun { result, is_signalled: ending.is_signalled() }
    }

    /// Admits a new run, renders its states and applies them. The `show_*` verbs return an
    /// intermediate result instead. Sets `remains` if it has run states.
    fn start_run(
        &self,
        options: &RunOptions<'_>,
        ending: &mut Ending,
        remains: &mut Remains,
    ) -> Result<FunctionOutput, StateRunError> {
        let run = match self.admit(options, ending)? {
            Admission::Admitted(run) => run,
            Admission::Skipped(value) => {
                return Ok(FunctionOutput { value, retcode: RETCODE_LEFT_OUT });
            }
        };

        let rendering = Rendering::new(&run)?;
        let states = match rendering.render()? {
            Rendered::Ready(states) => states,
            Rendered::Shown(result) => return Ok(result.into()),
        };
        let is_terse = self.is_terse(options, &rendering.renderer);

        let is_startup = options.is_startup || self.run_context.location.is_startup;
        let mut applying = Applying::new(run, Reboots::new(states.low(), is_startup));
        let mut returned = applying.run(states).map_err(refuse)?;
        *remains = Remains::of(&mut applying);

        if is_terse {
            remove_unchanged_states(&mut returned.value);
        }
        if options.verb != "dismiss_leftovers" {
            self.run_context.report_warnings(&mut returned.value);
        }
        applying.warn_if_frozen(&mut returned);
        self.report_answers();
        Ok(returned)
    }

    /// Continues the run that requested the reboot `pending`. It was admitted and rendered before
    /// that reboot. Sets `remains` like [`Self::start_run`].
    fn continue_run(
        &self,
        options: &RunOptions<'_>,
        ending: &mut Ending,
        pending: &PendingReboot,
        remains: &mut Remains,
    ) -> Result<FunctionOutput, StateRunError> {
        let queue = true;
        let lock =
            RunLock::acquire(&self.data_dir, &self.host, options.verb, queue).map_err(refuse)?;
        lock.set_progress("the end of its reboot");
        self.resume_recording(options, ending, pending.jid).map_err(|error| {
            refuse(format!("The run cannot continue after the reboot: {error}"))
        })?;
        let (low, loaded) = self.load_saved_run(pending, ending).map_err(refuse)?;

        // Validation also hands the states that are not built in to Python. That would fail in
        // a run that has been ended, which only reports its results.
        if ending.reason_to_end().is_none()
            && self.run_context.python_may_have(|own| own.has_modules_in("_states"))
        {
            self.validate(&low)?;
        }
        let is_terse = self.is_terse(options, &self.renderer().map_err(refuse)?);

        let run = AdmittedRun {
            engine: self,
            options,
            ending,
            mode: Mode::of(self, options),
            lock: Some(lock),
            freeze: FreezeWatch::default(),
        };
        let mut applying = Applying::new(run, Reboots::continued(&low, &loaded));
        let mut returned = applying.finish_saved_run(low, loaded);
        *remains = Remains::of(&mut applying);

        if is_terse {
            remove_unchanged_states(&mut returned.value);
        }
        self.run_context.report_warnings(&mut returned.value);
        Ok(returned)
    }

    /// Returns whether the result must leave out the states that succeeded without changes, because
    /// of the argument `terse` or the setting `state_data`.
    fn is_terse(&self, options: &RunOptions<'_>, renderer: &Renderer) -> bool {
        let Some(is_requested) = options.terse else { return false };

        let call = Invocation {
            function: "config.option".into(),
            arguments: vec!["state_data".into()],
            keywords: Map::new(),
        };
        let setting = renderer.call(&self.run_context.environment(), &call).and_then(Result::ok);
        is_requested || setting.is_some_and(|value| value.as_str() == Some("terse"))
    }
}

/// Removes the states that succeeded without changes from `results`, the return of a run.
fn remove_unchanged_states(results: &mut Value) {
    if let Some(states) = results.as_object_mut() {
        states.retain(|_, state| state["result"] != true || state["changes"] != json!({}));
    }
}
