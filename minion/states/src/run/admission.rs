//! The first phase of a state run. It takes the run lock, gathers the facts on which the start
//! depends, and acts on the decision of [`decide`].
//!
//! The facts are gathered after the lock, because a run may wait long for it.

use super::controls::RunControls;
use super::engine::Engine;
use super::freeze::FreezeWatch;
use super::lock::{RunLock, is_state_run_in_progress};
use super::options::RunOptions;
use super::phases::{RETCODE_COMPILE, StateRunError, pillar_error, refuse};
use super::start_rules::{Decision, Obstacle, StartFacts, decide};
use super::time_limit::{Ending, TimeLimit};
use saltern_modules::ArgumentError;
use saltern_sls::pillar::blackout_in;
use saltern_wire::Value;
use saltern_wire::fetch::{EnvironmentStop, environment_parameter};
use saltern_wire::freeze::RunSource;
use saltern_wire::plan::{AT_KEYWORD, STAGED_KEYWORD};
use saltern_wire::state_run::HIGHSTATE_DISABLED;
use serde_json::json;

/// The outcome of the admission of a run that has not failed.
pub(super) enum Admission<'a> {
    Admitted(AdmittedRun<'a>),
    /// The run is disabled or left out, and this is the call's result. The note of a freeze is a
    /// string, because a list would be read as compile errors and a mapping as states that ran.
    Skipped(Value),
}

/// A run that may start.
pub(super) struct AdmittedRun<'a> {
    pub engine: &'a Engine,
    pub options: &'a RunOptions<'a>,
    pub ending: &'a Ending,
    pub mode: Mode,
    /// The run lock, unless the run only shows data or is `concurrent`.
    pub lock: Option<RunLock>,
    pub freeze: FreezeWatch,
}

/// The way in which a run calls its state functions. It is fixed once the run is admitted.
#[derive(Clone, Copy)]
pub(super) struct Mode {
    /// Whether the run is a dry run, because of its call or the minion's test mode.
    pub test: bool,
    /// Whether the run calls no state function.
    pub mock: bool,
}

impl Mode {
    /// Returns the mode that `options` and the current `opts` of `engine` give.
    pub(super) fn of(engine: &Engine, options: &RunOptions<'_>) -> Self {
        Self { test: engine.run_context.option("test") == true, mock: options.call.mock }
    }

    /// Returns whether the states may change the host.
    pub(super) fn is_real(self) -> bool {
        !self.test && !self.mock
    }
}

impl Engine {
    /// Admits a new run with `options`, and starts its time limit in `ending`.
    ///
    /// Fails if the run is refused, cannot get the lock, or has no pillar.
    pub(super) fn admit<'a>(
        &'a self,
        options: &'a RunOptions<'a>,
        ending: &'a mut Ending,
    ) -> Result<Admission<'a>, StateRunError> {
        let RunOptions { verb, args, .. } = *options;
        let run_context = &self.run_context;

        // The master that opens a job turns these arguments into the job's revisions.
        for name in [AT_KEYWORD, STAGED_KEYWORD] {
            if verb == "plan" && args.get(name).is_some() && self.host.context.job.is_none() {
                let message =
                    format!("argument {name} works only in a job; use `saltern plan --{name}`");
                return Err(ArgumentError(message).into());
            }
        }

        if let Some(result) = self.check_disabled(options)? {
            return Ok(Admission::Skipped(result));
        }

        let configured_test = run_context.option("test");
        if options.is_always_dry() {
            run_context.template_data.set_option("test", true.into());
        }

        // With `queue`, wait for the lock instead of failing. Plans, deployments and jobs that were
        // kept for this minion do so by default.
        let runs_after = run_context.location.runs_after.as_deref();
        let queues_by_default = matches!(verb, "plan" | "apply_plan" | "deploy")
            || runs_after.is_some()
            || run_context.option("state_queue") == true;

        // So does an automatic job, unless a freeze leaves it out anyway.
        let queues_as_automatic =
            options.queue.is_none() && !queues_by_default && self.may_wait_as_automatic_job();
        if queues_as_automatic
            && is_state_run_in_progress(&self.data_dir)
            && let Some(note) = self.left_out_while_busy(options)
        {
            return Ok(Admission::Skipped(note.into()));
        }

        let queue = options.queue.unwrap_or(queues_by_default || queues_as_automatic);
        if queue {
            let earlier = runs_after.unwrap_or_default();
            RunLock::wait_for_jobs(&self.data_dir, &self.host, earlier).map_err(refuse)?;
        }

        let acquire = || RunLock::acquire(&self.data_dir, &self.host, verb, queue);
        let lock = match options.is_exclusive.then(acquire).transpose() {
            Ok(lock) => lock,
            Err(busy) => {
                let note = self.left_out_while_busy(options).ok_or_else(|| refuse(busy))?;
                return Ok(Admission::Skipped(note.into()));
            }
        };

        if let Some(limit) = TimeLimit::starting_now(self, options.time_limit) {
            ending.enforce_time_limit(limit);
        }

        // Load the pillar, which may put the minion into blackout or test mode.
        let has_waited = lock.as_ref().is_some_and(|lock| lock.has_waited);
        let has_queued = (queue && runs_after.is_some()) || has_waited;
        run_context.unrestricted_at.take();
        let RunControls { controls, was_current_requested } =
            run_context.controls_of_run(verb, has_queued).map_err(pillar_error)?.map_err(refuse)?;

        let test_mode = run_context.test_mode_source(&configured_test, &controls);
        let is_dry_run_only = test_mode.is_some() || run_context.settings.salt.shadow;
        run_context.notes.is_dry_run_only.set(is_dry_run_only);

        let function = format!("state.{verb}");
        let mut facts = StartFacts {
            grains_blackout: blackout_in(&self.host.context.grains),
            test_mode: test_mode
                .filter(|_| options.inherits_test_mode() || options.is_patch_plan()),
            pillar_blackout: controls.blackout,
            ..self.facts_of_call(&function, options)
        };

        let passed = loop {
            match decide(&facts) {
                Decision::AskMaster => {
                    facts.restrictions = Some(run_context.restrictions_at_start())
                }
                Decision::Start { passed } => break passed,
                Decision::StartInTestMode => {
                    // A renderer has its own copy of the options, so templates need a new one.
                    run_context.template_data.set_option("test", true.into());
                    run_context.template_data.renderer.take();
                    break Vec::new();
                }
                Decision::LeaveOut(note) => return Ok(Admission::Skipped(note.into())),
                Decision::Refuse(obstacle, message) => {
                    // Store the blackout, so that it also stops the jobs that ask no master.
                    if obstacle == Obstacle::PillarBlackout && !was_current_requested {
                        drop(run_context.current_controls());
                    }
                    return Err(refuse(message));
                }
            }
        };

        let mode = Mode::of(self, options);
        if has_waited && facts.may_change_host && mode.is_real() {
            self.refuse_if_stopped()?;
        }

        let freeze = FreezeWatch::since(self.host.context.clock.monotonic(), passed);
        Ok(Admission::Admitted(AdmittedRun { engine: self, options, ending, mode, lock, freeze }))
    }

    /// Returns whether the run is that of an automatic job, and can wait for the run lock. A run
    /// that another run has started, directly or through `salt-call`, would wait for ever.
    fn may_wait_as_automatic_job(&self) -> bool {
        self.run_context.location.source.is_automatic()
            && self.host.context.job.is_some_and(|jid| !RunLock::is_held_by(&self.data_dir, jid))
    }

    /// Returns the facts about a call of `function` that are known without its pillar.
    fn facts_of_call<'a>(&'a self, function: &'a str, options: &RunOptions<'_>) -> StartFacts<'a> {
        let context = &self.host.context;
        let runs_states = !options.only_shows() && options.verb != "dismiss_leftovers";
        StartFacts {
            is_job: context.job.is_some(),
            may_change_host: runs_states && Mode::of(self, options).is_real(),
            must_really_apply: options.must_really_apply(),
            is_patch_plan: options.is_patch_plan(),
            is_undo: options.undoes.is_some(),
            is_in_shadow_mode: self.run_context.settings.salt.shadow,
            ..StartFacts::new(&context.id, function, self.run_context.location.source)
        }
    }

    /// Returns the note for a call that cannot get the run lock, if a freeze leaves the run out
    /// anyway. The rollout itself may have the lock, which is not a failure.
    fn left_out_while_busy(&self, options: &RunOptions<'_>) -> Option<String> {
        if matches!(self.run_context.location.source, RunSource::Operator | RunSource::Local) {
            return None;
        }

        let function = format!("state.{}", options.verb);
        let mut facts = self.facts_of_call(&function, options);
        if decide(&facts) == Decision::AskMaster {
            facts.restrictions = Some(self.run_context.restrictions_at_start());
        }

        let Decision::LeaveOut(note) = decide(&facts) else { return None };
        Some(note)
    }

    /// Refuses an automatic run if its environment was rolled back or frozen while the run waited
    /// for the run lock, or if no master can be asked about that.
    ///
    /// The masters withdraw only jobs that have not started, and a job that waits for the lock has
    /// already been accepted. The minion must therefore make this check itself.
    fn refuse_if_stopped(&self) -> Result<(), StateRunError> {
        let is_automatic = self.run_context.location.source.is_automatic();
        let remote = self.run_context.remote.as_ref().filter(|_| is_automatic);
        let Some(remote) = remote else { return Ok(()) };

        let stops = remote.later_stops().map_err(|cause| {
            refuse(format!(
                "Refused: no state was applied, because this run has waited for another, and the \
                 minion cannot check whether its revisions have been rolled back: {cause}; run \
                 the states again once it can reach a master that has a quorum"
            ))
        })?;

        let stop = stops.into_iter().find(|stop| {
            let selected = self.run_context.option(environment_parameter(stop.tree));
            stop.stops_run(self.host.context.job, &selected)
        });
        let Some(EnvironmentStop { tree, environment, .. }) = stop else { return Ok(()) };
        Err(refuse(format!(
            "Refused: no state was applied, because {tree}/{environment} was rolled back or frozen \
             while this run waited; run the states again if they are still needed"
        )))
    }

    /// Checks whether the grain `state_runs_disabled` forbids the call of `state.<verb>`. Returns
    /// Salt's result for a disabled highstate, or `None` if the run may start.
    ///
    /// Fails if an SLS that the call names is disabled. Also fails for a disabled highstate that is
    /// a plan, a deployment or `startup_states`, which need the states to run.
    fn check_disabled(&self, options: &RunOptions<'_>) -> Result<Option<Value>, StateRunError> {
        let RunOptions { verb, args, .. } = *options;
        let is_unattended = verb == "plan" || options.must_really_apply();
        let is_checked = matches!(
            verb,
            "apply"
                | "sls"
                | "highstate"
                | "test"
                | "request"
                | "run_request"
                | "plan"
                | "apply_plan"
                | "deploy"
        );
        if !is_checked || options.undoes.is_some() {
            return Ok(None);
        }

        if args.get("mods").is_some() {
            let names = args.texts("mods")?.join(",");
            let reasons: Vec<String> =
                names.split(',').flat_map(|name| self.reasons_disabled(name.trim())).collect();
            if reasons.is_empty() {
                return Ok(None);
            }
            return Err(StateRunError::Messages(reasons, RETCODE_COMPILE));
        }

        if self.reasons_disabled("highstate").is_empty() {
            return Ok(None);
        }
        if is_unattended {
            return Err(refuse(HIGHSTATE_DISABLED));
        }
        Ok(Some(json!({"name": HIGHSTATE_DISABLED, "result": "False", "comment": "Disabled"})))
    }
}
