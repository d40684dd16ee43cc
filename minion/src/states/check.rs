//! Refuses a run that needs what is not built in, by name and place, before its first state.

use super::engine::Engine;
use crate::modules::{self, Tree, find_state};
use saltern_sls::compile::{Low, State, is_requisite};
use saltern_sls::data::{is_binary, text, to_json};
use saltern_sls::run::functions_of;
use saltern_sls::{Error, Host, Place};
use saltern_wire::{Map, Value};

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

/// Global arguments whose effect is not built in.
const UNSUPPORTED: [&str; 3] = ["fire_event", "provider", "reload_grains"];

impl Engine {
    pub(super) fn check(&self, low: &Low) -> Result<(), Vec<Error>> {
        let mut errors: Vec<Error> = low.states().filter_map(|state| self.check_state(state).err()).collect();
        errors.dedup();
        errors.extend(self.check_grains().err());
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// No template names the grains of a tree's own Python, and each would take their absence for an answer.
    fn check_grains(&self) -> Result<(), Error> {
        let listed = self.sources.list(&self.sources.environment(), "_grains");
        let entries = listed.map_err(|failure| Place::default().refuse(failure.to_string()))?.unwrap_or_default();
        let Some(module) = entries.iter().find(|entry| entry.path.ends_with(".py")) else { return Ok(()) };
        let place = Place { file: format!("_grains/{}", module.path), line: 1 };
        Err(place
            .refuse("grains in Python are not built in: set them under `grains` in minion.yaml, and remove the file"))
    }

    fn check_state(&self, state: &State) -> Result<(), Error> {
        let refuse = |cause: String| state.place.refuse(format!("state '{}': {cause}", state.id));
        let name = state.full_function();
        let function = find_state(&name).ok_or_else(|| {
            refuse(format!(
                "the state function '{name}' is not built in; sys.list_state_functions lists those that are"
            ))
        })?;
        let arguments =
            arguments_for(function, state.chunk.iter().map(|(key, value)| (key.clone(), to_json(value))).collect());
        function.bind(&arguments).map_err(refuse)?;
        if let Some(key) = UNSUPPORTED.iter().find(|key| state.flag(key) == Some(true) && !function.takes(key)) {
            return Err(refuse(format!("the global argument '{key}' is not built in")));
        }
        if let Some((key, _)) = state.chunk.iter().find(|(_, value)| is_binary(value)) {
            return Err(refuse(format!("'{key}' is binary data, which functions cannot take: use a source file")));
        }
        let template = state.chunk.get("template").filter(|template| template.is_true() && function.takes("template"));
        if let Some(template) = template.map(text).filter(|template| template != "jinja") {
            return Err(refuse(format!("the template engine '{template}' is not built in; jinja is")));
        }
        let mut called = functions_of(state);
        if state.module == "module" {
            called.extend(modules::module_run_calls(&arguments).into_iter().map(|call| call.function));
        }
        match called.iter().find(|name| !self.sources.templates.has(name)) {
            Some(name) => Err(refuse(format!("the execution function '{name}' is not available to states"))),
            None => Ok(()),
        }
    }
}

/// What a function gets of a low chunk.
pub(super) fn arguments_for(function: &modules::State, mut chunk: Map) -> Map {
    if let Some(environment @ Value::String(_)) = chunk.get("saltenv").cloned() {
        chunk.insert("__env__".into(), environment);
    }
    chunk.retain(|key, _| function.takes(key) || !(GLOBAL.contains(&key.as_str()) || is_requisite(key)));
    chunk
}
