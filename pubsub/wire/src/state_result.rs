//! The result of one Salt state. State functions return it, and requisites are evaluated against
//! it.

use crate::text::plural;
use crate::{JobId, Value};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The key in the changes of an orchestration's state that says what they lack because of their
/// size, and which job or runner call has it.
pub const OMITTED: &str = "omitted";

/// The beginning of the text that a minion returns instead of a state run that a freeze has left
/// out.
pub const LEFT_OUT: &str = "Left out: ";

/// The result of one state, with the fields of Salt's state return.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StateResult {
    /// Whether the state succeeded. `None` if a dry run found that it would change something.
    pub result: Option<bool>,
    /// A mapping of the changes that the state made, or would make.
    pub changes: Value,
    /// A description of the outcome for the operator.
    pub comment: String,
    /// Whether a dry run cannot predict the changes, because the state runs a command or depends
    /// on a state that does.
    pub may_run: bool,
    /// Whether the state was not applied because the plan does not allow its change.
    pub refused: bool,
    /// Whether `watch` and `onchanges` ignore the changes.
    pub skip_req: bool,
    /// Whether the changes cannot stand in for the state's reaction to `watch`. For example,
    /// enabling a running service does not make it read its configuration again.
    pub still_reacts: bool,
    /// Warnings for the author of the state.
    pub warnings: Vec<String>,
}

impl StateResult {
    /// Creates a successful result with a mapping of changes.
    pub fn new(comment: impl Into<String>, changes: impl Into<Value>) -> Self {
        Self {
            result: Some(true),
            changes: changes.into(),
            comment: comment.into(),
            may_run: false,
            refused: false,
            skip_req: false,
            still_reacts: false,
            warnings: Vec::new(),
        }
    }

    /// Creates a successful result without changes.
    pub fn unchanged(comment: impl Into<String>) -> Self {
        Self::new(comment, json!({}))
    }

    /// Creates a failed result without changes.
    pub fn failure(comment: impl Into<String>) -> Self {
        Self::unchanged(comment).failed()
    }

    /// Marks the result as failed, and keeps its changes and its comment.
    #[must_use]
    pub fn failed(self) -> Self {
        Self { result: Some(false), ..self }
    }

    /// Returns whether the state failed. A dry run that predicts changes has not failed.
    pub fn is_failure(&self) -> bool {
        self.result == Some(false)
    }

    /// Returns whether the state made changes, or would make some.
    pub fn has_changes(&self) -> bool {
        match self.changes.as_object() {
            Some(changes) => !changes.is_empty(),
            None => !self.changes.is_null(),
        }
    }
}

/// Returns whether `value` is the return of a state run in which a state has changes.
pub fn has_changed_state(value: &Value) -> bool {
    let mut entries = value.as_object().into_iter().flat_map(|entries| entries.values());
    entries.any(|entry| entry["changes"].as_object().is_some_and(|changes| !changes.is_empty()))
}

/// Returns the value of [`OMITTED`] for changes that lack `count` returns of the job `jid`.
pub fn omitted_returns(jid: JobId, count: u64) -> Value {
    let comment =
        format!("This result lacks {}; see `saltern job show {jid}`", plural(count, "return"));
    json!({"jid": jid, "returns": count, "comment": comment})
}

/// Shortens the comments and changes in `results`, the return of a state run, and returns whether
/// `results` has that form. Which states ran, changed something or failed stays visible.
///
/// Each string is cut to `bytes_max` bytes and says how much is missing. The changes of a state are
/// replaced as a whole if they still have more than ten times that size. Mask secrets first,
/// because a part of a secret is not recognised.
pub fn shorten_details(results: &mut Value, bytes_max: usize) -> bool {
    let is_state = |(tag, entry): (&String, &Value)| {
        tag.contains("_|-") && entry.get("result").is_some() && entry.get("changes").is_some()
    };
    let Some(results) = results.as_object_mut().filter(|results| results.iter().all(is_state))
    else {
        return false;
    };

    for entry in results.values_mut() {
        shorten_strings(&mut entry["comment"], bytes_max);
        let changes = &mut entry["changes"];
        shorten_strings(changes, bytes_max);
        let bytes = changes.to_string().len();
        if bytes > bytes_max.saturating_mul(10) {
            *changes = json!({"omitted": format!("The changes have more than {bytes} bytes")});
        }
    }
    true
}

/// Cuts every string in `value` to `bytes_max` bytes, and appends the number of omitted bytes.
fn shorten_strings(value: &mut Value, bytes_max: usize) {
    match value {
        Value::String(text) if text.len() > bytes_max => {
            let kept = text.floor_char_boundary(bytes_max);
            *text = format!("{}\n[{} more bytes were omitted]", &text[..kept], text.len() - kept);
        }
        Value::Array(items) => items.iter_mut().for_each(|item| shorten_strings(item, bytes_max)),
        Value::Object(map) => map.values_mut().for_each(|item| shorten_strings(item, bytes_max)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
