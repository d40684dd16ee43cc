//! The functions of `error` and `test` with fixed results, with which clients test their calls.

use super::arguments::Arguments;
use saltern_api_types::ApiError;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_wire::Value;
use serde_json::json;

/// Runs `error.error`, which fails if it is given the `name` of an error.
pub(super) fn error(arguments: &Arguments) -> Result<RunnerResponse, ApiError> {
    let Some(name) = arguments.text("name")? else { return Ok(json!({}).into()) };
    let message = arguments.text_or("message", "")?;

    let errors = vec![format!("{name:.200}: {message:.1000}")];
    Ok(RunnerResponse { retcode: 1, errors, ..RunnerResponse::default() })
}

/// Runs `test.metasyntactic`. As in Salt, the result for an unknown locality is null.
pub(super) fn metasyntactic(arguments: &Arguments) -> Result<Value, ApiError> {
    let names = match arguments.text_or("locality", "us")?.as_str() {
        "us" => "foo bar baz qux quux quuz corge grault garply waldo fred plugh xyzzy thud",
        "uk" => "wibble wobble wubble flob",
        _ => return Ok(Value::Null),
    };
    Ok(names.split(' ').collect())
}
