//! The messages that the Python process sends to the bridge. Any Salt module can write to the
//! socket, so no line is assumed to be well formed.

use saltern_wire::function::Invocation;
use saltern_wire::value::check_depth;
use saltern_wire::{Decoder, Map, StateResult, Value};
use serde::Deserialize;

/// A message from the Python process, sent as one line of JSON.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PythonMessage {
    /// The final response to a request.
    Done {
        /// The request's return value, or the text of the exception that it raised.
        result: Result<Value, String>,
        /// The messages that Salt modules logged, as (level, text).
        log: Vec<(String, String)>,
    },
    /// A request for the local path of a file of the Salt file tree.
    File {
        /// The Salt environment that contains the file.
        environment: String,
        /// The file's path in the tree.
        path: String,
    },
    /// A request to list the files and directories of the Salt file tree.
    List {
        /// The Salt environment to list.
        environment: String,
    },
    /// A request that the minion or master run an execution function.
    Call(Invocation),
    /// A request that the minion run a built-in state function.
    State(StateCall),
    /// The question whether the minion or master has a built-in function.
    Has {
        /// The function's name, as `module.function`.
        function: String,
        /// Whether `function` is a state function rather than an execution function.
        state: bool,
    },
}

/// A call of a built-in state function that a custom state makes through `__states__`. Decode its
/// values with [`saltern_sls::data::unpack`].
#[derive(Debug, Deserialize)]
pub struct StateCall {
    /// The function's name, as `module.function`.
    pub function: String,
    /// The positional arguments.
    pub arguments: Vec<Value>,
    /// The keyword arguments.
    pub keywords: Map,
    /// Whether this is a dry run, in which the function must not change anything.
    pub test: bool,
}

impl PythonMessage {
    /// Parses one line of JSON. Returns `None` if the line is not a valid message.
    pub fn parse(line: &[u8]) -> Option<Self> {
        Decoder::RECORD.json(line).ok()
    }
}

/// Converts the return value of a Salt state function to a [`StateResult`].
///
/// Returns `None` if the value lacks `result` or a `changes` map, or if it nests so deeply that it
/// would invalidate the return of the entire state run.
pub fn parse_state_result(returned: &Value) -> Option<StateResult> {
    check_depth([returned]).ok()?;
    let to_text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let result = returned.get("result")?;
    let mut changes = returned.get("changes")?.as_object()?.clone();
    let mut result = (!result.is_null()).then(|| *result == true);

    // Salt reports sub-states as separate states. Merge them into this state instead: the worst
    // result counts, and their changes are listed under their names.
    for sub_state in returned["sub_state_run"].as_array().into_iter().flatten() {
        let sub_result = parse_state_result(sub_state)?;
        if sub_result.is_failure() || result == Some(true) {
            result = sub_result.result;
        }
        if sub_result.has_changes() {
            changes.insert(to_text(&sub_state["low"]["name"]), sub_result.changes);
        }
    }

    Some(StateResult {
        result,
        may_run: result.is_none() && changes.is_empty(),
        changes: changes.into(),
        comment: to_text(&returned["comment"]),
        warnings: returned["warnings"].as_array().into_iter().flatten().map(to_text).collect(),
        refused: false,
        skip_req: returned["skip_req"] == true,
        still_reacts: false,
    })
}
