//! Runs the states that set `parallel` on threads of their own.
//!
//! An engine belongs to one thread, so each such state gets a new one. That engine starts with a
//! copy of the run's options, grains, pillar, secrets and environment variables, and reads the same
//! revisions. As with Salt's processes, nothing that the state changes in this copy reaches the
//! other states.
//!
//! **Invariant.** No thread outlives its run.

use super::STACK_BYTES;
use super::engine::{Engine, RunLocation, failed};
use super::plan::{Observations, Observer};
use super::reboot::Reboots;
use saltern_modules::{Context, FunctionError, StopGuard};
use saltern_sls::Renderer;
use saltern_sls::compile::State;
use saltern_sls::data::to_json;
use saltern_sls::run::{DetachedState, Outcome, Run};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The interval at which a waiting run checks whether a parallel state has finished.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The maximum number of parallel states that run at once. Each needs a thread and several file
/// descriptors, of which a process usually has 1,024.
const RUNNING_MAX: usize = 64;

/// The parallel states of one run that have been started and not collected yet.
#[derive(Default)]
pub(super) struct ParallelStates(Vec<Worker>);

/// The thread of one parallel state.
struct Worker {
    state: DetachedState,
    thread: JoinHandle<WorkerOutput>,
    /// The channel that holds the guard of the thread's engine. Dropping it stops the state.
    stopper: UnboundedReceiver<StopGuard>,
}

/// Everything that the thread of a parallel state hands back to the run.
struct WorkerOutput {
    run: Run,
    observations: Observations,
    /// The strings that the state's templates derived from secrets.
    secrets: Vec<String>,
    /// The warnings for the whole run, such as the mistakes in the state's templates.
    warnings: BTreeSet<String>,
}

impl Worker {
    /// Tells the state to stop, and returns its thread.
    fn stop(self) -> JoinHandle<WorkerOutput> {
        drop(self.stopper);
        self.thread
    }
}

impl ParallelStates {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether another state has to wait, because of the option `state_max_parallel` or
    /// [`RUNNING_MAX`].
    pub(super) fn is_full(&self, engine: &Engine) -> bool {
        let configured = engine.run_context.option("state_max_parallel").as_u64();
        self.0.len() >= RUNNING_MAX
            || configured.is_some_and(|max| max > 0 && self.0.len() as u64 >= max)
    }

    /// Detaches the current state from `run` and starts it on a new thread. `run_started` is the
    /// time on the monotonic clock from which the run counts.
    ///
    /// Fails if the pillar is unavailable. The state then stays in `run`.
    pub(super) fn start(
        &mut self,
        engine: &Engine,
        run: &mut Run,
        run_started: Duration,
    ) -> Result<(), FunctionError> {
        let create_engine = engine.copy_for_thread()?;
        let Some((state, mut own_run)) = run.detach() else { return Ok(()) };

        let (stopper_sender, stopper) = unbounded_channel();
        let work = move || {
            let engine = create_engine();
            drop(stopper_sender.send(engine.host.stop_guard()));

            let clock = &engine.host.context.clock;
            let mut observer = Observer::without_plan(&engine);
            let reboots = Reboots::default();
            while let Some(call) = own_run.next(clock.monotonic().saturating_sub(run_started))
                && !engine.host.is_stopped()
            {
                let outcome = engine.perform(call, &mut observer, &reboots);
                own_run.handle(outcome.unwrap_or_else(|error| Outcome::Failed(error.to_string())));
            }

            let secrets = engine.run_context.secrets.hidden();
            let warnings = engine.run_context.notes.take_warnings();
            WorkerOutput {
                run: own_run,
                observations: observer.into_observations(),
                secrets,
                warnings,
            }
        };

        let thread = std::thread::Builder::new().name("states".into()).stack_size(STACK_BYTES);
        match thread.spawn(work) {
            Ok(thread) => self.0.push(Worker { state, thread, stopper }),
            Err(error) => {
                tracing::error!(%error, "cannot start a thread for a parallel state; lower \
                                         state_max_parallel");
                run.attach(state, None);
            }
        }
        Ok(())
    }

    /// Passes the results of the states that have finished to `run` and `observer`.
    pub(super) fn collect(&mut self, engine: &Engine, run: &mut Run, observer: &mut Observer<'_>) {
        for worker in self.0.extract_if(.., |worker| worker.thread.is_finished()) {
            let output = worker.thread.join().ok();
            run.attach(worker.state, output.as_ref().map(|output| &output.run));
            if let Some(output) = output {
                engine.run_context.secrets.hide(output.secrets);
                observer.add(output.observations);
                for warning in output.warnings {
                    engine.run_context.notes.warn(warning);
                }
            }

            // The state may have changed the host, so the run must forget what it knows about it.
            drop(engine.host.change(|| Ok(())));
        }
    }
}

impl Drop for ParallelStates {
    /// Stops the remaining states, and lets each finish the file that it is writing.
    fn drop(&mut self) {
        let threads: Vec<_> = self.0.drain(..).map(Worker::stop).collect();
        for thread in threads {
            drop(thread.join());
        }
    }
}

impl Engine {
    /// Returns the warning for a state that sets `parallel` but has to run in turn, or `None` if it
    /// can run on another thread. `has_accumulators` is whether the run uses `file.accumulated`.
    pub(super) fn obstacle_to_parallel(
        &self,
        state: &State,
        observer: &Observer<'_>,
        has_accumulators: bool,
    ) -> Option<String> {
        let reason = if observer.enforces_plan() {
            "a plan is checked against one change at a time"
        } else if self.is_bridged(state) {
            "the Python bridge runs one state at a time"
        } else if self.faults.borrow().has(state) {
            "it is expected to fail"
        } else if has_accumulators && state.module == "file" {
            "the file states of this run share accumulators"
        } else {
            return None;
        };
        Some(format!("The state did not run in parallel, because {reason}"))
    }

    /// Returns a function that creates a copy of this engine on the thread that calls it.
    ///
    /// Fails if the pillar or the revisions are unavailable.
    fn copy_for_thread(&self) -> Result<impl FnOnce() -> Self + Send + use<>, FunctionError> {
        let run_context = &self.run_context;
        let minion = self.renderer()?.minion_for_copy();
        let grains = Arc::new(to_json(&minion.grains).as_object().cloned().unwrap_or_default());
        let context = Context { grains, ..self.host.context.clone() };
        let mut settings = run_context.settings.without_fetching();
        run_context.roots.pin(&mut settings);
        let revisions = run_context.remote.as_ref().map(|remote| remote.revisions().cloned());
        let revisions = revisions.transpose().map_err(failed)?;
        let location = RunLocation { revisions, ..run_context.location.clone() };

        let options = run_context.template_data.options().clone();
        let pillar_override = run_context.template_data.pillar_override.borrow().clone();
        let pillar = Rc::unwrap_or_clone(run_context.received_pillar()?);
        let secrets = run_context.secrets.hidden();
        let variables = self.host.run_env();
        let recording = run_context.answers.recording.get().cloned();
        let known_stamps = self.known_stamps.clone();
        let faults = self.faults.clone();
        let undo_recording = self.recording.clone();
        let share_modules = run_context.bridged.share_modules();

        Ok(move || {
            let mut engine = Self::at(context, settings, location);
            engine.known_stamps = known_stamps;
            engine.faults = faults;
            engine.recording = undo_recording;
            for (name, value) in variables {
                engine.host.set_variable(name, value);
            }

            let copy = &engine.run_context;
            share_modules(&copy.bridged);
            if let Some(recording) = recording {
                copy.answers.recording.get_or_init(|| recording);
            }
            copy.template_data.restore_options(options);
            copy.template_data.pillar_override.replace(pillar_override);
            copy.secrets.hide(secrets);
            copy.secrets.set_named(pillar.secrets.clone());
            copy.template_data.master_pillar.replace(Some(Rc::new(pillar)));
            copy.template_data.renderer.replace(Some(Renderer::new(
                copy.files(),
                copy.templates.clone(),
                &minion,
            )));
            engine
        })
    }
}
