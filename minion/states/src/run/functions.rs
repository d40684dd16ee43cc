//! The execution functions `state.*`, and the entry point for direct calls of `pillar.*` and
//! `config.*`.

use super::engine::{Engine, RunWarnings, failed};
use super::lock::RunLock;
use super::reboot::PendingReboot;
use super::test_mode::{must_really_apply, reject_ambiguous_test};
use saltern_modules::validate::parse_umask;
use saltern_modules::{
    self as modules, Args, ArgumentError, FunctionError, FunctionOutput, FunctionResult, Invocation,
};
use saltern_sls::compile::High;
use saltern_sls::data::{self, from_json, to_json};
use saltern_sls::run::mask;
use saltern_sls::top::{self, SlsSelection};
use saltern_sls::{Document, Error, Renderer};
use saltern_wire::catalog::{self, Runner};
use saltern_wire::plan::AT_KEYWORD;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;

/// Salt's return code for a state tree that does not compile.
const RETCODE_COMPILE: i32 = 1;

/// Salt's return code for a pillar that does not render.
const RETCODE_PILLAR: i32 = 5;

/// The reason why a `state.*` function ended before any state ran.
enum StateRunError {
    /// Error messages and a return code. As in Salt, the messages become the function's return
    /// value.
    Messages(Vec<String>, i32),
    /// An ordinary failure of the function, such as an invalid argument.
    Failure(FunctionError),
}

impl From<Vec<Error>> for StateRunError {
    fn from(errors: Vec<Error>) -> Self {
        Self::Messages(errors.iter().map(ToString::to_string).collect(), RETCODE_COMPILE)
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
fn refuse(message: impl ToString) -> StateRunError {
    StateRunError::Messages(vec![message.to_string()], RETCODE_COMPILE)
}

impl Engine {
    /// Runs an execution function with access to the state tree and pillar.
    ///
    /// Fails if the function is unknown, its arguments are invalid, or it fails. As in Salt, a
    /// state tree that does not compile is reported in an `Ok` value with a non-zero return code.
    pub fn call(&self, call: &Invocation) -> FunctionResult {
        // Functions that the engine does not implement go to the modules.
        let entry = catalog::find(&call.function);
        let Some(entry) = entry.filter(|entry| entry.runner == Runner::Engine) else {
            // Pass the minion's own `saltenv` as the default for a call that names none.
            let mut call = call.clone();
            if entry.is_some_and(|entry| entry.has_parameter("saltenv")) {
                call.keywords.insert("__env__".into(), self.run_context.environment().into());
            }
            let sources = saltern_wire::live::sources_of(&call.function);
            return self.showing(sources, || modules::call_directly(&self.host, &call));
        };

        let args = Args::bind(entry.parameters, &call.arguments, &call.keywords)?;

        // Only a direct call gets here, so no state or template can replace the minion's program
        // or run a cloud driver.
        match entry.name {
            saltern_wire::binary::UPGRADE => return self.upgrade(&args),
            saltern_wire::cloud::driver::INSPECT => return self.inspect_machines(&args),
            saltern_wire::cloud::driver::CHANGE => return self.change_machines(&args),
            _ => {}
        }

        // These functions have arguments with the names of run options, but with other meanings.
        let has_own_meanings = entry.name == "pillar.filter_by"
            || entry.name.starts_with("slsutil.")
            || entry.name.starts_with("publish.")
            || entry.name.starts_with("event.");
        if !has_own_meanings {
            self.apply_call_options(&args)?;
        }
        if matches!(entry.name, "pillar.items" | "pillar.data") && args.rest().is_empty() {
            self.choose_environment_of_pillar_items(&args)?;
        }
        if let Some(result) = modules::limits::divert(&self.host, call) {
            return result;
        }

        match call.function.strip_prefix("state.") {
            Some("running") => {
                Ok(Value::from_iter(RunLock::holder(&self.data_dir).map_err(failed)?).into())
            }

            // Compare a dry run of Saltern with a dry run of stock Salt.
            Some("shadow") => self.shadow(&args),
            // Run the checks in the state tree's test files against this host.
            Some("check") => self.run_checks(&args),
            Some("disable") => self.set_disabled(&args, true),
            Some("enable") => self.set_disabled(&args, false),
            Some("list_disabled") => Ok(self.list_disabled().into()),
            Some("list_owed") => self.list_owed(),
            Some("dismiss_owed") => self.dismiss_owed(&args),
            Some("request") => self.request(&args),
            Some("check_request") => self.check_request(&args),
            Some("clear_request") => self.clear_request(&args),
            Some("run_request") => self.run_request(&args),
            Some(verb) => self.run_states(verb, &args),
            // Functions such as `pillar.items` mask their values unless `unmask` is set.
            None => {
                let mut returned = modules::call(&self.host, call)?;
                let is_shown = match entry.name {
                    "pillar.keys" | "pillar.ls" | "pillar.obfuscate" => true,
                    "pillar.raw" => args.flag("unmask", true)?,
                    "pillar.items" | "pillar.data" if args.rest().is_empty() => {
                        args.flag("unmask", self.run_context.option("pillar_mask_output") == false)?
                    }
                    _ => !entry.has_parameter("unmask") || args.flag("unmask", false)?,
                };
                if !is_shown {
                    mask(&mut returned.value);
                }
                Ok(returned)
            }
        }
    }

    /// Applies Salt's rule for `pillar.items`: `saltenv` selects the pillar environment only if the
    /// minion itself has `pillarenv_from_saltenv`, and not because of the cluster's setting.
    fn choose_environment_of_pillar_items(&self, args: &Args) -> Result<(), ArgumentError> {
        let follows_saltenv = self.run_context.option("pillarenv_from_saltenv") == true;
        let mut options = self.run_context.options.borrow_mut();
        let saltenv = options.insert("saltenv".into(), Value::Null).unwrap_or_default();
        if follows_saltenv && args.text("pillarenv")?.is_none() {
            options.insert("pillarenv".into(), saltenv);
        }
        Ok(())
    }

    /// Copies the call's `saltenv`, `pillarenv`, `test`, `failhard`, `mock` and `pillar` arguments
    /// into the options of the run.
    pub(super) fn apply_call_options(&self, args: &Args) -> Result<(), ArgumentError> {
        let mut options = self.run_context.options.borrow_mut();
        for name in ["saltenv", "pillarenv"] {
            options.extend(args.text(name)?.map(|text| (name.to_owned(), text.into())));
        }

        if options.get("pillarenv_from_saltenv") == Some(&true.into())
            && args.text("pillarenv")?.is_none()
            && let Some(saltenv) = args.text("saltenv")?
        {
            options.insert("pillarenv".into(), saltenv.into());
        }

        reject_ambiguous_test(args)?;
        self.run_context.call_failhard.set(args.optional_flag("failhard")?);
        self.run_context.call_state_events.set(args.optional_flag("state_events")?);
        for name in ["test", "failhard"] {
            options.extend(args.optional_flag(name)?.map(|flag| (name.to_owned(), flag.into())));
        }

        // `state.single` would otherwise pass these arguments of the run on to its state.
        args.reject_keyword("mock", "pass test=True for a dry run")?;
        for name in ["localconfig", "pillar_enc"] {
            args.reject_keyword(name, "it is not supported, so remove it")?;
        }
        self.run_context.is_mocked.set(args.flag("mock", false)?);

        if let Some(pillar) = args.get("pillar") {
            let pillar = pillar.as_object().ok_or_else(|| {
                ArgumentError("argument pillar must be a mapping, such as '{port: 80}'".into())
            })?;
            self.run_context.pillar_override.replace(pillar.clone());
        }

        Ok(())
    }

    /// Runs the function `state.<verb>`, and returns the errors that keep its run from starting as
    /// its value.
    pub(super) fn run_states(&self, verb: &str, args: &Args) -> FunctionResult {
        let result = match self.pending_reboot() {
            Some(pending) => self.continue_run(verb, args, &pending),
            None => self.run_state_function(verb, args),
        };

        // Rendering fails in some obscure way if the time limit stops one of its commands.
        let mut result = result.map_err(|error| match self.reason_to_end() {
            Some(reason) => refuse(format!("No further state was run, because {reason}")),
            None => error,
        });
        self.clear_time_limit();
        if let Ok(returned) = &mut result {
            self.add_health(args, returned);
        }

        result.or_else(|error| match error {
            StateRunError::Messages(messages, retcode) => {
                Ok(FunctionOutput { value: messages.into(), retcode })
            }
            StateRunError::Failure(failure) => Err(failure),
        })
    }

    /// Checks whether the grain `state_runs_disabled` forbids the call of `state.<verb>`. Returns
    /// Salt's result for a disabled highstate, or `None` if the run may start.
    ///
    /// Fails if an SLS that the call names is disabled. Also fails for a disabled highstate that is
    /// a plan, a deployment or `startup_states`, whose job must not be recorded as a success.
    fn check_disabled(&self, verb: &str, args: &Args) -> Result<Option<Value>, StateRunError> {
        let is_unattended = verb == "plan" || must_really_apply(verb, args);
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
        if !is_checked {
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
        let message = "Salt highstate run is disabled. To re-enable, run state.enable highstate";
        if is_unattended {
            return Err(refuse(message));
        }
        Ok(Some(json!({"name": message, "result": "False", "comment": "Disabled"})))
    }

    /// Returns whether the result of `state.<verb>` must leave out the states that succeeded
    /// without changes, because of the argument `terse` or the setting `state_data`.
    fn is_terse(
        &self,
        verb: &str,
        args: &Args,
        renderer: &Renderer,
    ) -> Result<bool, ArgumentError> {
        if !matches!(verb, "apply" | "sls" | "highstate" | "test") {
            return Ok(false);
        }

        let call = Invocation {
            function: "config.option".into(),
            arguments: vec!["state_data".into()],
            keywords: Map::new(),
        };
        let setting = renderer.call(&self.run_context.environment(), &call).and_then(Result::ok);
        Ok(args.flag("terse", false)?
            || setting.is_some_and(|value| value.as_str() == Some("terse")))
    }

    /// Runs the function `state.<verb>`. Takes the run lock, renders and compiles the states, and
    /// applies them. The `show_*` verbs return an intermediate result instead.
    fn run_state_function(&self, verb: &str, args: &Args) -> Result<FunctionOutput, StateRunError> {
        // The `sls` verbs must not fall back on the top file as `apply` and `test` do. A permission
        // for `state.sls` does not allow a highstate.
        for (name, needed) in [("mods", verb.contains("sls")), ("id_", verb == "sls_id")] {
            if needed && args.get(name).is_none() {
                return Err(ArgumentError(format!("missing required argument {name}")).into());
            }
        }

        // The master that opens a job turns `at` into the job's revisions.
        if verb == "plan" && args.get(AT_KEYWORD).is_some() && self.host.context.job.is_none() {
            let message = "argument at works only in a job; use `saltern plan --at`";
            return Err(ArgumentError(message.into()).into());
        }

        if let Some(result) = self.check_disabled(verb, args)? {
            return Ok(result.into());
        }

        if matches!(verb, "test" | "plan" | "request") {
            self.run_context.options.borrow_mut().insert("test".into(), true.into());
        }

        // Take the run lock, unless the function only shows data or is `concurrent`.
        let exclusive = !verb.starts_with("show_") && !args.flag("concurrent", false)?;

        // With `queue`, wait for the lock instead of failing. Plans, deployments and jobs that were
        // kept for this minion do so by default.
        let runs_after = self.run_context.location.runs_after.as_deref();
        let queues_by_default = matches!(verb, "plan" | "apply_plan" | "deploy")
            || runs_after.is_some()
            || self.run_context.option("state_queue") == true;
        let queue = exclusive && args.flag("queue", queues_by_default)?;
        if queue {
            let earlier = runs_after.unwrap_or_default();
            RunLock::wait_for_jobs(&self.data_dir, &self.host, earlier).map_err(refuse)?;
        }
        let lock = if exclusive {
            match RunLock::acquire(&self.data_dir, &self.host, verb, queue) {
                Ok(lock) => Some(lock),
                Err(busy) => return self.left_out_while_busy(verb).ok_or_else(|| refuse(busy)),
            }
        } else {
            None
        };

        self.start_time_limit(args)?;

        // Load the pillar, which may put the minion into blackout or test mode.
        let pillar_error = |failure: FunctionError| {
            StateRunError::Messages(vec![failure.to_string()], RETCODE_PILLAR)
        };
        let has_queued =
            (queue && runs_after.is_some()) || lock.as_ref().is_some_and(|lock| lock.has_waited);
        self.run_context.unrestricted_at.take();
        let controls = self.run_context.controls_of_run(verb, has_queued).map_err(pillar_error)?;
        self.inherit_test_mode(verb, args, &controls.map_err(refuse)?).map_err(refuse)?;
        if let Some(left_out) = self.check_freeze(verb).map_err(refuse)? {
            return Ok(left_out);
        }

        let renderer = self.renderer().map_err(pillar_error)?;
        if verb == "show_top" {
            return Ok(by_environment(&self.select_sls(&renderer, args, false)?).into());
        }

        // Render the SLS into high data.
        self.start_recording_answers(verb, args);
        let mut high = self.render_high_data(verb, &renderer, args)?;
        high.exclude_argument(args.get("exclude").unwrap_or_default());

        let disabled_requisites = self.run_context.option("disabled_requisites");
        let names = disabled_requisites
            .as_array()
            .map_or(std::slice::from_ref(&disabled_requisites), Vec::as_slice);
        high.disable_requisites(names.iter().filter_map(Value::as_str).map(Into::into).collect());
        if verb != "single" {
            high.disable_functions(self.disabled_runs());
        }

        if matches!(verb, "show_sls" | "show_highstate") {
            return Ok(to_json(&high.show()?).into());
        }

        // Compile it into ordered low chunks. `state.sls_id` keeps only one ID.
        let mut low = high.compile()?;
        if let Some(id) = args.text("id_")? {
            low.retain_id(&id);
            if low.states().next().is_none() {
                return Err(refuse(format!("No matches for ID '{id}' found in these SLS")));
            }
        }

        match verb {
            "show_low_sls" | "show_lowstate" => Ok(to_json(&low.show()).into()),
            "show_states" => Ok(distinct(low.states().map(|state| &state.sls)).into()),
            _ => {
                self.validate(&low)?;
                self.prepare_reboots(&low, args, lock.is_some())?;
                if !self.run_context.is_mocked.get() {
                    self.prefetch(&low, &renderer)?;
                }

                let is_terse = self.is_terse(verb, args, &renderer)?;
                let mut returned = self.run_as(verb, args, low, lock.as_ref()).map_err(refuse)?;
                if is_terse {
                    remove_unchanged_states(&mut returned.value);
                }
                self.warn_if_frozen_or_held(&mut returned);
                self.report_answers();
                Ok(returned)
            }
        }
    }

    /// Continues the call of `state.<verb>` that requested the reboot `pending`.
    fn continue_run(
        &self,
        verb: &str,
        args: &Args,
        pending: &PendingReboot,
    ) -> Result<FunctionOutput, StateRunError> {
        let queue = true;
        let lock = RunLock::acquire(&self.data_dir, &self.host, verb, queue).map_err(refuse)?;
        lock.set_progress("the end of its reboot");
        let low = self.load_saved_run(pending).map_err(refuse)?;

        // Validation also hands the states that are not built in to stock Salt. That would fail in
        // a run that has been ended, which only reports its results.
        if self.run_context.settings.salt.bridge && self.reason_to_end().is_none() {
            self.validate(&low)?;
        }

        let is_terse = self.is_terse(verb, args, &self.renderer().map_err(refuse)?)?;
        let mut returned = self.finish_saved_run(verb, args, low, &lock);
        if is_terse {
            remove_unchanged_states(&mut returned.value);
        }
        Ok(returned)
    }

    /// Builds the high data for `state.<verb>`. `single`, `high` and `template*` take it from
    /// their arguments. All other verbs render the named SLS or those of the top file.
    fn render_high_data(
        &self,
        verb: &str,
        renderer: &Renderer,
        args: &Args,
    ) -> Result<High, StateRunError> {
        let mut environment = self.run_context.environment();
        let keep_key_order = true;
        let document = match verb {
            "single" => {
                // As in Salt, `__env__` is the environment of the state, and `saltenv` overrides
                // it.
                if args.internal("__env__").is_some() {
                    args.saltenv().clone_into(&mut environment);
                }
                if let Some(umask) = args.text("umask")?
                    && parse_umask(&umask).is_none()
                {
                    return Err(refuse(format!("Invalid umask: {umask}")));
                }

                let is_for_run = |name: &str| matches!(name, "concurrent" | "time_limit");
                let keywords = args.keywords().iter().filter(|(name, _)| !is_for_run(name));
                let arguments: Value =
                    keywords.map(|(name, value)| json!({ name: value })).collect();
                let declaration = json!({
                    args.required_text("name")?: { args.required_text("fun")?: arguments }
                });
                Document::from_data(from_json(&declaration, keep_key_order))
            }
            "high" => {
                Document::from_data(from_json(args.get("data").unwrap_or_default(), keep_key_order))
            }

            // An inline template has an empty SLS name and an empty path.
            "template_str" => {
                let text = args.required_text("tem")?;
                let document = renderer.render_document(
                    &environment,
                    "",
                    "",
                    &text,
                    &data::Value::UNDEFINED,
                )?;
                reject_references_to_files(&document)?;
                document
            }
            "template" => {
                let mut path = args.required_text("tem")?;
                if Path::new(&path).extension().is_none_or(|extension| extension != "sls") {
                    path += ".sls";
                }

                let text = self.host.read_text(&path).map_err(refuse)?.ok_or_else(|| {
                    refuse(format!("Specified SLS {path} on local filesystem cannot be found."))
                })?;
                let document = renderer.render_document(
                    &environment,
                    &path,
                    &path,
                    &text,
                    &data::Value::UNDEFINED,
                )?;
                return Ok(High::from_document(renderer, &environment, Some(&path), &document)?);
            }
            _ => {
                self.require_environment(args.get("mods").is_some()).map_err(refuse)?;
                let can_warn = !verb.starts_with("show_");
                let selection = self.select_sls(renderer, args, can_warn)?;
                if selection.is_empty() && !verb.starts_with("show_") {
                    return Err(refuse(format!(
                        "No top file assigns states to minion {}; add the minion to top.sls, or \
                         specify an SLS name",
                        self.host.context.id
                    )));
                }

                for sls in &selection {
                    self.run_context.load_python(&sls.environment).map_err(refuse)?;
                }
                return Ok(High::gather(renderer, &selection)?);
            }
        };

        Ok(High::from_document(renderer, &environment, None, &document)?)
    }

    /// Returns the environment and name of every SLS that the call renders, including those that
    /// only include others.
    ///
    /// Fails with the first rendering error.
    pub(super) fn reachable_sls(
        &self,
        args: &Args,
    ) -> Result<BTreeSet<(String, String)>, FunctionError> {
        let renderer = self.renderer()?;
        let selection =
            self.select_sls(&renderer, args, false).map_err(|refusal| match refusal {
                StateRunError::Messages(messages, _) => failed(messages.join("\n")),
                StateRunError::Failure(failure) => failure,
            })?;
        for sls in &selection {
            self.run_context.load_python(&sls.environment)?;
        }

        let (reached, errors) = High::reachable_sls(&renderer, &selection);
        errors.first().map_or(Ok(reached), |error| Err(failed(error)))
    }

    /// Returns the SLS that the call names in `mods`. Without `mods`, returns those that the top
    /// file and `master_tops` assign to this minion.
    ///
    /// If the caller `can_warn`, a broken top file of another environment than `base` is only a
    /// warning, unless this host's last highstate had states from that environment.
    fn select_sls(
        &self,
        renderer: &Renderer,
        args: &Args,
        can_warn: bool,
    ) -> Result<Vec<SlsSelection>, StateRunError> {
        if args.get("mods").is_none() {
            let path = args.text("topfn")?.unwrap_or_else(|| top::path(renderer));
            let saltenv = self.run_context.option("saltenv");
            let path = path.trim_start_matches("salt://");
            let may_skip = |environment: &str| can_warn && !self.highstate_has_used(environment);
            let (mut selection, skipped) =
                top::select_skipping(renderer, path, saltenv.as_str(), &may_skip)?;
            for error in skipped {
                self.host.run_data::<RunWarnings>().0.borrow_mut().insert(format!(
                    "This run skipped a broken top file, whose environment the host has not used \
                     so far: {error}"
                ));
            }

            // Add the SLS from `master_tops`, limited to `saltenv` if that is set.
            for (environment, names) in &self.run_context.received_pillar().map_err(refuse)?.tops {
                if !saltenv.is_null() && saltenv != *environment {
                    continue;
                }
                for sls in names {
                    let is_same = |entry: &SlsSelection| {
                        entry.environment == *environment && entry.sls == *sls
                    };
                    if !selection.iter().any(is_same) {
                        selection.push(SlsSelection {
                            environment: environment.clone(),
                            sls: sls.clone(),
                            ..SlsSelection::default()
                        });
                    }
                }
            }

            let whitelist = args.texts("whitelist")?.join(",");
            if !whitelist.is_empty() {
                selection.retain(|entry| whitelist.split(',').any(|name| name == entry.sls));
            }
            return Ok(selection);
        }

        // `mods` may be a list, a comma-separated string, or a mix of both.
        let selection = |sls: &str| SlsSelection {
            environment: self.run_context.environment(),
            sls: sls.trim().into(),
            ..SlsSelection::default()
        };
        Ok(args.texts("mods")?.join(",").split(',').map(selection).collect())
    }
}

/// Removes the states that succeeded without changes from `results`, the return of a run.
fn remove_unchanged_states(results: &mut Value) {
    if let Some(states) = results.as_object_mut() {
        states.retain(|_, state| state["result"] != true || state["changes"] != json!({}));
    }
}

/// Fails if the inline template `document` has a declaration that refers to other files. Salt does
/// not allow those there.
fn reject_references_to_files(document: &Document) -> Result<(), StateRunError> {
    for key in ["include", "exclude", "extends"] {
        if data::pairs(&document.data).iter().any(|(name, _)| name.as_str() == Some(key)) {
            return Err(refuse(format!(
                "The '{key}' declaration found on '<template-str>' is invalid when rendering \
                 single templates"
            )));
        }
    }
    Ok(())
}

/// Groups SLS names by environment, in the format of `state.show_top`. As in Salt, a name appears
/// once for each matching target that lists it.
fn by_environment(selection: &[SlsSelection]) -> Value {
    let names = |environment: &str| -> Value {
        let entries = selection.iter().filter(|entry| entry.environment == environment);
        entries.map(|entry| entry.sls.clone()).collect()
    };
    selection
        .iter()
        .map(|entry| (entry.environment.clone(), names(&entry.environment)))
        .collect::<Map>()
        .into()
}

/// Returns `names` as a JSON array without duplicates, in their original order.
fn distinct<'a>(names: impl Iterator<Item = &'a String>) -> Value {
    let mut seen = BTreeSet::new();
    names.filter(|name| seen.insert(*name)).cloned().collect()
}
