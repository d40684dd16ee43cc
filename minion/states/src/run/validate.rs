//! Validates a compiled run before its first state.
//!
//! Anything that is not built in is passed to stock Salt through the bridge. If the bridge is off
//! or cannot help, the run is rejected with an error that names each such feature and its location.

use super::engine::Engine;
use super::limits;
use crate::assess::{FileTemplate, OfflineHost};
use crate::definitions::obstacles;
use saltern_bridge::{CustomModules, needs_daemons};
use saltern_modules::{self as modules, FunctionError, find_state};
use saltern_sls::compile::{Low, State, is_global_argument};
use saltern_sls::data::{is_binary, to_json};
use saltern_sls::run::called_functions;
use saltern_sls::{Error, Minion, Renderer, SourceLocation};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::{Map, Value, salt_states};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The reasons why a state cannot run with built-in functions alone, grouped by what the bridge to
/// stock Salt can do about them.
#[derive(Default)]
pub(super) struct StateProblems {
    /// The problems that the bridge cannot solve.
    fatal: Vec<Error>,
    /// The reasons why stock Salt must run the state itself.
    state_needs_salt: Vec<Error>,
    /// The errors for execution functions that only stock Salt can run, and that the state calls in
    /// its conditions or `__slot__` arguments.
    functions_need_salt: Vec<Error>,
}

impl StateProblems {
    pub(super) fn into_errors(self) -> Vec<Error> {
        [self.fatal, self.state_needs_salt, self.functions_need_salt].concat()
    }
}

impl Engine {
    /// Validates all states of a run before the first one starts, and prepares stock Salt for those
    /// that are not built in.
    ///
    /// Fails with all errors found if a state is invalid, or needs stock Salt while `salt_bridge`
    /// is off.
    pub(super) fn validate(&self, low: &Low) -> Result<(), Vec<Error>> {
        let without_location =
            |failure: FunctionError| vec![SourceLocation::default().error(failure.to_string())];
        let custom_python = self.run_context.custom_python().map_err(without_location)?;
        let renderer = self.renderer().map_err(without_location)?;
        let has_bridge = self.run_context.settings.salt.bridge;

        // In Salt, a state run also installs the tree's beacons. The states do not depend on them.
        for error in obstacles::of_modules(&custom_python) {
            self.run_context.notes.warn(error.to_string());
        }

        let mut errors = Vec::new();
        let mut bridged = Vec::new();
        let mut clean_imports = BTreeSet::new();
        for state in low.states() {
            let problems = self.find_problems(&custom_python, state, renderer.minion());
            if !problems.state_needs_salt.is_empty() {
                bridged.push(state);
            }
            errors.extend(problems.into_errors());

            // Ignore a template that cannot be read. That error is reported when it is fetched.
            errors.extend(
                self.check_templates(&custom_python, state, &mut clean_imports).unwrap_or_default(),
            );
        }

        // Custom Python grains always need the bridge. A template would not fail without them, but
        // would silently treat them as unset.
        errors.extend(
            custom_python.grains().map(|location| location.needs_bridge("a custom grains module")),
        );
        let needs_salt = !errors.is_empty();

        // Drop duplicates, and the errors that the bridge solves if it is enabled.
        let mut seen = BTreeSet::new();
        errors.retain(|error| {
            !(has_bridge && error.needs_bridge()) && seen.insert(error.to_string())
        });

        // If errors existed but none remain, all of them are solved by running stock Salt.
        match (errors.is_empty(), needs_salt) {
            (false, _) => Err(errors),
            (true, true) => self.delegate_to_salt(low, &bridged).map_err(without_location),
            (true, false) => Ok(()),
        }
    }

    /// Returns the reasons why `state` cannot run on `minion` with built-in functions alone.
    /// `custom_python` lists the state tree's own modules, which override built-in functions.
    pub(super) fn find_problems(
        &self,
        custom_python: &CustomModules,
        state: &State,
        minion: &Minion,
    ) -> StateProblems {
        let refuse =
            |reason: String| state.location.error(format!("state '{}': {reason}", state.id));
        let needs_bridge = |what: String| state.location.needs_bridge(what);
        let name = state.full_function();

        let mut problems = StateProblems::default();
        let mut module_run_calls = Vec::new();

        // Check the state function itself and, if it is built in, its arguments.
        let function = find_state(&name);
        match (function, custom_python.states.get(&name)) {
            (_, Some(location)) => problems
                .state_needs_salt
                .push(needs_bridge(format!("the state function '{name}' of {location}"))),
            (None, None) if is_orchestration_state(&name) => {
                problems.fatal.push(refuse(format!(
                    "the state function '{name}' runs only on the masters; move it into an SLS of \
                     its own, and start that with `salt-run state.orchestrate`"
                )));
            }
            (None, None) => {
                problems.state_needs_salt.push(needs_bridge(format!("the state function '{name}'")))
            }
            (Some(function), None) => {
                let chunk =
                    state.chunk.iter().map(|(key, value)| (key.clone(), to_json(value))).collect();
                let arguments = arguments_for(function, chunk);
                problems
                    .state_needs_salt
                    .extend(salt_only_features(function, state).into_iter().map(needs_bridge));

                let lookup = |layer, key: &str| limits::lookup(minion, layer, key);
                for unsupported in modules::limits::of_state(function, &arguments, &lookup) {
                    let feature = unsupported.feature;
                    match unsupported.remedy {
                        Some(remedy) => problems
                            .fatal
                            .push(refuse(format!("{feature} is not supported; {remedy}"))),
                        None => problems.state_needs_salt.push(needs_bridge(feature)),
                    }
                }

                if problems.state_needs_salt.is_empty()
                    && problems.fatal.is_empty()
                    && let Err(error) = function.bind(&arguments)
                {
                    let summary = Some(refuse(error.problem.clone()).message);
                    problems.fatal.push(Error { summary, ..refuse(error.to_string()) });
                }

                if state.module == "module" {
                    module_run_calls = modules::module_run_calls(&arguments);
                }
            }
        }

        problems.fatal.extend(super::events::problem_with_fire_event(state).map(refuse));

        // Check the execution functions that `module.run`, conditions and slots call.
        for (calls, errors) in [
            (module_run_calls, &mut problems.state_needs_salt),
            (called_functions(state), &mut problems.functions_need_salt),
        ] {
            for call in &calls {
                let name = &call.function;
                if self.runs_built_in(custom_python, name) {
                    let settings = &self.run_context.settings.salt;
                    for refusal in limits::call_refusals(settings, minion, call) {
                        if refusal.needs_bridge() {
                            errors.push(Error { location: state.location.clone(), ..refusal });
                        } else {
                            problems.fatal.push(refuse(refusal.message));
                        }
                    }
                } else if needs_daemons(name) {
                    problems.fatal.push(refuse(format!(
                        "the execution function '{name}' is not available to states, because it \
                         needs Salt's own daemons; remove the call from the SLS file"
                    )));
                } else {
                    errors.push(needs_bridge(format!("the execution function '{name}'")));
                }
            }
        }

        problems
    }

    /// Returns whether an execution function is built in and is not overridden by a custom module
    /// in the state tree.
    fn runs_built_in(&self, custom_python: &CustomModules, function: &str) -> bool {
        self.run_context.templates.is_built_in(function)
            && !custom_python.functions.contains_key(function)
    }

    /// Returns an error for each function or filter that the state's file templates need and that
    /// is not built in. Returns `None` if a template or the pillar cannot be loaded.
    ///
    /// Formulas often have branches for other systems. A template that names such a function
    /// therefore passes if it renders without reaching that function.
    ///
    /// `clean_imports` caches the imported files that are known to name no such function.
    fn check_templates(
        &self,
        custom_python: &CustomModules,
        state: &State,
        clean_imports: &mut BTreeSet<String>,
    ) -> Option<Vec<Error>> {
        let files = self.run_context.files();
        let templates = &self.run_context.templates;
        let mut errors = Vec::new();
        for template in FileTemplate::for_state(&*files, state).ok()? {
            let unsupported = template
                .unsupported_uses(
                    &*files,
                    &|name| self.runs_built_in(custom_python, name),
                    clean_imports,
                )
                .ok()?;
            if unsupported.is_empty() {
                continue;
            }

            // One of the cached imports may be the source of these names, so forget them all.
            clean_imports.clear();
            let for_pillar = false;
            let host = Arc::new(OfflineHost::new(templates.clone(), is_read_only, for_pillar));

            // Report the names only if the template really fails to render without them.
            let renderer = Renderer::new(files.clone(), host, self.renderer().ok()?.minion());
            if template.render(&renderer).is_err() {
                errors.extend(
                    unsupported
                        .into_iter()
                        .map(|error| Error { via: vec![state.location.clone()], ..error }),
                );
            }
        }

        Some(errors)
    }
}

/// Returns whether `name` is the state module of orchestrations, or one of its functions.
pub(super) fn is_orchestration_state(name: &str) -> bool {
    name.split('.').next() == Some(salt_states::MODULE)
}

/// Returns whether an execution function is built in and changes nothing.
fn is_read_only(function: &str) -> bool {
    catalog::has(function, Flag::ReadOnly)
}

/// Describes each feature that the state's arguments request and that no built-in state function
/// supports. These are `provider`, and binary data anywhere but in the `contents` of
/// `file.managed`. The limits of single functions are declared in their modules.
fn salt_only_features(function: &modules::StateFunction, state: &State) -> Vec<String> {
    let takes_binary = |key: &str| function.name == "file.managed" && key == "contents";
    let binary = state.chunk.iter().filter(|(key, value)| is_binary(value) && !takes_binary(key));
    let mut features: Vec<String> =
        binary.map(|(key, _)| format!("binary data as '{key}'")).collect();

    let has_provider = state.chunk.get("provider").is_some_and(|provider| provider.is_true());
    if has_provider && !function.has_parameter("provider") {
        features.push("the global argument 'provider'".into());
    }
    features
}

/// Converts a state's low chunk into the arguments for its function. Removes requisites and global
/// arguments that the function does not take, and lets `saltenv` override `__env__`.
pub fn arguments_for(function: &modules::StateFunction, mut chunk: Map) -> Map {
    if let Some(environment @ Value::String(_)) = chunk.get("saltenv").cloned() {
        chunk.insert("__env__".into(), environment);
    }
    chunk.retain(|key, _| function.has_parameter(key) || !is_global_argument(key));
    chunk
}
