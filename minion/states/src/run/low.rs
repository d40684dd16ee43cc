//! The function `state.low`, which applies one state that is given as a low chunk.
//!
//! The chunk becomes a call of `state.single`, so the run lock, freezes and all checks of a run
//! apply to it.

use super::engine::Engine;
use super::phases::RETCODE_COMPILE;
use saltern_modules::{Args, FunctionOutput, FunctionResult, Invocation, python};
use saltern_wire::state_run::RETCODE_LEFT_OUT;
use saltern_wire::{Map, Value};

/// The keys that every low chunk must have.
const REQUIRED_KEYS: [&str; 3] = ["state", "fun", "name"];

/// The keys that a chunk must not have. Salt passes them on to the state, but `state.single` would
/// change the pillar with them. The masters check and seal them only as keywords of a call.
const PILLAR_KEYS: [&str; 2] = ["pillar", "pillarenv"];

impl Engine {
    /// Runs `call`, a call of `state.low` with the arguments `args`. As in Salt, it returns the
    /// state's result without a tag.
    ///
    /// Fails if an argument is invalid.
    pub(super) fn run_low(&self, args: &Args, call: &Invocation) -> FunctionResult {
        let chunk = args.mapping("data")?;
        let mut single = match as_single(&chunk) {
            Ok(single) => single,
            Err(errors) => {
                return Ok(FunctionOutput { value: errors.into(), retcode: RETCODE_COMPILE });
            }
        };

        let internal = call.keywords.iter().filter(|(name, _)| name.starts_with("__"));
        single.keywords.extend(internal.map(|(name, value)| (name.clone(), value.clone())));
        if let Some(queue) = args.get("queue") {
            single.keywords.insert("queue".into(), queue.clone());
        }
        let mut returned = self.run_context.with_staleness(&single, self.call(&single))?;

        // Unwrap the state's result, unless the run was left out. The masters recognise such a run
        // only by the tagged form of its return.
        if returned.retcode != RETCODE_LEFT_OUT
            && let Some(results) = returned.value.as_object().filter(|results| results.len() == 1)
            && let Some(mut result) = results.values().next().and_then(Value::as_object).cloned()
        {
            for key in ["__id__", "__sls__"] {
                result.extend(chunk.get(key).map(|value| (key.to_owned(), value.clone())));
            }
            returned.value = result.into();
        }
        Ok(returned)
    }
}

/// Returns the call of `state.single` that applies `chunk`. Fails with Salt's message for each key
/// that is missing, or if the chunk has one of [`PILLAR_KEYS`].
pub(super) fn as_single(chunk: &Map) -> Result<Invocation, Vec<String>> {
    let [Some(module), Some(function), Some(name)] = REQUIRED_KEYS.map(|key| chunk.get(key)) else {
        let missing = REQUIRED_KEYS.into_iter().filter(|key| !chunk.contains_key(*key));
        return Err(missing.map(|key| format!("Missing \"{key}\" data")).collect());
    };

    if let Some(key) = PILLAR_KEYS.into_iter().find(|key| chunk.contains_key(*key)) {
        return Err(vec![format!(
            "state.low does not take {key} in its data; remove it, or pass it to state.single"
        )]);
    }

    let mut keywords = chunk.clone();
    keywords.retain(|key, _| {
        !REQUIRED_KEYS.contains(&key.as_str()) && (key == "__env__" || !key.starts_with("__"))
    });

    let function = format!("{}.{}", python::text(module), python::text(function));
    let arguments = vec![function.into(), name.clone()];
    Ok(Invocation { function: "state.single".into(), arguments, keywords })
}
