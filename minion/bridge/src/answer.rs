//! What Python may say. Any module can write to its socket, so no line is taken to be well formed.

use saltern_wire::function::Invocation;
use saltern_wire::value::check_depth;
use saltern_wire::{StateResult, Value};
use serde::Deserialize;

/// A line from Python.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Said {
    /// The end of a request.
    Done {
        /// Its answer, or the exception.
        result: Result<Value, String>,
        /// Level and text of what modules have logged.
        log: Vec<(String, String)>,
    },
    /// Where does this file of the tree lie?
    File {
        /// Its environment.
        environment: String,
        /// Its path in the tree.
        path: String,
    },
    /// Which files and directories does the tree have?
    List {
        /// The environment that is meant.
        environment: String,
    },
    /// A function for the caller to run.
    Call(Invocation),
}

impl Said {
    /// `None` if the line is none of these.
    pub fn parse(line: &[u8]) -> Option<Self> {
        serde_json::from_slice(line).ok()
    }
}

/// Reads the return of a state function. `None` if it is none, or nests so deep that it would spoil
/// the return of the whole run.
pub fn state_report(returned: &Value) -> Option<StateResult> {
    check_depth([returned]).ok()?;
    let words = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let result = returned.get("result")?;
    let mut changes = returned.get("changes")?.as_object()?.clone();
    let mut result = (!result.is_null()).then(|| *result == true);

    // Salt shows these as states of their own. Here the worst result counts.
    for inner in returned["sub_state_run"].as_array().into_iter().flatten() {
        let own = state_report(inner)?;
        if own.is_failure() || result == Some(true) {
            result = own.result;
        }
        changes.extend(own.has_changes().then(|| (words(&inner["low"]["name"]), own.changes)));
    }

    Some(StateResult {
        result,
        may_run: result.is_none() && changes.is_empty(),
        changes: changes.into(),
        comment: words(&returned["comment"]),
        warnings: returned["warnings"].as_array().into_iter().flatten().map(words).collect(),
        skip_req: returned["skip_req"] == true,
    })
}
