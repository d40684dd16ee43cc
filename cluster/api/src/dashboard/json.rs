//! Values that minions return, as people read them: text as text, the rest as indented JSON, and never more than a page bears.

use super::html::{Html, el};
use super::layout::short;
use saltern_wire::Value;

/// Letters of a value in a table; the whole of it stands on the page of its own.
const LETTERS_IN_TABLE: usize = 2_000;

/// Letters of a value on its own page: what a browser lays out without a pause.
const LETTERS_WHOLE: usize = 500_000;

/// A value among others.
pub(super) fn value(value: &Value) -> Html {
    shown(value, LETTERS_IN_TABLE)
}

/// A value on a page of its own.
pub(super) fn whole(value: &Value) -> Html {
    shown(value, LETTERS_WHOLE)
}

/// Whether [`value`] leaves something of it out.
pub(super) fn is_long(value: &Value) -> bool {
    text(value).chars().nth(LETTERS_IN_TABLE).is_some()
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Bool(true) => "True".to_owned(),
        Value::Bool(false) => "False".to_owned(),
        Value::Null => "None".to_owned(),
        Value::Number(number) => number.to_string(),
        Value::Array(_) | Value::Object(_) => serde_json::to_string_pretty(value).unwrap_or_default(),
    }
}

fn shown(value: &Value, letters: usize) -> Html {
    let text = text(value);
    let text = short(&text, letters);
    let is_block = text.contains('\n') || text.chars().nth(60).is_some();
    // The first line break behind `<pre>` is not shown: one more keeps a value's own.
    if is_block { el("pre").text("\n").text(text).into() } else { el("code").text(text).into() }
}
