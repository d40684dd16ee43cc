//! Formats values like Python's `repr`, which state trees and readers of Salt's output expect.

use super::is_hidden;
use crate::Value;

/// Formats `value` like Python's `repr`. The recursion is as deep as the value, whose depth was
/// limited when it was parsed.
pub fn repr(value: &Value) -> String {
    match value {
        Value::Null => "None".into(),
        Value::Bool(true) => "True".into(),
        Value::Bool(false) => "False".into(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => quoted(text),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(repr).collect::<Vec<_>>().join(", "))
        }
        Value::Object(map) => {
            let entry =
                |(name, value): (&String, &Value)| format!("{}: {}", quoted(name), repr(value));
            format!("{{{}}}", map.iter().map(entry).collect::<Vec<_>>().join(", "))
        }
    }
}

/// Quotes `text` like Python's `repr`. It uses single quotes, unless the text contains single
/// quotes and no double quotes. Invisible characters are written as numeric escapes.
pub fn quoted(text: &str) -> String {
    let quote = if text.contains('\'') && !text.contains('"') { '"' } else { '\'' };
    let mut out = String::from(quote);
    for character in text.chars() {
        match character {
            '\n' => out.push_str(r"\n"),
            '\r' => out.push_str(r"\r"),
            '\t' => out.push_str(r"\t"),
            _ if character == quote || character == '\\' => out.extend(['\\', character]),
            _ if is_hidden(character) || matches!(character, '\u{a0}' | '\u{ad}') => {
                out.push_str(&numeric_escape(character))
            }
            _ => out.push(character),
        }
    }

    out.push(quote);
    out
}

/// Returns Python's numeric escape for `character`, such as `\x1b` or `\u202e`.
fn numeric_escape(character: char) -> String {
    match u32::from(character) {
        number @ 0..=0xff => format!("\\x{number:02x}"),
        number @ 0x100..=0xffff => format!("\\u{number:04x}"),
        number => format!("\\U{number:08x}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_quoted_as_in_python() {
        for (text, expect) in
            [("a", "'a'"), ("it's", "\"it's\""), ("'\"", "'\\'\"'"), ("\\\u{1b}", "'\\\\\\x1b'")]
        {
            assert_eq!(quoted(text), expect);
        }
        assert_eq!(quoted("é\u{a0}\u{202e}\u{e0001}"), r"'é\xa0\u202e\U000e0001'");
    }
}
