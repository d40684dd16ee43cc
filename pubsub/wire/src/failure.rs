//! Summarises the return of a failed function in a few lines, for `saltern job why`.
//!
//! A return comes from a minion, so it can have any shape and size. The summary is bounded, but it
//! is not safe for a terminal: the caller must still replace control characters.

use crate::Value;
use crate::state_table::StateTable;
use crate::text::{plural, truncate};

/// The maximum number of reasons that are shown for one minion, so that they fit on a screen.
const REASONS_MAX: usize = 20;

/// The maximum length of one reason, in characters. It leaves space for a typical state's comment.
const REASON_CHARS_MAX: usize = 1000;

/// Returns the reasons for a failure that the return `value` contains. There is at least one, and
/// each is a single line.
///
/// The reasons are the failed states of a state run, the items of a list of errors, or the last
/// lines of a command's output or of an error message.
pub fn reasons(value: &Value) -> Vec<String> {
    let states = failed_states(value);
    let reasons = if !states.is_empty() {
        first_items(states)
    } else if let Some(errors) = value.as_array() {
        first_items(errors.iter().map(to_text).collect())
    } else {
        // Functions such as `cmd.run_all` return the two streams separately.
        let stream = ["stderr", "stdout"]
            .iter()
            .filter_map(|name| value[name].as_str())
            .find(|text| !text.trim().is_empty());
        last_lines(&stream.map_or_else(|| to_text(value), str::to_owned))
    };

    if reasons.is_empty() {
        return vec!["the function returned no output".to_owned()];
    }
    reasons.iter().map(|reason| one_line(reason)).collect()
}

/// Returns the first of the [`reasons`] for the state run in `table`, without expanding the run.
///
/// The result is the same as that of the expanded run.
pub fn first_reason(table: &StateTable) -> String {
    let failed = table.shapes().enumerate().filter(|(_, (_, shape))| shape["result"] == false);
    let first = failed
        .filter_map(|(position, (tag, _))| Some((position, state_title(tag)?)))
        .min_by_key(|(position, _)| table.field(*position, "__run_num__").as_u64());
    if let Some((position, title)) = first {
        let field = |key| table.field(position, key);
        return one_line(&describe_state(&title, &field("__source__"), &field("comment")));
    }

    // Otherwise the reason is the beginning of the run's JSON. Writing fails only when the buffer
    // is full, and it then has more characters than a reason shows.
    let mut buffer = [0; (REASON_CHARS_MAX + 1) * size_of::<char>()];
    let _ = serde_json::to_writer(&mut buffer[..], table);
    truncate(String::from_utf8_lossy(&buffer).trim_end_matches('\0'), REASON_CHARS_MAX)
}

/// Describes the failed states in `value`, in the order in which they ran. The result is empty if
/// `value` is not the return of a state run.
fn failed_states(value: &Value) -> Vec<String> {
    let mut failed: Vec<_> = value
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, data)| data["result"] == false)
        .collect();
    failed.sort_by_key(|(_, data)| data["__run_num__"].as_u64());
    let describe = |(tag, data): (&String, &Value)| {
        Some(describe_state(&state_title(tag)?, &data["__source__"], &data["comment"]))
    };
    failed.into_iter().filter_map(describe).collect()
}

/// Names a state by its ID and function. Returns `None` if `tag` does not have Salt's form
/// `module_|-id_|-name_|-function`.
fn state_title(tag: &str) -> Option<String> {
    let (module, rest) = tag.split_once("_|-")?;
    let (id, rest) = rest.split_once("_|-")?;
    let (_, function) = rest.rsplit_once("_|-")?;
    Some(format!("{id} ({module}.{function})"))
}

/// Describes one state by its file and line, its title and its comment.
fn describe_state(title: &str, source: &Value, comment: &Value) -> String {
    let source = source.as_str().map(|source| format!("{source}: ")).unwrap_or_default();
    format!("{source}{title}: {}", to_text(comment))
}

/// Keeps the first `items`, because later failures are often caused by earlier ones.
fn first_items(mut items: Vec<String>) -> Vec<String> {
    let omitted = items.len().saturating_sub(REASONS_MAX);
    if omitted > 0 {
        items.truncate(REASONS_MAX);
        items.push(omission(omitted, "more failure"));
    }
    items
}

/// Returns the last lines of `text` that are not blank, because a command prints its error last.
fn last_lines(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let omitted = lines.clone().count().saturating_sub(REASONS_MAX);
    let note = (omitted > 0).then(|| omission(omitted, "earlier line"));
    note.into_iter().chain(lines.skip(omitted).map(str::to_owned)).collect()
}

fn omission(count: usize, noun: &str) -> String {
    format!("({}; see `saltern job show`)", plural(count, noun))
}

/// Returns a string without quotes, and any other value as JSON.
fn to_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Joins the lines of `text`, and shortens the result if it is too long.
fn one_line(text: &str) -> String {
    // Each line adds at least a space, so further lines would be cut off anyway.
    let lines = text.trim().lines().take(REASON_CHARS_MAX + 2);
    truncate(&lines.map(str::trim).collect::<Vec<_>>().join(" "), REASON_CHARS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_kind_of_return_has_reasons() {
        let run = json!({
            "cmd_|-c_|-c_|-run": {"result": false, "comment": "one\n  two", "__run_num__": 2},
            "cmd_|-b_|-b_|-run": {"result": true, "comment": "fine", "__run_num__": 1},
            "pkg_|-a_|-vim_|-latest": {
                "result": false, "comment": "no", "__run_num__": 0, "__source__": "a.sls:3",
            },
        });

        for (value, expected) in [
            (run, &["a.sls:3: a (pkg.latest): no", "c (cmd.run): one two"][..]),
            (json!(["No matching sls"]), &["No matching sls"]),
            (json!("one\n\ntwo\n"), &["one", "two"]),
            (json!({"stdout": "out", "stderr": "err"}), &["err"]),
            (json!({"stdout": "out", "stderr": ""}), &["out"]),
            (json!(false), &["false"]),
            (json!(""), &["the function returned no output"]),
        ] {
            assert_eq!(reasons(&value), expected, "{value}");
        }
    }

    #[test]
    fn reasons_are_bounded() {
        let output = reasons(&json!("line\n".repeat(24) + &"é".repeat(5000)));
        assert_eq!(output.len(), REASONS_MAX + 1);
        assert_eq!(output[0], "(5 earlier lines; see `saltern job show`)");
        assert_eq!(output[REASONS_MAX].chars().count(), REASON_CHARS_MAX + 1);

        let errors = reasons(&json!(vec!["error"; 21]));
        assert_eq!(errors[REASONS_MAX..], ["(1 more failure; see `saltern job show`)"]);
    }
}
