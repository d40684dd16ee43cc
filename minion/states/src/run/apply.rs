//! The last phase of a state run. Its main loop performs the calls that the state engine requests
//! on this host, and builds the return in Salt's format.

use super::admission::{AdmittedRun, Mode};
use super::aggregate::Aggregate;
use super::condition;
use super::engine::Engine;
use super::events::{StateEvents, problem_with_fire_event};
use super::faults::{FailsAt, state_error};
use super::freeze::FreezeWatch;
use super::last_good::ClusterRun;
use super::live::sources_of_state;
use super::lock::RunLock;
use super::options::RunOptions;
use super::parallel::{POLL_INTERVAL, ParallelStates};
use super::partial;
use super::plan::Observer;
use super::reboot::{self, LoadedRun, Reboots};
use super::rendering::RenderedFiles;
use super::time_limit::Ending;
use super::validate::{argument_warnings, arguments_for};
use jiff::ZonedDateTime;
use saltern_modules::validate::parse_umask;
use saltern_modules::{self as modules, FunctionError, FunctionOutput, find_state};
use saltern_sls::Host;
use saltern_sls::compile::{Low, State};
use saltern_sls::data::{pairs, python_str, to_json};
use saltern_sls::run::{Call, FinishedState, Outcome, Run, StateCall, StateRunOptions};
use saltern_wire::state_run::fails_run;
use saltern_wire::{Map, StateResult, Value};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Salt's return code for a run in which a state failed.
pub(super) const RETCODE_FAILED: i32 = 2;

/// The option that maps state functions, state modules or `*` to the targets of the minions on
/// which those states may run.
const GLOBAL_CONDITIONS: &str = "global_state_conditions";

/// A run whose states are being applied, with everything that lasts from its first state to its
/// last. Applying a plan passes over the states twice, and [`Self::apply`] makes one such pass.
pub(super) struct Applying<'a> {
    pub engine: &'a Engine,
    pub options: &'a RunOptions<'a>,
    pub ending: &'a Ending,
    pub mode: Mode,
    pub lock: Option<RunLock>,
    pub freeze: FreezeWatch,
    pub reboots: Reboots,
    /// The files that the states come from. It is empty in a run that continues after a reboot.
    pub rendered: RenderedFiles,
    /// The run as it may become a last good one, once it has begun to apply SLS files of a cluster.
    pub cluster_run: Option<ClusterRun>,
}

impl<'a> Applying<'a> {
    /// Takes over `run`, and holds its lock from now on.
    pub(super) fn new(run: AdmittedRun<'a>, reboots: Reboots) -> Self {
        let AdmittedRun { engine, options, ending, mode, lock, freeze } = run;
        let rendered = RenderedFiles::default();
        Self { engine, options, ending, mode, lock, freeze, reboots, rendered, cluster_run: None }
    }

    /// Runs the compiled states in `low`, as a dry run if `test` is true. Returns the result in
    /// Salt's format, and the finished run. A run that was `loaded` after a reboot continues.
    ///
    /// Progress is written to the log and to the run's lock file. Each state call goes through
    /// `observer`, which can record it for a plan or check it against one. The run ends early if it
    /// is cancelled.
    pub(super) fn apply(
        &mut self,
        low: Low,
        loaded: Option<LoadedRun>,
        test: bool,
        observer: &mut Observer<'_>,
    ) -> (FunctionOutput, Run) {
        let engine = self.engine;
        let [failhard, aggregate_by_default] =
            ["failhard", "state_aggregate"].map(|name| engine.run_context.option(name) == true);
        let mock = self.mode.mock;
        let total = low.states().count();
        let has_accumulators = low.states().any(|state| state.function == "accumulated");
        let has_global_conditions = !engine.run_context.option(GLOBAL_CONDITIONS).is_null();
        let clock = &engine.host.context.clock;
        let started = clock.monotonic();
        let started_at = engine.run_context.templates.now();

        let mut run = Run::new(low, StateRunOptions { test, failhard, mock });

        // A mock run calls no function, so it can neither make a reaction due nor perform one.
        if !mock {
            engine.load_owed_reactions(&mut run, test);
        }
        let started_at = match loaded {
            Some(loaded) => self.restore_saved_run(loaded, &mut run, observer),
            None => started_at,
        };

        let mut last_progress = String::new();
        let mut saved = 0;
        let mut shown = run.finished().len();
        let mut cleared = run.finished().len();
        let mut aggregate = Aggregate::default();
        let mut events = StateEvents::new(engine, &self.options.call, total, !test && !mock);
        let mut parallel = ParallelStates::default();
        loop {
            parallel.collect(engine, &mut run, observer);
            let next = run.next(clock.monotonic().saturating_sub(started));

            engine.clear_owed_reactions(&run.finished()[cleared..]);
            cleared = run.finished().len();
            engine.show_finished(&run.finished()[shown..]);
            for finished in &run.finished()[shown..] {
                events.send(engine, &finished.state, || return_entry(finished, &started_at, test));
            }
            shown = run.finished().len();

            // The run may be killed while it waits for a parallel state, too.
            if !test && (next.is_some() || !parallel.is_empty()) {
                self.save_partial_results(run.finished(), saved, &started_at);
                saved = run.finished().len();
            }

            let Some(call) = next else {
                if parallel.is_empty() || engine.host.sleep(POLL_INTERVAL).is_err() {
                    break;
                }
                continue;
            };
            if engine.host.is_stopped() {
                break;
            }

            engine.record_results_for_salt(run.finished());

            // Report progress once per state, although a state may need several calls.
            let number = run.finished().len() + 1;
            let progress = run.current().map(|state| {
                format!(
                    "state {number} of {}: {} '{}'",
                    total.max(number),
                    state.full_function(),
                    engine.run_context.secrets.mask(&state.id)
                )
            });

            if let Some(progress) = progress.filter(|progress| *progress != last_progress) {
                tracing::info!("Running {progress}");
                engine.show_started(&progress);
                self.lock.as_ref().inspect(|lock| lock.set_progress(&progress));
                last_progress = progress;
            }

            // A guarded run whose period is over lets its running states finish, and then stops.
            let recording = engine.recording().filter(|_| run.is_between_states());
            if let Some(reason) =
                recording.as_ref().and_then(|one| one.reason_to_stop(&engine.host))
            {
                if parallel.is_empty() {
                    self.ending.end_run(reason);
                }
                drop(engine.host.sleep(POLL_INTERVAL));
                continue;
            }

            // After a freeze, every remaining state fails without running. A state that has begun
            // may make all of its calls, so that its result is true.
            if !test
                && !mock
                && run.is_between_states()
                && let Some(refusal) =
                    self.freeze.refusal(&engine.run_context, self.options.undoes.is_some())
            {
                run.give_up(clock.monotonic().saturating_sub(started), refusal);
                continue;
            }

            if let Some(comment) =
                run.current().and_then(|state| engine.obstacle_to_call(state, &call))
            {
                run.give_up(clock.monotonic().saturating_sub(started), comment);
                continue;
            }

            // Hand a state with `parallel` to another thread, as soon as its function is due.
            let mut warning = None;
            if let Call::State(StateCall { state, .. }) = &call
                && run.is_current_parallel()
            {
                warning = engine.obstacle_to_parallel(state, observer, has_accumulators);
                if warning.is_none() {
                    let result = if parallel.is_full(engine) {
                        engine.host.sleep(POLL_INTERVAL)
                    } else {
                        parallel.start(engine, &mut run, started)
                    };
                    if let Err(failure) = result {
                        run.handle(Outcome::Failed(failure.to_string()));
                    }
                    continue;
                }
            }

            // A run cannot be saved for a reboot while parallel states are running.
            if !parallel.is_empty() && reboot::is_reboot(&call) {
                drop(engine.host.sleep(POLL_INTERVAL));
                continue;
            }

            // Do not aggregate package installations with `failhard` or while a saved plan is
            // enforced, because later states may never run.
            if !test && !mock && !failhard && !has_global_conditions && !observer.enforces_plan() {
                aggregate.install(engine, &run, aggregate_by_default);
            }

            // Perform the call and pass its outcome back to the state engine.
            let performed = match self.intercept_patch_reboot(&call, &run).transpose() {
                Some(report) => report.map(Outcome::State),
                None => engine.perform(call, observer, &self.reboots),
            };
            let mut outcome =
                performed.unwrap_or_else(|failure| Outcome::Failed(failure.to_string()));
            if let (Outcome::State(report), Some(state)) = (&mut outcome, run.current()) {
                aggregate.add_changes_to_report(state, report);
                report.warnings.extend(warning);
            }

            // If the host does reboot, another process continues the run from here.
            if let Some(failure) = self.reboot_if_requested(&run, observer, &started_at) {
                if self.ending.is_signalled() {
                    break;
                }
                saved = 0;
                outcome = Outcome::State(StateResult::failure(failure.to_string()));
            }

            let is_cut_off = self.ending.is_cut_off(&outcome);
            run.handle(outcome);
            if is_cut_off {
                break;
            }
        }

        drop(parallel);
        engine.show_finished(&run.finished()[shown..]);
        if let Some(reason) = self.ending.reason_to_end() {
            run.abandon(clock.monotonic().saturating_sub(started), &reason);
        }

        // Build Salt's return, with one entry per state.
        let mut entries: Vec<&FinishedState> = run.finished().iter().collect();
        entries.sort_by_key(|finished| finished.run_number);
        let mut results = Map::new();
        let mut failed = false;
        for finished in entries {
            let mut entry = return_entry(finished, &started_at, test);
            engine.add_declaration_warnings(finished, &mut entry);
            failed |= fails_run(&entry);
            results.insert(finished.state.tag(), entry);
        }

        // Note which engine ran each state, and which revision of the state tree it came from.
        for FinishedState { state, .. } in run.finished() {
            if engine.run_context.settings.salt.bridge {
                results[&state.tag()]["__engine__"] =
                    if engine.is_bridged(state) { "salt" } else { "saltern" }.into();
            } else if engine.is_bridged(state) {
                results[&state.tag()]["__engine__"] = "python".into();
            }
            if let Some(revision) = engine.revision_of(state) {
                results[&state.tag()]["__revision__"] = revision.into();
            }
        }

        // A dry run lists the commands that templates ran, in the entry of the first state.
        let commands = engine.run_context.notes.take_commands();
        if test
            && !commands.is_empty()
            && let Some(first) = results.values_mut().next()
        {
            first["__template_commands__"] = commands.into();
        }

        (
            FunctionOutput {
                value: results.into(),
                retcode: if failed { RETCODE_FAILED } else { 0 },
            },
            run,
        )
    }

    /// Saves the results of the `finished` states that changed something or failed, if the run is a
    /// job. The first `skipped` states were already considered.
    fn save_partial_results(
        &self,
        finished: &[FinishedState],
        skipped: usize,
        started_at: &ZonedDateTime,
    ) {
        let Some(jid) = self.engine.host.context.job else { return };
        for finished in finished.iter().skip(skipped) {
            if finished.report.has_changes() || finished.report.is_failure() {
                let is_dry_run = false;
                let entry = return_entry(finished, started_at, is_dry_run);
                let secrets = &self.engine.run_context.secrets;
                partial::save(&self.engine.data_dir, secrets, jid, finished.state.tag(), entry);
            }
        }
    }
}

impl Engine {
    /// Performs one call that the state engine requests, such as a state function, a condition or a
    /// sleep before a retry. New secrets are saved first, because the call could reveal them.
    pub(super) fn perform(
        &self,
        call: Call,
        observer: &mut Observer<'_>,
        reboots: &Reboots,
    ) -> Result<Outcome, FunctionError> {
        self.run_context.save_secrets()?;
        Ok(Outcome::Value(match call {
            Call::State(call) if !self.meets_global_conditions(&call.state)? => {
                let comment = "Failed to meet global state conditions. State not called.";
                return Ok(Outcome::State(StateResult {
                    result: None,
                    ..StateResult::unchanged(comment)
                }));
            }
            Call::State(call) => return observer.call(call, reboots).map(Outcome::State),
            Call::Command { line, options } => {
                condition::succeeds(&self.host, &self.run_context.secrets, line, options)?.into()
            }
            Call::Function(call) => self.call_function(&call)?.value,
            Call::Condition(call) => self
                .call_function(&call)
                .map(|returned| (returned.retcode == 0).then_some(returned.value))?
                .into(),
            Call::Exists(path) => self.host.file_type(path)?.is_some().into(),
            Call::Sleep { interval, splay } => {
                // Clear the cached mine results, because a retried state may be waiting for a new
                // value.
                self.run_context.template_data.mine_cache.take();
                let extra = Duration::from_secs(
                    self.run_context.templates.random() % splay.as_secs().saturating_add(1),
                );
                self.host.sleep(interval.saturating_add(extra))?.into()
            }
        }))
    }

    /// Runs the execution function of a condition or a slot, which the tree may override.
    fn call_function(&self, call: &modules::Invocation) -> modules::FunctionResult {
        match self.run_context.call_custom_function(call) {
            Some(result) => result.map_err(super::engine::failed),
            None => {
                // Drop the warnings, because `validate` has already reported them.
                let mut accepted = call.clone();
                modules::unknown_arguments::drop_ignored(&mut accepted);
                modules::call(&self.host, &accepted)
            }
        }
    }

    /// Adds warnings to `entry`, the result of the `finished` state: the faults that the result
    /// does not show, and an invalid `fire_event`.
    fn add_declaration_warnings(&self, finished: &FinishedState, entry: &mut Value) {
        let mut warnings = entry["warnings"].as_array().cloned().unwrap_or_default();
        warnings.extend(self.faults.borrow().warning_for(finished).map(Value::from));
        warnings
            .extend(problem_with_fire_event(&finished.state).map(|error| json!(error.to_string())));
        if !warnings.is_empty() {
            entry["warnings"] = warnings.into();
        }
    }

    /// Returns whether the option `global_state_conditions` lets `state` run on this minion. It
    /// does if it lists no target for the state, or if one of those targets matches.
    ///
    /// Fails if a target is invalid.
    fn meets_global_conditions(&self, state: &State) -> Result<bool, FunctionError> {
        let conditions = self.run_context.option(GLOBAL_CONDITIONS);
        let keys = ["*".into(), state.module.clone(), state.full_function()];
        let listed = keys.iter().filter_map(|key| conditions.get(key));
        let targets = listed.flat_map(|targets| {
            targets.as_array().map_or(std::slice::from_ref(targets), Vec::as_slice)
        });

        let mut matches = Vec::new();
        for target in targets.filter(|target| target.is_string()) {
            let call = modules::Invocation {
                function: "match.compound".into(),
                arguments: vec![target.clone()],
                keywords: Map::new(),
            };
            matches.push(modules::call(&self.host, &call)?.value == true);
        }
        Ok(matches.is_empty() || matches.contains(&true))
    }

    /// Runs one state function, either built in or through the bridge to stock Salt. If the state
    /// sets `reload_pillar` and this is no dry run, discards the pillar so that it is rendered
    /// again.
    pub(super) fn call_state(
        &self,
        call: StateCall,
        reboots: &Reboots,
    ) -> Result<StateResult, FunctionError> {
        let reloads = !call.test && call.state.flag("reload_pillar") == Some(true);
        let reloads_grains = !call.test && call.state.flag("reload_grains") == Some(true);

        let owing = (call.is_owed && !call.test).then(|| Arc::clone(&call.state));
        if let Some(state) = &owing {
            self.begin_owed_attempt(state)?;
        }

        // The reactions to a change are recorded before it is made.
        let reactors = if call.test { &[] } else { call.reactors.as_slice() };
        let promise = self.promise(&call.state, reactors);
        let recording =
            if call.test { None } else { self.record_state(&call.state, promise.stamp) };
        let undoing = self.undoing.borrow().clone();
        let work = || match undoing {
            Some(undo) => self.call_step(&undo, &call),
            None if self.is_bridged(&call.state) => self.call_state_in_salt(call),
            None => self.call_built_in(call, reboots),
        };
        let mut report = self.with_promises(std::slice::from_ref(&promise), || {
            self.with_recording(recording.as_slice(), work)
        });
        if let Some(recording) = recording {
            recording.finish(&self.host, report.as_mut().unwrap_or(&mut StateResult::failure("")));
        }
        if let Some(state) = &owing {
            self.end_owed_attempt(state);
        }
        let report = report?;
        self.review_promise(&promise, &report);

        if reloads_grains {
            self.run_context.reload_grains()?;
        }
        if reloads {
            self.run_context.forget_pillar();
        }
        Ok(report)
    }

    /// Runs a built-in state function, or its watch handler if `changed` lists watched states that
    /// have changed.
    ///
    /// Fails if the function has no watch handler but needs one.
    fn call_built_in(
        &self,
        StateCall { state, arguments, test, changed, required, .. }: StateCall,
        reboots: &Reboots,
    ) -> Result<StateResult, FunctionError> {
        // For a listener, `state.function` is `mod_watch`. The chunk still has the function with
        // which the state was declared.
        let name = format!("{}.{}", state.module, python_str(&state.chunk["fun"]));
        let cannot_react = || {
            FunctionError::Failed(format!(
                "{name} does not support watch or listen; use onchanges instead"
            ))
        };
        let function = find_state(&name).ok_or_else(cannot_react)?;

        // `runas` and `umask` apply to the whole call, unless the function takes them as
        // parameters.
        let [runas, umask] = ["runas", "umask"].map(|key| {
            let value = arguments
                .get(key)
                .filter(|value| !value.is_null() && !function.has_parameter(key))?;
            Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        });
        let umask = match umask.map(|text| parse_umask(&text).ok_or(text)).transpose() {
            Ok(umask) => umask,
            // Salt's comment ends with a line break.
            Err(text) => return Ok(StateResult::failure(format!("Invalid umask: {text}\n"))),
        };

        let kept = self.faults.borrow().kept_by(&state);
        let mut arguments = arguments_for(function, arguments);
        arguments.extend(related_state_arguments(
            &state,
            changed.as_deref().unwrap_or_default(),
            &required,
            &kept,
        ));

        arguments.extend(reboots.argument_for(&state));

        self.run_context.template_data.begin_function(&state.chunk);
        self.host.set_login(runas, umask);
        let report = self.showing(sources_of_state(&state), || match changed {
            Some(_) => function.run_watch(&self.host, &arguments, test),
            None => Some(function.run(&self.host, &arguments, test)),
        });
        self.host.set_login(None, None);

        let mut report = report.ok_or_else(cannot_react)?;
        let ignored = argument_warnings(function, &state, &arguments);
        report.warnings.extend(ignored.iter().map(ToString::to_string));
        if !kept.is_empty() {
            report.warnings.push("`clean` keeps the files of states that cannot succeed".into());
        }

        // A template that calls functions on the host cannot be fully rendered before the run, so
        // its error is recorded as a fault only now.
        if report.is_failure() && self.run_context.template_data.has_broken_template.get() {
            let error = state_error(&state, &report.comment);
            self.faults.borrow_mut().add(&state, FailsAt::Itself, &error);
        }
        Ok(report)
    }
}

/// Builds the hidden arguments that describe related states to a state function.
///
/// - `__reqs__` names the watched states that changed.
/// - `__dependents__` names the states into which `file.accumulated` feeds its text.
/// - `__required__` holds the required file states, whose files `clean` must keep, and the further
///   `kept` paths.
fn related_state_arguments(
    state: &State,
    changed: &[Arc<State>],
    required: &[Arc<State>],
    kept: &[String],
) -> [(String, Value); 3] {
    let dependents = [state.list("require_in"), state.list("watch_in")].concat();
    let dependents = dependents
        .into_iter()
        .map(|item| python_str(&pairs(&item).pop().map_or(item, |(_, target)| target)));
    let required_files =
        required.iter().filter(|other| other.module == "file" && state.flag("clean") == Some(true));
    let chunk = |other: &Arc<State>| {
        other.chunk.iter().map(|(key, value)| (key.clone(), to_json(value))).collect::<Map>()
    };
    let kept = kept.iter().map(|path| Map::from_iter([("name".to_owned(), json!(path))]));
    [
        (
            "__reqs__".into(),
            changed.iter().map(|other| format!("{}: {}", other.module, other.id)).collect(),
        ),
        ("__dependents__".into(), dependents.collect()),
        ("__required__".into(), required_files.map(chunk).chain(kept).collect()),
    ]
}

/// Builds the entry for one finished state in Salt's return. `started_at` is the time at which the
/// run started.
fn return_entry(finished: &FinishedState, started_at: &ZonedDateTime, test: bool) -> Value {
    let start_time = started_at.time().wrapping_add(finished.started);
    finished.return_entry(&start_time.strftime("%H:%M:%S.%6f").to_string(), test)
}
