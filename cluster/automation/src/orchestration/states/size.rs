//! Keeps the result of a state small enough for one log entry.

use saltern_wire::text::truncate_bytes;
use saltern_wire::value::check_return_depth;
use saltern_wire::{JobId, OMITTED, StateResult, Value};
use serde_json::json;

/// The maximum size of a state's result, in bytes of JSON. It leaves room in a log entry for the
/// job of the next state.
pub(crate) const RESULT_BYTES_MAX: usize = 128 * 1024;

/// The part of [`RESULT_BYTES_MAX`] that a state's changes may take.
pub(super) const CHANGES_BYTES_MAX: usize = RESULT_BYTES_MAX / 4 * 3;

/// The maximum length of a list of names in a comment, in bytes.
const NAMES_BYTES_MAX: usize = 4000;

/// Returns `result` with at most [`RESULT_BYTES_MAX`] bytes. Whether it has changes stays visible.
pub(super) fn bounded(mut result: StateResult) -> StateResult {
    if !fits(&result.changes) {
        result.changes = json!({OMITTED: "The changes are too large to be stored"});
    }

    let bytes = serde_json::to_string(&result).map_or(usize::MAX, |text| text.len());
    if bytes > RESULT_BYTES_MAX {
        // JSON may need six bytes for each byte of a text.
        result.comment = truncate_bytes(&result.comment, 3000);
        result.warnings = result
            .warnings
            .into_iter()
            .take(8)
            .map(|warning| truncate_bytes(&warning, 250))
            .collect();
    }
    result
}

/// Returns whether `changes` are small and flat enough to be stored as they are.
pub(super) fn fits(changes: &Value) -> bool {
    check_return_depth(changes).is_ok() && changes.to_string().len() <= CHANGES_BYTES_MAX
}

/// Returns `changes` if they fit, or else a note that the job or runner call `jid` has them.
pub(super) fn changes_or_note(changes: Value, jid: JobId) -> Value {
    if fits(&changes) {
        return changes;
    }
    let comment = format!("The changes are too large; see `salt-run jobs.lookup_jid {jid}`");
    json!({OMITTED: {"jid": jid, "comment": comment}})
}

/// Joins `names` with commas. A long list ends with the number of names that it leaves out.
pub(crate) fn list(names: &[impl AsRef<str>]) -> String {
    let mut text = String::new();
    for (position, name) in names.iter().enumerate() {
        if position > 0 && text.len() > NAMES_BYTES_MAX {
            return format!("{text} and {} more", names.len() - position);
        }
        if position > 0 {
            text += ", ";
        }
        text += name.as_ref();
    }
    text
}
