//! Salt's outputters: formats a value as `--out` selects, byte for byte as Salt does.
//!
//! This module does no I/O. The `json` and `raw` formats follow Python, because existing programs
//! parse them: single-line JSON has a space after `,` and `:`, and `raw` prints `True` and `None`.

use crate::highstate::Highstate;
use crate::json::escape_invisible;
use crate::{nested, style, yaml};
use saltern_wire::value::repr;
use saltern_wire::{Map, Value};
use serde::Serialize;
use serde_json::ser::{CompactFormatter, Formatter, PrettyFormatter};
use std::collections::BTreeMap;
use std::io;

/// An output format, selected with Salt's `--out`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Outputter {
    /// Indented text
    #[default]
    Nested,
    /// State results one by one, and all other returns as nested (the default)
    Highstate,
    /// JSON
    Json,
    /// YAML
    Yaml,
    /// `minion: value`, with the prefix repeated on every line
    Txt,
    /// Python's repr
    #[value(alias = "pprint")]
    Raw,
    /// Only the values, one per line
    #[value(name = "newline_values_only")]
    NewlineValuesOnly,
    /// No output
    #[value(alias = "no_return", alias = "no_out")]
    Quiet,
}

/// The output settings of a Salt command: the outputter and its options.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SaltFormat {
    /// The output format.
    pub outputter: Outputter,
    /// The number of spaces per level of JSON. The default is 4 as in Salt, and a negative number
    /// selects a single line.
    pub indent: Option<i32>,
    /// The options for displaying the returns of Salt state runs such as `state.apply`. If `None`,
    /// these returns are formatted like any other value.
    pub states: Option<Highstate>,
}

impl SaltFormat {
    /// Returns these settings, adjusted for displaying the returns of `function`.
    pub fn for_function(self, function: &str) -> Self {
        Self { states: self.states.map(|states| states.for_function(function)), ..self }
    }

    /// Formats one minion's return as `{name: value}`. `failed` selects the colour for a failure.
    pub fn entry(self, name: &str, value: &Value, failed: bool) -> String {
        if let Some(run) = self.states.and_then(|states| states.format_return(name, value, failed))
        {
            return run;
        }

        match self.outputter {
            Outputter::Nested | Outputter::Highstate => {
                nested::entry(name, value, if failed { nested::FAILED } else { nested::SALT })
            }
            Outputter::Txt => text_lines(name, value),
            Outputter::Json
            | Outputter::Yaml
            | Outputter::Raw
            | Outputter::NewlineValuesOnly
            | Outputter::Quiet => {
                let map: Map = [(name.to_owned(), value.clone())].into_iter().collect();
                self.value(&map.into())
            }
        }
    }

    /// Formats a complete value with the selected outputter. The return of an orchestration is
    /// shown as a state run.
    pub fn value(self, value: &Value) -> String {
        if let Some(run) = self.states.and_then(|states| states.format_orchestration(value)) {
            return run;
        }

        match self.outputter {
            Outputter::Nested | Outputter::Highstate => match value.as_object() {
                Some(map) => BTreeMap::from_iter(map)
                    .iter()
                    .map(|(name, value)| self.entry(name, value, false))
                    .collect(),
                None => nested::text(value, nested::SALT),
            },
            Outputter::Json => json(value, self.indent.unwrap_or(4)),
            Outputter::Yaml => yaml::text(value),
            Outputter::Txt => match value {
                Value::Object(map) => {
                    map.iter().map(|(name, value)| text_lines(name, value)).collect()
                }
                Value::Null
                | Value::Bool(_)
                | Value::Number(_)
                | Value::String(_)
                | Value::Array(_) => {
                    format!("{}\n", plain(value))
                }
            },
            Outputter::Raw => format!("{}\n", repr(value)),
            Outputter::NewlineValuesOnly => values_only(value),
            Outputter::Quiet => String::new(),
        }
    }
}

/// Formats returns of `sys.doc` as Salt's `--doc` does: each name on a line, followed by its text.
/// A function that several minions have is shown once.
pub fn documentation<'a>(returns: impl IntoIterator<Item = &'a Value>) -> String {
    let texts: BTreeMap<&String, &Value> =
        returns.into_iter().filter_map(Value::as_object).flatten().collect();
    texts
        .iter()
        .map(|(name, text)| format!("{}:\n{}\n\n", style::sanitize(name), plain(text)))
        .collect()
}

/// Formats `value` as Python's `json.dumps` does, followed by a newline. A negative `indent` puts
/// everything on one line.
pub fn json(value: &Value, indent: i32) -> String {
    let mut bytes = Vec::new();
    let written = match usize::try_from(indent) {
        Ok(indent) => {
            let spaces = " ".repeat(indent.min(64));
            let formatter = PrettyFormatter::with_indent(spaces.as_bytes());
            value.serialize(&mut serde_json::Serializer::with_formatter(&mut bytes, formatter))
        }
        Err(_) => value
            .serialize(&mut serde_json::Serializer::with_formatter(&mut bytes, SpacedFormatter)),
    };

    match written {
        Ok(()) => escape_invisible(&String::from_utf8_lossy(&bytes)) + "\n",
        // This cannot happen, because writing to a `Vec` never fails and every `Value` can be
        // serialized. The compact form is a fallback that cannot fail.
        Err(_) => format!("{value}\n"),
    }
}

/// A JSON formatter that writes a single line with a space after each `,` and `:`, as Python does.
struct SpacedFormatter;

impl Formatter for SpacedFormatter {
    fn begin_array_value<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        if first { Ok(()) } else { writer.write_all(b", ") }
    }

    fn begin_object_key<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        if first { Ok(()) } else { writer.write_all(b", ") }
    }

    fn begin_object_value<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        CompactFormatter.begin_object_value(writer)?;
        writer.write_all(b" ")
    }
}

/// Formats a value for the `txt` outputter. A string gives `name: line` for each of its lines. Any
/// other value gives one line with its Python repr.
fn text_lines(name: &str, value: &Value) -> String {
    match value {
        Value::String(text) => text
            .split('\n')
            .map(|line| format!("{}: {}\n", style::sanitize(name), style::sanitize(line)))
            .collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            format!("{}: {}\n", style::sanitize(name), repr(value))
        }
    }
}

/// Formats a value for the `newline_values_only` outputter: each scalar in it on a line of its own,
/// without keys.
fn values_only(value: &Value) -> String {
    match value {
        Value::Object(map) => map.values().map(values_only).collect(),
        Value::Array(items) => items.iter().map(values_only).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            format!("{}\n", plain(value))
        }
    }
}

/// Returns a string without quotes and with its control characters made harmless, or the Python
/// repr of any other value.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.split('\n').map(style::sanitize).collect::<Vec<_>>().join("\n"),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            repr(value)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(outputter: Outputter, indent: Option<i32>, value: &Value, expect: &str) {
        assert_eq!(
            style::strip_colors(&SaltFormat { outputter, indent, states: None }.value(value)),
            expect,
            "{outputter:?}"
        );
    }

    /// The arguments of `check` are the outputter, the value of `--out-indent`, the data and Salt's
    /// output. A negative indent puts JSON on one line.
    #[test]
    fn every_outputter_matches_salts_output() {
        let value = json!({"web-a": {"up": [true, null], "it's": "a\nb"}});
        check(Outputter::Nested, None, &json!({"web-a": true}), "web-a:\n    True\n");
        check(Outputter::Json, None, &json!({"web-a": true}), "{\n    \"web-a\": true\n}\n");

        check(
            Outputter::Json,
            Some(2),
            &json!({"web-a": [1]}),
            "{\n  \"web-a\": [\n    1\n  ]\n}\n",
        );

        let line = "{\"web-a\": {\"up\": [true, null], \"it's\": \"a\\nb\"}}\n";
        check(Outputter::Json, Some(-1), &value, line);
        check(Outputter::Yaml, None, &json!({"web-a": true}), "web-a: true\n");
        check(Outputter::Raw, None, &value, "{'web-a': {'up': [True, None], \"it's\": 'a\\nb'}}\n");

        check(
            Outputter::Txt,
            None,
            &json!({"web-a": "a\nb", "web-b": 1}),
            "web-a: a\nweb-a: b\nweb-b: 1\n",
        );

        check(
            Outputter::NewlineValuesOnly,
            None,
            &json!({"web-a": "x", "web-b": [1, true]}),
            "x\n1\nTrue\n",
        );

        check(Outputter::Quiet, None, &value, "");
    }

    #[test]
    fn escape_sequences_in_returns_do_not_reach_the_terminal() {
        for outputter in
            [Outputter::Txt, Outputter::Raw, Outputter::NewlineValuesOnly, Outputter::Json]
        {
            let text = SaltFormat { outputter, ..SaltFormat::default() }.entry(
                "web-a",
                &json!("\u{1b}]0;title\u{7}"),
                false,
            );
            assert!(!text.contains('\u{1b}') && !text.contains('\u{7}'), "{outputter:?}: {text:?}");
        }
    }
}
