//! The functions whose results differ between Salt's `salt-ssh` and a minion, because `salt-ssh`
//! replaces them with *wrapper* functions.
//!
//! This concerns only the function of the call, not those that its templates and states call.

use saltern_wire::Value;
use saltern_wire::function::Invocation;
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::state_call::LOW;
use saltern_wire::state_run::is_untagged_result;
use serde_json::json;

/// Returns the failure of `cp.get_url` for a local path, which could mean a file of the caller or
/// one of the host. Returns `None` for any other call.
pub(super) fn refusal(call: &Invocation) -> Option<Outcome> {
    let url = first_argument(call, "path")?.as_str()?;
    let is_local = url.starts_with("file://") || !url.contains("://");
    if call.function != "cp.get_url" || !is_local {
        return None;
    }

    tracing::warn!(
        "The file:// scheme is not supported via the salt-ssh cp wrapper; use cp.get_file_str or \
         file.copy for a file of the host, and salt:// for one of the caller"
    );
    let kind = OutcomeKind::Finished;
    Some(Outcome { kind, success: false, retcode: 1, value: false.into(), duration_ms: 0 })
}

/// Returns the chunk that `call` applies, or `None` if it is not a call of `state.low`.
pub(super) fn low_chunk(call: &Invocation) -> Option<Value> {
    first_argument(call, "data").filter(|_| call.function == LOW).cloned()
}

/// Puts the result of the low `chunk` under its tag, as in any other state run. Returns other
/// outcomes unchanged.
pub(super) fn with_tag(outcome: Outcome, chunk: Option<&Value>) -> Outcome {
    let result = &outcome.value;
    let Some(chunk) = chunk.filter(|_| is_untagged_result(result)) else { return outcome };

    // The id and the name come from the result, in which secrets are masked.
    let parts = [&chunk["state"], &result["__id__"], &result["name"], &chunk["fun"]];
    let parts = parts.map(|part| part.as_str().map_or_else(|| part.to_string(), str::to_owned));
    let tag = parts.join("_|-");
    let value = json!({ tag: result });
    Outcome { value, ..outcome }
}

/// Returns the argument of `call` for its first parameter, which is called `name`.
fn first_argument<'a>(call: &'a Invocation, name: &str) -> Option<&'a Value> {
    call.keywords.get(name).or_else(|| call.arguments.first())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(function: &str, argument: Value) -> Invocation {
        Invocation { function: function.into(), arguments: vec![argument], ..Invocation::default() }
    }

    #[test]
    fn get_url_fails_only_for_local_paths() {
        for (url, fails) in [("file:///a", true), ("/a", true), ("salt://a", false)] {
            assert_eq!(refusal(&call("cp.get_url", json!(url))).is_some(), fails, "{url}");
        }
        assert_eq!(refusal(&call("cp.get_file_str", json!("file:///a"))), None);
    }

    #[test]
    fn the_result_of_a_low_chunk_gets_its_tag() {
        let chunk = low_chunk(&call(LOW, json!({"state": "cmd", "fun": "run", "name": "a"})));
        let result =
            json!({"__id__": "id", "name": "a", "result": true, "comment": "", "changes": {}});
        let kind = OutcomeKind::Finished;
        let outcome =
            Outcome { kind, success: true, retcode: 0, value: result.clone(), duration_ms: 0 };

        assert_eq!(with_tag(outcome.clone(), None), outcome);
        assert_eq!(with_tag(outcome, chunk.as_ref()).value, json!({"cmd_|-id_|-a_|-run": result}));
    }
}
