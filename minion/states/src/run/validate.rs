//! Validates a compiled run before its first state.
//!
//! Custom states go to Python through the bridge. With `salt_bridge`, so does anything else that is
//! not built in. Otherwise the state gets a fault that names the feature and its location.

use super::engine::Engine;
use super::faults::{FailsAt, state_error};
use super::limits;
use crate::assess::{FileTemplate, OfflineHost, StateCheck, failure_only_in_salt};
use crate::definitions::obstacles;
use crate::policy;
use saltern_bridge::{CustomModules, needs_daemons};
use saltern_modules::{self as modules, FunctionError, find_state};
use saltern_sls::compile::{Chunk, Low, State, is_global_argument};
use saltern_sls::data::{is_binary, to_json};
use saltern_sls::run::called_functions;
use saltern_sls::{Error, Minion, Renderer, SourceLocation};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::{Map, Value, salt_states};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The problems that can be found in a state's declaration, without running it.
#[derive(Default)]
pub(super) struct StateProblems {
    /// Whether the state's function is one of the tree's `_states`.
    is_custom: bool,
    /// The reasons why the state cannot run without stock Salt.
    faults: Vec<(FailsAt, Error)>,
    /// The mistakes with which the state still runs, as it does in Salt.
    pub warnings: Vec<Error>,
}

/// The problems of all states of a run that the bridge does not solve.
#[derive(Default)]
pub(super) struct RunProblems {
    /// The reasons why states fail.
    pub errors: Vec<Error>,
    /// The mistakes with which states still run. Each state reports its own.
    pub warnings: Vec<Error>,
    /// The tags of the states whose templates probably reach a function that is not built in.
    pub doubtful: BTreeSet<String>,
}

impl StateProblems {
    /// Converts the problems for an assessment, which separates those that Salt has too
    /// (`mistakes`) from those of Saltern alone (`obstacles`). A `FailsAt::Start` fault means that
    /// the arguments do not fit the function's signature, so Salt fails the state too.
    pub(super) fn into_check(self, state: &State) -> StateCheck {
        let mut check = StateCheck { mistakes: self.warnings, ..StateCheck::default() };
        check.modules.extend(self.is_custom.then(|| ("_states", state.module.clone())));
        for (point, error) in self.faults {
            if matches!(point, FailsAt::Start) {
                check.mistakes.push(error);
            } else {
                check.obstacles.push(error);
            }
        }
        check
    }

    /// Returns whether stock Salt must run the state itself, and not only its conditions or slots.
    fn state_needs_salt(&self) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|(point, error)| error.needs_bridge() && !matches!(point, FailsAt::CallOf(_)))
    }
}

impl Engine {
    /// Validates all states of a run before the first one starts, records their faults, and
    /// prepares Python for those that are not built in.
    ///
    /// Fails if the pillar or the tree's modules cannot be loaded.
    pub(super) fn validate(&self, low: &Low) -> Result<RunProblems, Vec<Error>> {
        let without_location =
            |failure: FunctionError| vec![SourceLocation::default().error(failure.to_string())];
        let custom_python = self.run_context.custom_python().map_err(without_location)?;
        let renderer = self.renderer().map_err(without_location)?;
        let has_bridge = self.run_context.settings.salt.bridge;

        // In Salt, a state run also installs the tree's beacons. The states do not depend on them.
        for error in obstacles::of_modules(&custom_python) {
            self.run_context.notes.warn(error.to_string());
        }

        let mut found = RunProblems::default();
        let mut bridged = Vec::new();
        let mut needs_salt = false;
        let mut clean_imports = BTreeSet::new();
        for state in low.states() {
            let mut problems = self.find_problems(&custom_python, state, renderer.minion());
            if problems.is_custom || (has_bridge && problems.state_needs_salt()) {
                bridged.push(state);
            }

            // The state's result will carry the warnings about its own arguments. Those about its
            // conditions and slots are reported for the whole run instead.
            if !problems.warnings.is_empty() {
                for warning in self.keyword_warnings(&custom_python, state) {
                    self.run_context.notes.warn(warning.to_string());
                }
            }

            if let Some(warning) = failure_only_in_salt(state, renderer.salt_version()) {
                self.run_context.notes.warn(warning.to_string());
                found.warnings.push(warning);
            }

            found.warnings.append(&mut problems.warnings);
            for (point, error) in problems.faults {
                needs_salt |= error.needs_bridge();
                if !(has_bridge && error.needs_bridge()) {
                    self.faults.borrow_mut().add(state, point, &error);
                    found.errors.push(error);
                }
            }

            // The compiler has already warned about a defect.
            if let Some(defect) = &state.defect {
                self.faults.borrow_mut().add(state, FailsAt::Itself, &state_error(state, defect));
            }

            // Ignore a template that cannot be read. That error is reported when it is fetched.
            let unsupported =
                self.check_templates(&custom_python, state, &mut clean_imports).unwrap_or_default();
            needs_salt |= !unsupported.is_empty();
            if !has_bridge && !unsupported.is_empty() {
                found.doubtful.insert(state.tag());
                found.errors.extend(unsupported);
            }
        }

        if (!bridged.is_empty() || (has_bridge && needs_salt))
            && let Err(failure) = self.delegate_to_salt(low, &bridged)
        {
            for state in bridged {
                self.faults.borrow_mut().add(
                    state,
                    FailsAt::Function,
                    &state_error(state, &failure),
                );
            }
            found.errors.extend(without_location(failure));
        }
        Ok(found)
    }

    /// Returns a warning for each ignored keyword in the conditions and slots of `state`.
    fn keyword_warnings(&self, custom_python: &CustomModules, state: &State) -> Vec<Error> {
        let mut calls = called_functions(state);
        calls.retain(|call| self.runs_built_in(custom_python, &call.function));
        let warnings = calls.iter_mut().flat_map(modules::unknown_arguments::drop_ignored);
        warnings.map(|warning| state.location.error(warning)).collect()
    }

    /// Returns the problems of `state` on `minion`, if it has only the built-in functions.
    /// `custom_python` lists the state tree's own modules, which override built-in functions.
    pub(super) fn find_problems(
        &self,
        custom_python: &CustomModules,
        state: &State,
        minion: &Minion,
    ) -> StateProblems {
        if let Some(reason) = self.reason_to_forbid(state) {
            let faults = vec![(FailsAt::Start, state_error(state, reason))];
            return StateProblems { faults, ..StateProblems::default() };
        }

        let name = state.full_function();
        let not_built_in = |error| StateProblems {
            faults: vec![(FailsAt::Function, error)],
            ..StateProblems::default()
        };
        let custom = || StateProblems { is_custom: true, ..StateProblems::default() };

        let mut problems = match (find_state(&name), custom_python.states.get(&name)) {
            (_, Some(_)) => custom(),
            (None, None) if is_orchestration_state(&name) => not_built_in(state_error(
                state,
                format!(
                    "the state function '{name}' runs only on the masters; move it into an SLS of \
                     its own, and start that with `salt-run state.orchestrate`"
                ),
            )),
            (None, None) if custom_python.may_provide_state(&name) => custom(),
            (None, None) => {
                not_built_in(state.location.needs_bridge(format!("the state function '{name}'")))
            }
            (Some(function), None) => self.check_built_in(custom_python, function, state, minion),
        };

        // Stock Salt would ignore a misspelt condition such as `unles`, and run the state
        // unconditionally. For built-in functions, `unknown_arguments` makes the same check.
        if find_state(&name).is_none() || custom_python.states.contains_key(&name) {
            let misspelt = misspelt_condition(custom_python, state);
            problems.faults.extend(misspelt.map(|error| (FailsAt::Function, error)));
        }

        problems.warnings.extend(self.keyword_warnings(custom_python, state));
        for call in called_functions(state) {
            for error in self.check_call(custom_python, &call, state, minion) {
                problems.faults.push((FailsAt::CallOf(call.function.clone()), error));
            }
        }

        problems.warnings.extend(super::events::problem_with_fire_event(state));
        problems
    }

    /// Returns the reason why `disable_states` or `disable_modules` forbids `state`, or `None` if
    /// it may run.
    fn reason_to_forbid(&self, state: &State) -> Option<String> {
        let settings = &self.run_context.settings.salt;
        if let Some(key) = policy::key_against_states(settings, &state.module) {
            let name = state.full_function();
            return Some(format!(
                "the state function '{name}' is not available, because the minion's `{key}` \
                 forbids it; remove the state"
            ));
        }

        // A condition whose command cannot be started would skip the state without a failure.
        policy::disabled_refusal(settings, "cmd.retcode")?;
        let has_command = |name: &&str| {
            let value = state.chunk.get(*name).map(to_json).unwrap_or_default();
            value.is_string() || value.as_array().into_iter().flatten().any(Value::is_string)
        };
        let name = ["onlyif", "unless", "check_cmd"].into_iter().find(has_command)?;
        Some(format!(
            "{name} has a command, and the minion's `disable_modules` forbids cmd; remove the \
             command"
        ))
    }

    /// Returns the problems in the arguments that `state` passes to its built-in `function`.
    fn check_built_in(
        &self,
        custom_python: &CustomModules,
        function: &modules::StateFunction,
        state: &State,
        minion: &Minion,
    ) -> StateProblems {
        let arguments = arguments_for(function, state.arguments());
        let features = salt_only_features(function, &state.chunk).into_iter();
        let mut errors = Vec::from_iter(features.map(|name| state.location.needs_bridge(name)));

        let lookup = |layer, key: &str| limits::lookup(minion, layer, key);
        for unsupported in modules::limits::of_state(function, &arguments, &lookup) {
            let feature = unsupported.feature;
            errors.push(match unsupported.remedy {
                Some(remedy) => state_error(state, format!("{feature} is not supported; {remedy}")),
                None => state.location.needs_bridge(feature),
            });
        }

        let mut problems = StateProblems::default();
        if errors.is_empty() {
            problems.warnings = argument_warnings(function, state, &arguments);
            if let Err(error) = function.bind(&arguments) {
                let summary = Some(state_error(state, &error.problem).message);
                problems
                    .faults
                    .push((FailsAt::Start, Error { summary, ..state_error(state, error) }));
            }
        }

        if state.module == "module" {
            for call in modules::module_run_calls(&arguments) {
                errors.extend(self.check_call(custom_python, &call, state, minion));

                // The built-in `module.run` would call the built-in function.
                let name = &call.function;
                if catalog::find(name).is_some() && custom_python.functions.contains_key(name) {
                    let feature = format!("module.run with the tree's own version of {name}");
                    errors.push(state.location.needs_bridge(feature));
                }
            }
        }

        let only_reacts = matches!(state.function.as_str(), "wait" | "wait_script" | "watch");
        let point = if only_reacts { FailsAt::Reaction } else { FailsAt::Function };
        problems.faults.extend(errors.into_iter().map(|error| (point.clone(), error)));
        problems
    }

    /// Returns the reasons why built-in functions cannot make `call`, which `state` has in a
    /// condition, a slot or `module.run`.
    fn check_call(
        &self,
        custom_python: &CustomModules,
        call: &modules::Invocation,
        state: &State,
        minion: &Minion,
    ) -> Vec<Error> {
        let name = &call.function;
        if let Some(reason) = policy::disabled_refusal(&self.run_context.settings.salt, name) {
            vec![state_error(state, reason)]
        } else if self.runs_built_in(custom_python, name) {
            let locate = |refusal: Error| {
                if refusal.needs_bridge() {
                    Error { location: state.location.clone(), ..refusal }
                } else {
                    state_error(state, refusal.message)
                }
            };
            let refusals = limits::call_refusals(&self.run_context.settings.salt, minion, call);
            refusals.into_iter().map(locate).collect()
        } else if needs_daemons(name) {
            let reason = format!(
                "the execution function '{name}' is not available to states, because it needs \
                 Salt's own daemons; remove the call from the SLS file"
            );
            vec![state_error(state, reason)]
        } else if self.runs_standalone(custom_python, name) {
            Vec::new()
        } else {
            vec![state.location.needs_bridge(format!("the execution function '{name}'"))]
        }
    }

    /// Returns whether an execution function is built in and is not overridden by a custom module
    /// in the state tree.
    fn runs_built_in(&self, custom_python: &CustomModules, function: &str) -> bool {
        self.run_context.templates.is_built_in(function)
            && !custom_python.functions.contains_key(function)
    }

    /// Returns whether an execution function may be a custom one, and would run without stock Salt.
    fn runs_standalone(&self, custom_python: &CustomModules, function: &str) -> bool {
        !self.run_context.settings.salt.bridge && custom_python.may_provide(function)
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
                    &|name| {
                        self.runs_built_in(custom_python, name)
                            || self.runs_standalone(custom_python, name)
                    },
                    clean_imports,
                )
                .ok()?;
            if unsupported.is_empty() {
                continue;
            }

            // One of the cached imports may be the source of these names, so forget them all.
            clean_imports.clear();
            let host = Arc::new(OfflineHost::new(templates.clone(), is_read_only));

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

/// Returns a warning for each of the `arguments` of `state` that its `function` ignores.
pub(super) fn argument_warnings(
    function: &modules::StateFunction,
    state: &State,
    arguments: &Map,
) -> Vec<Error> {
    let mut warnings = modules::unknown_arguments::warnings(function, arguments);
    if state.module == "module" {
        let mut calls = modules::module_run_calls(arguments);
        warnings.extend(calls.iter_mut().flat_map(modules::unknown_arguments::drop_ignored));
    }
    warnings.into_iter().map(|warning| state.location.error(warning)).collect()
}

/// Returns an error for the first argument of `state` that was probably meant to be a condition.
/// The tree's own modules may have parameters with such names.
fn misspelt_condition(custom_python: &CustomModules, state: &State) -> Option<Error> {
    let is_own = |name: &str| !name.starts_with("__") && !is_global_argument(name);
    state.chunk.iter().filter(|(name, _)| is_own(name)).find_map(|(name, value)| {
        let value = to_json(value);
        let meant = modules::unknown_arguments::condition_meant_by(name, &value)?;
        if custom_python.may_read(&state.module, name) {
            return None;
        }

        let reason = format!(
            "the argument '{name}' looks like '{meant}'; correct its name or remove it, because \
             it is not safe to ignore"
        );
        Some(state_error(state, reason))
    })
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
pub(super) fn salt_only_features(function: &modules::StateFunction, chunk: &Chunk) -> Vec<String> {
    let takes_binary = |key: &str| function.name == "file.managed" && key == "contents";
    let binary = chunk.iter().filter(|(key, value)| is_binary(value) && !takes_binary(key));
    let mut features: Vec<String> =
        binary.map(|(key, _)| format!("binary data as '{key}'")).collect();

    let has_provider = chunk.get("provider").is_some_and(|provider| provider.is_true());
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
    // Any state may have `undo: false`. Only commands take other values.
    chunk.retain(|key, value| key != "undo" || *value != false);
    chunk
}
