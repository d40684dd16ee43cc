//! Rendering of the values that minions return.
//!
//! Strings appear without quotes, other scalars as Python prints them, and lists and maps as
//! indented JSON. Long values are truncated.

use maud::{Html, html};
use saltern_wire::Value;
use saltern_wire::text::truncate;

/// The most characters of a value that a table cell shows.
const PREVIEW_CHARS_MAX: usize = 2_000;

/// The most characters of a value that its own page shows. More would make the browser stall.
const FULL_CHARS_MAX: usize = 500_000;

/// The most characters of a value that is shown inline. A longer value gets a block.
const INLINE_CHARS_MAX: usize = 60;

/// Renders a value that is one of many on its page.
pub(super) fn preview(value: &Value) -> Html {
    render(value, PREVIEW_CHARS_MAX)
}

/// Renders a value that has a page to itself.
pub(super) fn full(value: &Value) -> Html {
    render(value, FULL_CHARS_MAX)
}

/// Returns whether [`preview`] truncates `value`.
pub(super) fn is_truncated_in_preview(value: &Value) -> bool {
    to_text(value).chars().nth(PREVIEW_CHARS_MAX).is_some()
}

fn to_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Bool(true) => "True".to_owned(),
        Value::Bool(false) => "False".to_owned(),
        Value::Null => "None".to_owned(),
        Value::Number(number) => number.to_string(),
        Value::Array(_) | Value::Object(_) => {
            serde_json::to_string_pretty(value).unwrap_or_default()
        }
    }
}

fn render(value: &Value, max_chars: usize) -> Html {
    let text = truncate(&to_text(value), max_chars);
    let is_block = text.contains('\n') || text.chars().nth(INLINE_CHARS_MAX).is_some();

    html! {
        @if is_block {
            // Browsers drop a line break right after `<pre>`. This one protects the value's own.
            pre { "\n" (text) }
        } @else {
            code { (text) }
        }
    }
}
