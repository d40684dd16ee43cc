//! Before the first state: gives the bridge what is not built in, or refuses the run and names each
//! such thing with its place.

use super::engine::Engine;
use crate::assess::{FileTemplate, Offline};
use saltern_bridge::{OwnPython, needs_daemons};
use saltern_modules::{self as modules, FunctionError, find_state};
use saltern_sls::compile::{Low, State, is_requisite};
use saltern_sls::data::{is_binary, pairs, text, to_json};
use saltern_sls::run::functions_of;
use saltern_sls::{Error, Place, Renderer};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::{Map, Value};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Arguments that every state may have. A function gets one only if its signature names it.
const GLOBAL: [&str; 21] = [
    "state",
    "fun",
    "order",
    "onlyif",
    "unless",
    "creates",
    "check_cmd",
    "cmd_opts_exclude",
    "retry",
    "failhard",
    "parallel",
    "aggregate",
    "reload_modules",
    "reload_grains",
    "reload_pillar",
    "runas",
    "runas_password",
    "umask",
    "no_log",
    "fire_event",
    "saltenv",
];

/// Global arguments whose effect neither engine has here.
const UNSUPPORTED: [&str; 2] = ["fire_event", "reload_grains"];

/// State modules that talk to Salt's own master or minion.
const OF_DAEMONS: [&str; 4] = ["salt", "event", "schedule", "beacon"];

/// Why a state cannot run on what is built in.
#[derive(Default)]
pub(super) struct Objections {
    /// The bridge does not help.
    refusals: Vec<Error>,
    /// Salt has to run the state.
    of_state: Vec<Error>,
    /// Salt has to run a function of its conditions or slots.
    of_functions: Vec<Error>,
}

impl Objections {
    pub(super) fn into_errors(self) -> Vec<Error> {
        [self.refusals, self.of_state, self.of_functions].concat()
    }
}

impl Engine {
    pub(super) fn check(&self, low: &Low) -> Result<(), Vec<Error>> {
        let unplaced = |failure: FunctionError| vec![Place::default().refuse(failure.to_string())];
        let own = self.sources.own_python().map_err(unplaced)?;
        let has_bridge = self.sources.settings.salt.bridge;

        let mut errors = Vec::new();
        let mut bridged = Vec::new();
        let mut clean = BTreeSet::new();
        for state in low.states() {
            let objections = self.objections(&own, state);
            bridged.extend((!objections.of_state.is_empty()).then_some(state));
            errors.extend(objections.into_errors());
            // A template that cannot be read fails where it is fetched.
            errors.extend(self.check_templates(&own, state, &mut clean).unwrap_or_default());
        }

        // No template names the grains of a tree's own Python, and each would take their absence
        // for an answer.
        errors.extend(own.grains().map(|place| place.needs_bridge("a module of grains")));
        let needs_salt = !errors.is_empty();
        let mut seen = BTreeSet::new();
        errors.retain(|error| {
            !(has_bridge && error.needs_bridge()) && seen.insert(error.to_string())
        });
        match (errors.is_empty(), needs_salt) {
            (false, _) => Err(errors),
            (true, true) => self.hand_to_salt(low, &bridged).map_err(unplaced),
            (true, false) => Ok(()),
        }
    }

    pub(super) fn objections(&self, own: &OwnPython, state: &State) -> Objections {
        let refuse = |cause: String| state.place.refuse(format!("state '{}': {cause}", state.id));
        let bridge = |what: String| state.place.needs_bridge(what);
        let name = state.full_function();

        let mut found = Objections::default();
        let mut run = Vec::new();
        let function = find_state(&name);
        match (function, own.states.get(&name)) {
            (_, Some(place)) => {
                found.of_state.push(bridge(format!("the state function '{name}' of {place}")))
            }
            (None, None) if OF_DAEMONS.contains(&state.module.as_str()) => {
                found
                    .refusals
                    .push(refuse(format!("the state function '{name}' needs Salt's own daemons")));
            }
            (None, None) => found.of_state.push(bridge(format!("the state function '{name}'"))),
            (Some(function), None) => {
                let chunk =
                    state.chunk.iter().map(|(key, value)| (key.clone(), to_json(value))).collect();
                let arguments = arguments_for(function, chunk);
                found.of_state.extend(foreign_arguments(function, state).into_iter().map(bridge));

                if found.of_state.is_empty()
                    && let Err(error) = function.bind(&arguments)
                {
                    let summary = Some(refuse(error.problem.clone()).message);
                    found.refusals.push(Error { summary, ..refuse(error.to_string()) });
                }

                if state.module == "module" {
                    run.extend(
                        modules::module_run_calls(&arguments).into_iter().map(|call| call.function),
                    );
                }
            }
        }

        let is_set = |key: &&&str| {
            state.flag(key) == Some(true) && !function.is_some_and(|function| function.takes(key))
        };
        let unsupported = UNSUPPORTED.iter().filter(is_set);
        found.refusals.extend(
            unsupported.map(|key| refuse(format!("the global argument '{key}' is not built in"))),
        );

        for (names, errors) in
            [(run, &mut found.of_state), (functions_of(state), &mut found.of_functions)]
        {
            for name in names.iter().filter(|name| !self.runs_built_in(own, name)) {
                if needs_daemons(name) {
                    found.refusals.push(refuse(format!(
                        "the execution function '{name}' is not available to states"
                    )));
                } else {
                    errors.push(bridge(format!("the execution function '{name}'")));
                }
            }
        }

        found
    }

    /// Whether an execution function is built in, and the tree has no version of its own.
    fn runs_built_in(&self, own: &OwnPython, function: &str) -> bool {
        self.sources.templates.is_built_in(function) && !own.functions.contains_key(function)
    }

    /// What the state's templates would miss when it runs. Formulas have branches for other
    /// systems, so a template that names such a thing passes if a trial gets to its end. `clean`
    /// holds the imports that name none.
    fn check_templates(
        &self,
        own: &OwnPython,
        state: &State,
        clean: &mut BTreeSet<String>,
    ) -> Option<Vec<Error>> {
        let files = self.sources.files();
        let templates = &self.sources.templates;
        let mut errors = Vec::new();
        for template in FileTemplate::of(&*files, state).ok()? {
            let suspects =
                template.suspects(&*files, &|name| self.runs_built_in(own, name), clean).ok()?;
            if suspects.is_empty() {
                continue;
            }

            clean.clear();
            let host = Arc::new(Offline {
                host: templates.clone(),
                may_run: is_read_only,
                for_pillar: false,
            });

            if template
                .render(&Renderer::new(files.clone(), host, self.renderer().ok()?.minion()))
                .is_err()
            {
                errors.extend(
                    suspects
                        .into_iter()
                        .map(|error| Error { via: vec![state.place.clone()], ..error }),
                );
            }
        }

        Some(errors)
    }
}

/// Returns whether an execution function is built in and changes nothing.
fn is_read_only(function: &str) -> bool {
    catalog::has(function, Flag::ReadOnly)
}

/// What the arguments ask of a built-in state function that only Salt's can do.
fn foreign_arguments(function: &modules::State, state: &State) -> Vec<String> {
    let given = |key: &str| state.chunk.get(key).filter(|value| value.is_true()).map(text);
    let binary = state.chunk.iter().filter(|(_, value)| is_binary(value));
    let mut foreign: Vec<String> =
        binary.map(|(key, _)| format!("binary data as '{key}'")).collect();
    foreign.extend(
        given("provider")
            .filter(|_| !function.takes("provider"))
            .map(|_| "the global argument 'provider'".into()),
    );
    let engine = given("template").filter(|engine| {
        engine != "jinja" && function.takes("template") && !state.module.starts_with("postgres")
    });
    foreign.extend(engine.map(|engine| format!("the template engine '{engine}'")));
    let serializer =
        given("serializer").or(given("formatter")).filter(|_| function.name == "file.serialize");
    let serializer =
        serializer.filter(|name| !["yaml", "json"].contains(&name.to_lowercase().as_str()));
    foreign.extend(serializer.map(|name| format!("the serializer '{name}'")));

    // Each of these holds one URL, a list of them, or a list of names with theirs.
    let sources = ["source", "sources", "source_hash", "source_hashes"]
        .into_iter()
        .flat_map(|key| state.list(key));
    let urls = sources.flat_map(|source| {
        pairs(&source).into_iter().map(|(_, url)| text(&url)).chain([text(&source)])
    });
    let urls: Vec<String> = urls.collect();
    let scheme = ["s3://", "swift://"]
        .into_iter()
        .find(|scheme| urls.iter().any(|url| url.starts_with(scheme)));
    foreign.extend(scheme.map(|scheme| format!("a source in {scheme}")));
    foreign
}

/// What a function gets of a low chunk.
pub(super) fn arguments_for(function: &modules::State, mut chunk: Map) -> Map {
    if let Some(environment @ Value::String(_)) = chunk.get("saltenv").cloned() {
        chunk.insert("__env__".into(), environment);
    }
    chunk.retain(|key, _| {
        function.takes(key) || !(GLOBAL.contains(&key.as_str()) || is_requisite(key))
    });
    chunk
}
