//! The loop of a run: performs the engine's calls on this host, and gives Salt's return.

use super::aggregate::Aggregate;
use super::check::arguments_for;
use super::condition;
use super::engine::{Engine, TemplateCommands};
use super::functions::{MASK, mask};
use super::lock::RunLock;
use super::plan::Observer;
use jiff::Zoned;
use saltern_modules::{self as modules, FunctionError, Returned, find_state};
use saltern_sls::Host;
use saltern_sls::compile::{Low, State};
use saltern_sls::data::{pairs, text, to_json};
use saltern_sls::run::{Call, Finished, Options, Outcome, Run, StateCall};
use saltern_wire::{Map, StateResult, Value};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Salt's retcode of a run with a failed state.
const RETCODE_FAILED: i32 = 2;

impl Engine {
    pub(super) fn apply(
        &self,
        low: Low,
        lock: Option<&RunLock>,
        test: bool,
        observer: &mut Observer<'_>,
    ) -> (Returned, Run) {
        let [failhard, aggregates] =
            ["failhard", "state_aggregate"].map(|name| self.sources.option(name) == true);
        let total = low.states().count();
        let clock = &self.host.context.clock;
        let began = clock.monotonic();
        let began_at = self.sources.templates.now();

        let mut run = Run::new(low, Options { test, failhard });
        let mut announced = String::new();
        let mut aggregate = Aggregate::default();
        while let Some(call) =
            run.next(clock.monotonic().saturating_sub(began)).filter(|_| !self.host.is_stopped())
        {
            self.note_for_salt(run.finished());
            let number = run.finished().len() + 1;
            let progress = run.current().map(|state| {
                format!(
                    "state {number} of {}: {} '{}'",
                    total.max(number),
                    state.full_function(),
                    self.sources.secrets.mask(&state.id)
                )
            });

            if let Some(progress) = progress.filter(|progress| *progress != announced) {
                tracing::info!("Running {progress}");
                lock.inspect(|lock| lock.tell(&progress));
                announced = progress;
            }

            // With `failhard`, or under a plan, no later state is certain to run.
            if !test && !failhard && !observer.is_guarded() {
                aggregate.install(&self.host, &run, aggregates);
            }

            let mut outcome = self
                .perform(call, observer)
                .unwrap_or_else(|failure| Outcome::Failed(failure.to_string()));
            if let (Outcome::State(report), Some(state)) = (&mut outcome, run.current()) {
                aggregate.credit(state, report);
            }

            run.handle(outcome);
        }

        let entries = run.finished().iter().enumerate();
        let mut results: Map = entries
            .map(|(number, finished)| {
                (finished.state.tag(), entry(number, finished, &began_at, test))
            })
            .collect();

        for Finished { state, .. } in run.finished() {
            if self.sources.settings.salt.bridge {
                results[&state.tag()]["__engine__"] =
                    if self.is_bridged(state) { "salt" } else { "saltern" }.into();
            }
            if let Some(revision) = self.revision_of(state) {
                results[&state.tag()]["__revision__"] = revision.into();
            }
        }

        let commands = self.host.kept::<TemplateCommands>().0.take();
        if let Some(first) = results.values_mut().next().filter(|_| test && !commands.is_empty()) {
            first["__template_commands__"] = commands.into();
        }

        let failed = run.finished().iter().any(|finished| finished.report.is_failure());
        (Returned { value: results.into(), retcode: if failed { RETCODE_FAILED } else { 0 } }, run)
    }

    fn perform(&self, call: Call, observer: &mut Observer<'_>) -> Result<Outcome, FunctionError> {
        self.sources.keep_secrets()?;
        Ok(Outcome::Value(match call {
            Call::State(call) => return observer.call(call).map(Outcome::State),
            Call::Command { line, options } => {
                condition::succeeds(&self.host, &self.sources.secrets, line, options)?.into()
            }
            Call::Function(call) => modules::call(&self.host, &call)?.value,
            Call::Condition(call) => modules::call(&self.host, &call)
                .map(|returned| (returned.retcode == 0).then_some(returned.value))?
                .into(),
            Call::Exists(path) => self.host.file_type(path)?.is_some().into(),
            Call::Sleep { interval, splay } => {
                // A state that is tried again may be waiting for a mine value.
                self.sources.mined.take();
                let extra = Duration::from_secs(
                    self.sources.templates.random() % splay.as_secs().saturating_add(1),
                );
                self.host.sleep(interval.saturating_add(extra))?.into()
            }
        }))
    }

    pub(super) fn call_state(&self, call: StateCall) -> Result<StateResult, FunctionError> {
        let reloads = !call.test && call.state.flag("reload_pillar") == Some(true);
        let report = if self.is_bridged(&call.state) {
            self.call_state_in_salt(call)
        } else {
            self.call_built_in(call)
        }?;
        if reloads {
            self.sources.forget_pillar();
        }
        Ok(report)
    }

    fn call_built_in(
        &self,
        StateCall { state, arguments, test, changed, required }: StateCall,
    ) -> Result<StateResult, FunctionError> {
        // A listener's own function is `mod_watch`; its chunk has the one that it was declared
        // with.
        let name = format!("{}.{}", state.module, text(&state.chunk["fun"]));
        let cannot_react = || {
            FunctionError::Failed(format!("{name} cannot react to watch or listen; use onchanges"))
        };
        let function = find_state(&name).ok_or_else(cannot_react)?;
        let [runas, umask] = ["runas", "umask"].map(|key| {
            let value =
                arguments.get(key).filter(|value| !value.is_null() && !function.takes(key))?;
            Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        });
        let mut arguments = arguments_for(function, arguments);
        arguments.extend(relations(&state, changed.as_deref().unwrap_or_default(), &required));
        self.sources.begin(&state);
        self.host.set_login(runas, umask);
        let report = match changed {
            Some(_) => function.run_watch(&self.host, &arguments, test),
            None => Some(function.run(&self.host, &arguments, test)),
        };
        self.host.set_login(None, None);
        report.ok_or_else(cannot_react)
    }
}

/// What some functions have to know of other states: `file.accumulated` whom it feeds, `clean`
/// which files to keep.
fn relations(
    state: &State,
    changed: &[Arc<State>],
    required: &[Arc<State>],
) -> [(String, Value); 3] {
    let dependents = [state.list("require_in"), state.list("watch_in")].concat();
    let dependents = dependents
        .into_iter()
        .map(|item| text(&pairs(&item).pop().map_or(item, |(_, target)| target)));
    let kept =
        required.iter().filter(|other| other.module == "file" && state.flag("clean") == Some(true));
    let chunk = |other: &Arc<State>| {
        other.chunk.iter().map(|(key, value)| (key.clone(), to_json(value))).collect::<Map>()
    };
    [
        (
            "__reqs__".into(),
            changed.iter().map(|other| format!("{}: {}", other.module, other.id)).collect(),
        ),
        ("__dependents__".into(), dependents.collect()),
        ("__required__".into(), kept.map(chunk).collect()),
    ]
}

/// One state of the return.
fn entry(number: usize, finished: &Finished, began_at: &Zoned, test: bool) -> Value {
    let Finished { state, report, commands, .. } = finished;
    let mut entry = json!({
        "name": state.name, "changes": report.changes, "result": report.result, "comment": report.comment,
        "__sls__": state.sls, "__run_num__": number,
        "start_time": began_at.time().wrapping_add(finished.started).strftime("%H:%M:%S.%6f").to_string(),
        "duration": finished.duration.as_micros() as f64 / 1000.0,
        "__id__": state.id,
    });

    let hidden = state.flag("no_log") == Some(true);
    let optional = [
        ("__source__", !state.place.file.is_empty(), json!(state.place.to_string())),
        ("__state_ran__", !finished.ran, json!(false)),
        ("__may_run__", report.may_run, json!(true)),
        ("__commands__", test && !hidden && !commands.is_empty(), json!(commands)),
        ("warnings", !report.warnings.is_empty(), json!(report.warnings)),
        ("name", hidden, json!(MASK)),
        ("comment", hidden, json!(MASK)),
    ];

    optional
        .into_iter()
        .filter(|(_, applies, _)| *applies)
        .for_each(|(key, _, value)| entry[key] = value);
    if hidden {
        mask(&mut entry["changes"]);
    }

    entry
}
