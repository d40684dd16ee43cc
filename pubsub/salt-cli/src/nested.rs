//! Salt's `nested` output format, with the same layout, order and colours as in Salt.
//!
//! An object's keys are sorted, and its values are indented by four spaces. An object below the top
//! level begins with `----------`. List items begin with `- `, and an object or list inside a list
//! begins with `|_`. Strings are printed line by line. Booleans and null are written as in Python:
//! `True`, `False` and `None`. In a failed return, keys are red instead of cyan.

use super::style::{self, BAD, KEY, SCALAR, TEXT};
use anstyle::Style;
use saltern_wire::Value;

/// The options for printing a value in the `nested` format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// Whether keys keep their original order instead of being sorted. Saltern's own documents use
    /// this, because they put the most important fields first.
    pub ordered: bool,
    /// Whether the value is a failed return, whose keys are printed in red.
    pub failed: bool,
}

/// Salt's layout, with sorted keys in cyan.
pub const SALT: Layout = Layout { ordered: false, failed: false };
/// Salt's layout for a failed return, with sorted keys in red.
pub const FAILED: Layout = Layout { ordered: false, failed: true };
/// The layout that keeps the keys in the order of the document.
pub const ORDERED: Layout = Layout { ordered: true, failed: false };

/// Formats `value` in the `nested` format, starting at column 0. Every line ends with a newline.
pub fn text(value: &Value, layout: Layout) -> String {
    let mut writer = Writer { out: String::new(), layout };
    writer.value(value, 0, "");
    writer.out
}

/// Formats `value` in Salt's `nested` layout, indented by `indent` spaces.
pub fn indented(value: &Value, indent: usize) -> String {
    let mut writer = Writer { out: String::new(), layout: SALT };
    writer.value(value, indent, "");
    writer.out
}

/// Formats `name:` followed by the indented `value`, as Salt prints a minion and its return.
pub fn entry(name: &str, value: &Value, layout: Layout) -> String {
    let mut writer = Writer { out: String::new(), layout };
    writer.entry(name, value, 0);
    writer.out
}

/// A buffer that collects text in the `nested` format.
struct Writer {
    out: String,
    layout: Layout,
}

impl Writer {
    /// Appends an indented line that consists of `text` in `style` and an uncoloured `suffix`.
    fn line(&mut self, indent: usize, style: Style, text: &str, suffix: &str) {
        self.out.push_str(&" ".repeat(indent));
        self.out.push_str(&style::paint(style, text));
        self.out.push_str(suffix);
        self.out.push('\n');
    }

    /// Returns the colour for keys and separators: red in a failed return, and `normal` otherwise.
    fn key_style(&self, normal: Style) -> Style {
        if self.layout.failed { BAD } else { normal }
    }

    /// Appends `value` at column `indent`. A scalar or string is preceded by `prefix`, such as a
    /// list item's `- `.
    ///
    /// The recursion is bounded, because the JSON parser limits nesting to 128 levels.
    fn value(&mut self, value: &Value, indent: usize, prefix: &str) {
        match value {
            Value::Null => self.line(indent, SCALAR, &format!("{prefix}None"), ""),
            Value::Bool(true) => self.line(indent, SCALAR, &format!("{prefix}True"), ""),
            Value::Bool(false) => self.line(indent, SCALAR, &format!("{prefix}False"), ""),
            Value::Number(number) => self.line(indent, SCALAR, &format!("{prefix}{number}"), ""),
            Value::String(text) => self.string(text, indent, prefix),
            Value::Array(items) => {
                for item in items {
                    self.item(item, indent);
                }
            }
            Value::Object(map) => {
                if indent > 0 {
                    self.line(indent, self.key_style(KEY), "----------", "");
                }

                let mut entries: Vec<(&String, &Value)> = map.iter().collect();
                if !self.layout.ordered {
                    entries.sort_by(|a, b| a.0.cmp(b.0));
                }

                for (name, value) in entries {
                    self.entry(name, value, indent);
                }
            }
        }
    }

    /// Appends one key of an object, with its value indented below it.
    fn entry(&mut self, name: &str, value: &Value, indent: usize) {
        self.line(indent, self.key_style(KEY), &style::sanitize(name), ":");
        self.value(value, indent + 4, "");
    }

    /// Appends one item of a list.
    fn item(&mut self, item: &Value, indent: usize) {
        match item {
            Value::Object(_) | Value::Array(_) => {
                self.line(indent, self.key_style(TEXT), "|_", "");
                self.value(item, indent + 2, "");
            }
            // Salt prints nothing for an empty string, but a list item should be visible.
            Value::String(text) if text.is_empty() => self.line(indent, TEXT, "-", ""),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                self.value(item, indent, "- ")
            }
        }
    }

    /// Appends `text` line by line. The first line begins with `prefix`, and later lines are
    /// aligned with the text after that prefix.
    fn string(&mut self, text: &str, indent: usize, prefix: &str) {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        for (number, line) in text.lines().enumerate() {
            let line_prefix =
                if number == 0 { prefix.to_owned() } else { " ".repeat(prefix.len()) };
            self.line(indent, TEXT, &format!("{line_prefix}{}", style::sanitize(line)), "");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn assert_nested(value: &Value, expect: &str) {
        assert_eq!(style::strip_colors(&text(value, SALT)), expect, "{value}");
    }

    /// Checks the `nested` outputter against output that was recorded from stock Salt.
    #[test]
    fn output_matches_the_salt_transcripts() {
        assert_nested(&json!({"web-a": true}), "web-a:\n    True\n");

        // An empty string prints no line at all.
        assert_nested(&json!({"web-b": ""}), "web-b:\n");
        assert_nested(
            &json!({"web-a": "'no.such_fn' is not available."}),
            "web-a:\n    'no.such_fn' is not available.\n",
        );

        // Keys are sorted, and an inner object begins with a line of dashes.
        assert_nested(
            &json!({"web-a": {"stdout": "hi", "pid": 24984, "stderr": "", "retcode": 0}}),
            "web-a:\n    ----------\n    pid:\n        24984\n    retcode:\n        0\n    \
             stderr:\n    stdout:\n        hi\n",
        );
        assert_nested(
            &json!({"web-a": {"os": "Debian", "osrelease": "12"}}),
            "web-a:\n    ----------\n    os:\n        Debian\n    osrelease:\n        12\n",
        );
        assert_nested(
            &json!({"down": [], "up": ["web-a", "web-b"]}),
            "down:\nup:\n    - web-a\n    - web-b\n",
        );

        // An entry of `jobs.list_jobs`.
        assert_nested(
            &json!({"20261123000528429535": {
                "Arguments": ["20261123000523274339"],
                "Function": "saltutil.find_job",
                "StartTime": "2026, Nov 23 00:05:28.429535",
                "Target": ["web-a", "web-b"],
                "Target-type": "list",
                "User": "root",
            }}),
            "20261123000528429535:
    ----------
    Arguments:
        - 20261123000523274339
    Function:
        saltutil.find_job
    StartTime:
        2026, Nov 23 00:05:28.429535
    Target:
        - web-a
        - web-b
    Target-type:
        list
    User:
        root
",
        );
    }

    #[test]
    fn lists_nest_and_text_keeps_its_lines() {
        assert_nested(
            &json!({"a": [1, null, "x\ny", ["in", "ner"], {"k": false}, ""]}),
            "a:\n    - 1\n    - None\n    - x\n      y\n    |_\n      - in\n      - ner\n    |_\n      ----------\n      k:\n          False\n    -\n",
        );
        assert_nested(
            &json!({"a": "one\r\ntwo\n\nfour\n"}),
            "a:\n    one\n    two\n    \n    four\n",
        );
        assert_nested(&json!({}), "");
        assert_nested(&json!({"a": {}}), "a:\n    ----------\n");
        assert_nested(&json!("text"), "text\n");
    }

    #[test]
    fn colours_match_salt_and_escape_codes_in_values_are_replaced() {
        assert_eq!(
            text(&json!({"a": true}), SALT),
            "\u{1b}[36ma\u{1b}[0m:\n    \u{1b}[1m\u{1b}[33mTrue\u{1b}[0m\n"
        );
        assert_eq!(
            text(&json!({"a": "x"}), FAILED),
            "\u{1b}[31ma\u{1b}[0m:\n    \u{1b}[32mx\u{1b}[0m\n"
        );
        assert_nested(&json!({"a": "\u{1b}]0;title\u{7}\u{9b}31m"}), "a:\n    ?]0;title??31m\n");
    }
}
