//! The interface through which templates on a master call runner and wheel functions.
//!
//! A template may be rendered more than once, so it can call only functions that read.

use futures::future::BoxFuture;
use saltern_api_types::ApiError;
use saltern_model::access::Grant;
use saltern_sls::pillar::RUNNER_FUNCTIONS;
use saltern_wire::function::Invocation;
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::{Map, Value};
use serde_json::json;

/// The runner and wheel functions that only read.
pub trait ReadingRunners: Send + Sync {
    /// Runs `call`, and returns the part of its result that `grant` may see.
    ///
    /// Fails with a message for the template's author if the function does more than read, and with
    /// `Busy` or `NoQuorum` if a later attempt may succeed.
    fn read(&self, call: RunnerCall, grant: Grant) -> BoxFuture<'static, Result<Value, ApiError>>;
}

/// Converts a template's call of `saltutil.runner` or `saltutil.wheel` into the call that it asks
/// for. Any other function stands for the runner of the same name.
pub(crate) fn inner_call(call: Invocation) -> Result<RunnerCall, String> {
    let Invocation { function, mut arguments, mut keywords } = call;
    if !RUNNER_FUNCTIONS.contains(&function.as_str()) {
        return Ok(RunnerCall { client: Client::Runner, function, arguments, keywords });
    }

    let usage = || {
        "invalid arguments; pass the function's name, and then its own arguments by keyword or \
         as arg=[…] and kwarg={…}"
            .to_owned()
    };
    let mut next = |name: &str| {
        if arguments.is_empty() { keywords.shift_remove(name) } else { Some(arguments.remove(0)) }
    };
    let name = next("name").and_then(|name| name.as_str().map(str::to_owned)).ok_or_else(usage)?;
    if function == "saltutil.wheel" {
        return Ok(RunnerCall { client: Client::Wheel, function: name, arguments, keywords });
    }

    let lists = json!([next("arg"), next("kwarg")]);
    let (arg, kwarg): (Option<Vec<Value>>, Option<Map>) =
        serde_json::from_value(lists).map_err(|_| usage())?;
    if !arguments.is_empty() {
        return Err(usage());
    }

    keywords.extend(kwarg.unwrap_or_default());
    let arguments = arg.unwrap_or_default();
    Ok(RunnerCall { client: Client::Runner, function: name, arguments, keywords })
}

/// Returns `value` as the template's function returns it. As in Salt, `saltutil.wheel` wraps it.
pub(crate) fn wrap_result(client: Client, function: &str, value: Value) -> Value {
    match client {
        Client::Runner => value,
        Client::Wheel => {
            json!({"fun": format!("wheel.{function}"), "return": value, "success": true})
        }
    }
}
