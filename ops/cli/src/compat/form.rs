//! Salt's outputters: a value as `--out` asks for it, to the byte.
//!
//! Pure. `json` and `raw` follow Python, whose programs read them: `, ` and `: ` in one line,
//! `True` and `None` in `raw`.

use crate::output::highstate::Highstate;
use crate::output::json::visible;
use crate::output::{nested, style, yaml};
use saltern_wire::value::repr;
use saltern_wire::{Map, Value};
use serde::Serialize;
use serde_json::ser::{CompactFormatter, Formatter, PrettyFormatter};
use std::collections::BTreeMap;
use std::io;

/// Salt's `--out`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Outputter {
    /// Indented text
    #[default]
    Nested,
    /// State runs state by state, all else nested; the default
    Highstate,
    /// JSON, one document a return
    Json,
    /// YAML
    Yaml,
    /// `minion: value`, one line a line
    Txt,
    /// Python's form
    #[value(alias = "pprint")]
    Raw,
    /// Values without names
    #[value(name = "newline_values_only")]
    NewlineValuesOnly,
    /// Nothing
    #[value(alias = "no_return", alias = "no_out")]
    Quiet,
}

/// How values are written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Form {
    /// In which language.
    pub outputter: Outputter,
    /// Spaces of a step in JSON; Salt's 4 unless given, negative for one line.
    pub indent: Option<i32>,
    /// How the returns of state runs are shown; `None` if as any other value.
    pub states: Option<Highstate>,
}

impl Form {
    /// The same, for the returns of `function`.
    pub fn of(self, function: &str) -> Self {
        Self { states: self.states.map(|states| states.of(function)), ..self }
    }

    /// `{name: value}` as a return is shown; `failed` colours it.
    pub fn entry(self, name: &str, value: &Value, failed: bool) -> String {
        if let Some(run) = self.states.and_then(|states| states.entry(name, value, failed)) {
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

    /// A whole value.
    pub fn value(self, value: &Value) -> String {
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

/// JSON as Python's `json.dumps` writes it, ended.
pub fn json(value: &Value, indent: i32) -> String {
    let mut bytes = Vec::new();
    let written = match usize::try_from(indent) {
        Ok(indent) => {
            let spaces = " ".repeat(indent.min(64));
            let formatter = PrettyFormatter::with_indent(spaces.as_bytes());
            value.serialize(&mut serde_json::Serializer::with_formatter(&mut bytes, formatter))
        }
        Err(_) => value.serialize(&mut serde_json::Serializer::with_formatter(&mut bytes, Spaced)),
    };

    match written {
        Ok(()) => visible(&String::from_utf8_lossy(&bytes)) + "\n",
        // A Vec takes every byte and a Value has no unrepresentable part; the compact form cannot
        // fail either.
        Err(_) => format!("{value}\n"),
    }
}

/// One line with a blank after `,` and `:`.
struct Spaced;

impl Formatter for Spaced {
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

/// `name: line` for every line of a text, or for a value in Python's form.
fn text_lines(name: &str, value: &Value) -> String {
    match value {
        Value::String(text) => text
            .split('\n')
            .map(|line| format!("{}: {}\n", style::clean(name), style::clean(line)))
            .collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            format!("{}: {}\n", style::clean(name), repr(value))
        }
    }
}

fn values_only(value: &Value) -> String {
    match value {
        Value::Object(map) => map.values().map(values_only).collect(),
        Value::Array(items) => items.iter().map(values_only).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            format!("{}\n", plain(value))
        }
    }
}

/// A text as it is, anything else in Python's form.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.split('\n').map(style::clean).collect::<Vec<_>>().join("\n"),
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
            style::plain(&Form { outputter, indent, states: None }.value(value)),
            expect,
            "{outputter:?}"
        );
    }

    #[test]
    fn every_outputter_writes_as_salts() {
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
    fn what_a_minion_returned_does_not_steer_the_terminal() {
        for outputter in
            [Outputter::Txt, Outputter::Raw, Outputter::NewlineValuesOnly, Outputter::Json]
        {
            let text = Form { outputter, ..Form::default() }.entry(
                "web-a",
                &json!("\u{1b}]0;title\u{7}"),
                false,
            );
            assert!(!text.contains('\u{1b}') && !text.contains('\u{7}'), "{outputter:?}: {text:?}");
        }
    }
}
