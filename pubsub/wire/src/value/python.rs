//! Values as Python's `repr` writes them, which trees and the readers of Salt's output expect.

use super::is_hidden;
use crate::Value;

/// `repr(value)`. The recursion is as deep as the value, which its parser has bounded.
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

/// `repr(text)`: in single quotes, unless only those occur in it. Letters that cannot be seen are
/// written by number.
pub fn quoted(text: &str) -> String {
    let quote = if text.contains('\'') && !text.contains('"') { '"' } else { '\'' };
    let mut out = String::from(quote);
    for letter in text.chars() {
        match letter {
            '\n' => out.push_str(r"\n"),
            '\r' => out.push_str(r"\r"),
            '\t' => out.push_str(r"\t"),
            _ if letter == quote || letter == '\\' => out.extend(['\\', letter]),
            _ if is_hidden(letter) || matches!(letter, '\u{a0}' | '\u{ad}') => {
                out.push_str(&by_number(letter))
            }
            _ => out.push(letter),
        }
    }

    out.push(quote);
    out
}

fn by_number(letter: char) -> String {
    match u32::from(letter) {
        number @ 0..=0xff => format!("\\x{number:02x}"),
        number @ 0x100..=0xffff => format!("\\u{number:04x}"),
        number => format!("\\U{number:08x}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_are_pythons() {
        for (text, expect) in
            [("a", "'a'"), ("it's", "\"it's\""), ("'\"", "'\\'\"'"), ("\\\u{1b}", "'\\\\\\x1b'")]
        {
            assert_eq!(quoted(text), expect);
        }
        assert_eq!(quoted("é\u{a0}\u{202e}\u{e0001}"), r"'é\xa0\u202e\U000e0001'");
    }
}
