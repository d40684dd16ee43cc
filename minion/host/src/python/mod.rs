//! Python behaviour that state trees rely on because Salt is written in Python: the formatting of
//! values, regular expressions, and the names of encodings.

mod encoding;
mod regex;

pub use encoding::Encoding;
pub use regex::Regex;

use saltern_wire::Value;
use saltern_wire::value::repr;

/// Formats `value` as Python's `str(value)` does.
pub fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| repr(value), str::to_owned)
}

/// Returns whether `value` is true by Python's rules, as `bool(value)` does.
pub fn is_true(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(map) => !map.is_empty(),
    }
}

/// Splits `text` as Python's `splitlines()` does, and returns it with a line feed after each line.
pub fn normalize_line_endings(text: &str) -> String {
    let breaks =
        ['\n', '\r', '\x0b', '\x0c', '\x1c', '\x1d', '\x1e', '\u{85}', '\u{2028}', '\u{2029}'];
    text.replace("\r\n", "\n").split_terminator(breaks).flat_map(|line| [line, "\n"]).collect()
}
