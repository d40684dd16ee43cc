//! What trees expect because Salt is written in Python: how values print, regular expressions,
//! names of encodings.

mod encoding;
mod regex;

pub use encoding::Encoding;
pub use regex::Regex;

use saltern_wire::Value;
use saltern_wire::value::repr;

/// `str(value)`.
pub fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| repr(value), str::to_owned)
}

/// `bool(value)`.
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

/// `text.splitlines()`, with a line feed behind each line.
pub fn whole_lines(text: &str) -> String {
    let breaks =
        ['\n', '\r', '\x0b', '\x0c', '\x1c', '\x1d', '\x1e', '\u{85}', '\u{2028}', '\u{2029}'];
    text.replace("\r\n", "\n").split_terminator(breaks).flat_map(|line| [line, "\n"]).collect()
}
