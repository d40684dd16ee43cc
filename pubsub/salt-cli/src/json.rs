//! The `json` output format: one document, indented by four spaces as in Salt.
//!
//! Invisible characters are written as JSON escapes. Programs still read the same text, but a
//! terminal cannot interpret them as commands.

use saltern_wire::Value;
use saltern_wire::value::is_hidden;
use serde::Serialize;
use std::fmt::Write as _;

/// Formats `value` as indented JSON with a final newline.
pub fn text(value: &Value) -> String {
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    let mut bytes = Vec::new();
    let mut serializer = serde_json::Serializer::with_formatter(&mut bytes, formatter);
    match value.serialize(&mut serializer) {
        Ok(()) => escape_invisible(&String::from_utf8_lossy(&bytes)) + "\n",
        // This cannot happen, since any `Value` can be serialized and writing to a `Vec` never
        // fails. Fall back to compact JSON instead of panicking.
        Err(_) => format!("{value}\n"),
    }
}

/// Replaces every invisible character in the JSON text with a `\uXXXX` escape. Newlines are kept,
/// because in JSON they occur only between values.
pub(crate) fn escape_invisible(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for character in json.chars() {
        if character == '\n' || !is_hidden(character) {
            out.push(character);
            continue;
        }

        for unit in character.encode_utf16(&mut [0; 2]) {
            // Writing to a `String` never fails.
            let _ = write!(out, "\\u{unit:04x}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invisible_characters_are_escaped_and_parse_back_unchanged() {
        let value = json!({"a": "\u{9b}31m exe.\u{202e}gpj \u{e0041}\u{7f}\r\né"});
        for shown in [text(&value), super::super::ndjson::line(&value)] {
            assert!(
                shown.trim_end().chars().all(|letter| letter == '\n' || !is_hidden(letter)),
                "{shown:?}"
            );
            assert_eq!(serde_json::from_str::<Value>(&shown).expect("JSON"), value);
        }
    }
    use serde_json::json;

    #[test]
    fn indents_by_four() {
        assert_eq!(text(&json!({"web-a": true})), "{\n    \"web-a\": true\n}\n");
        assert_eq!(text(&json!([])), "[]\n");
    }
}
