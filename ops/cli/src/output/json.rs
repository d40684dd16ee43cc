//! One JSON document, indented by four as Salt's. Invisible characters are escaped, as JSON allows:
//! programs read the same text, and no terminal obeys them.

use saltern_wire::Value;
use saltern_wire::value::is_hidden;
use serde::Serialize;
use std::fmt::Write as _;

/// `value` with a final newline.
pub fn text(value: &Value) -> String {
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    let mut bytes = Vec::new();
    let mut serializer = serde_json::Serializer::with_formatter(&mut bytes, formatter);
    match value.serialize(&mut serializer) {
        Ok(()) => visible(&String::from_utf8_lossy(&bytes)) + "\n",
        // A Vec takes every byte and a Value has no unrepresentable part; the compact form cannot
        // fail either.
        Err(_) => format!("{value}\n"),
    }
}

/// A JSON text with every hidden letter but line ends, which stand between values only, as
/// `\uXXXX`.
pub(crate) fn visible(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for letter in json.chars() {
        if letter == '\n' || !is_hidden(letter) {
            out.push(letter);
            continue;
        }

        for unit in letter.encode_utf16(&mut [0; 2]) {
            // A String takes every letter.
            let _ = write!(out, "\\u{unit:04x}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_letters_are_written_by_number_and_read_as_they_were() {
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
