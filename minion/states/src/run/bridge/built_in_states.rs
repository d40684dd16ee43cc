//! Runs the built-in state functions that a custom state calls through `__states__`.
//!
//! As in Salt, only the function runs. Requisites and conditions belong to the custom state.

use crate::policy;
use crate::run::engine::{RunContext, failed};
use crate::run::validate::{arguments_for, salt_only_features};
use saltern_bridge::StateCall;
use saltern_modules::{self as modules, FunctionError, StateFunction, Tree, find_state};
use saltern_sls::USE_BRIDGE;
use saltern_sls::compile::Chunk;
use saltern_sls::data::{to_json, unpack};
use saltern_wire::{Map, StateResult, Value};
use serde_json::json;

/// The end of the name of a module's reaction to `watch`.
const MOD_WATCH: &str = ".mod_watch";

/// Returns whether `name` is a built-in state function, or the `mod_watch` of a built-in module.
pub(super) fn exists(name: &str) -> bool {
    let Some(module) = name.strip_suffix(MOD_WATCH) else { return find_state(name).is_some() };
    modules::all_states()
        .any(|state| state.watch.is_some() && state.name.split('.').next() == Some(module))
}

impl RunContext {
    /// Runs the state function of `call`, and returns its result in Salt's form.
    ///
    /// Fails if the function is unknown or forbidden, or if it lacks a feature that `call` needs.
    pub(super) fn apply_for_python(&self, call: &StateCall) -> Result<Value, FunctionError> {
        let host = self.host().ok_or_else(|| failed("the state run has ended"))?;

        // A `mod_watch` gets the name of the function that reacts as `sfun`.
        let reacting = call.function.strip_suffix(MOD_WATCH).map(|module| {
            let function = call.keywords.get("sfun").and_then(Value::as_str);
            format!("{module}.{}", function.unwrap_or_default())
        });
        let unknown = || failed(format!("this call of {} {USE_BRIDGE}", call.function));
        let function =
            find_state(reacting.as_ref().unwrap_or(&call.function)).ok_or_else(unknown)?;

        let chunk = chunk_of(function, call)?;
        let as_json = chunk.iter().map(|(name, value)| (name.clone(), to_json(value)));
        let arguments = arguments_for(function, as_json.collect());
        self.check_nested_state(function, &chunk, &arguments)?;

        self.template_data.begin_function(&chunk);
        let StateResult { result, changes, comment, mut warnings, .. } = match reacting {
            Some(_) => function.run_watch(&host, &arguments, call.test).ok_or_else(unknown)?,
            None => function.run(&host, &arguments, call.test),
        };

        warnings.extend(modules::unknown_arguments::warnings(function, &arguments));
        let name = arguments.get("name");
        let mut returned =
            json!({"name": name, "result": result, "changes": changes, "comment": comment});
        if !warnings.is_empty() {
            returned["warnings"] = warnings.into();
        }
        Ok(returned)
    }

    /// Fails if the minion forbids `function`, or if that cannot obey its `arguments`. `chunk` has
    /// their original values.
    fn check_nested_state(
        &self,
        function: &StateFunction,
        chunk: &Chunk,
        arguments: &Map,
    ) -> Result<(), FunctionError> {
        let name = function.name;
        let module = name.split('.').next().unwrap_or_default();
        if let Some(key) = policy::key_against_states(&self.settings.salt, module) {
            return Err(failed(format!("the minion's `{key}` forbids {name}; remove the call")));
        }
        if name == modules::REBOOT_STATE {
            return Err(failed(format!(
                "a custom state cannot continue after {name}; declare that state in an SLS file"
            )));
        }

        if let Some(feature) = salt_only_features(function, chunk).first() {
            return Err(failed(format!("{feature} {USE_BRIDGE}")));
        }
        let lookup = |layer, key: &str| self.setting(layer, key);
        let Some(limit) = modules::limits::of_state(function, arguments, &lookup).pop() else {
            return Ok(());
        };
        Err(failed(match limit.remedy {
            Some(remedy) => format!("{} is not supported; {remedy}", limit.feature),
            None => format!("{} {USE_BRIDGE}", limit.feature),
        }))
    }
}

/// Returns the arguments of `call` by the names of the parameters of `function`.
///
/// Fails if there are too many positional arguments, or if one is also passed by name.
fn chunk_of(function: &StateFunction, call: &StateCall) -> Result<Chunk, FunctionError> {
    let mut named = call.keywords.clone();
    named.retain(|name, _| !matches!(name.as_str(), "sfun" | "__reqs__"));

    let mut parameters = function.parameters.iter().take_while(|parameter| parameter.is_single());
    for value in &call.arguments {
        let free = parameters.next().filter(|parameter| !named.contains_key(parameter.name));
        let parameter =
            free.ok_or_else(|| failed(format!("too many arguments; call {}", function.usage())))?;
        named.insert(parameter.name.into(), value.clone());
    }
    Ok(named.into_iter().map(|(name, value)| (name, unpack(&value))).collect())
}
