//! A rendered SLS, with the way back from its data to the lines that the author wrote.

use super::environment::file_of;
use crate::data::yaml::{self, KeyLines};
use crate::data::{Value, ValueKind, from_json, get, items, map_of, pairs};
use crate::error::{Error, Place};
use minijinja::{OutputSpan, OutputSpanKind};
use std::ops::Range;

/// The data of one SLS.
pub struct Document {
    /// Its path in the tree.
    pub path: String,
    /// What it rendered to; an empty map for nothing.
    pub data: Value,
    rendered: Rendered,
    keys: KeyLines,
}

/// The output of a template.
pub(super) struct Rendered {
    path: String,
    pub text: String,
    spans: Vec<OutputSpan>,
    /// For each line, the offset of its first byte that is no indentation.
    lines: Vec<usize>,
}

impl Document {
    /// Data that came as an argument, and has no file.
    pub fn of(data: Value) -> Self {
        Rendered::new("", String::new(), Vec::new()).with(data, KeyLines::new())
    }

    /// Data that a foreign renderer made of `source`. An ID stands at the first line that spells it
    /// out.
    pub(super) fn foreign(path: &str, source: &str, data: Value) -> Self {
        let line = |id: &str| {
            let spellings = [format!("'{id}'"), format!("\"{id}\""), format!("{id}:")];
            source.lines().position(|line| spellings.iter().any(|spelling| line.contains(spelling)))
        };
        let keys = pairs(&data)
            .into_iter()
            .filter_map(|(id, _)| Some((vec![id.to_string()], line(id.as_str()?)? + 1)));
        Rendered::new(path, String::new(), Vec::new()).with(data, keys.collect())
    }

    /// Where a key of the first or second level stands. The output of a macro stands where the
    /// macro is called.
    pub fn place(&self, keys: &[&str]) -> Place {
        self.place_among(&self.keys, keys)
    }

    /// The same for a key of any level. It reads the text again.
    pub(crate) fn deep_place(&self, keys: &[&str]) -> Place {
        self.place_among(&yaml::all_lines(&self.rendered.text), keys)
    }

    fn place_among(&self, lines: &KeyLines, keys: &[&str]) -> Place {
        let line = |keys: &[&str]| {
            lines.get(&keys.iter().map(|key| (*key).to_owned()).collect::<Vec<_>>())
        };
        self.rendered.place(
            (1..=keys.len()).rev().find_map(|depth| line(&keys[..depth])).copied().unwrap_or(1),
        )
    }

    /// Its text, and the parts of it that expressions printed, in order.
    pub(super) fn printed(&self) -> (&str, impl Iterator<Item = Range<usize>>) {
        let printed = self.rendered.spans.iter().filter(|span| span.kind() != OutputSpanKind::Raw);
        (&self.rendered.text, printed.map(|span| span.output_range()))
    }

    /// Returns the source of the byte at `offset` of its text.
    pub(super) fn place_of_byte(&self, offset: usize) -> Place {
        self.rendered.place(1 + self.rendered.text[..offset].matches('\n').count())
    }

    /// The entries of a document that has to be a map.
    pub(crate) fn entries(&self) -> Result<Vec<(Value, Value)>, Error> {
        if self.data.kind() != ValueKind::Map && self.data.is_true() {
            return Err(self.place(&[]).refuse("the SLS does not render to a dictionary"));
        }
        Ok(pairs(&self.data))
    }

    /// The items of a key that has to be a list if it is there.
    pub(crate) fn list(&self, key: &str) -> Result<Vec<Value>, Error> {
        match get(&self.data, key) {
            None => Ok(Vec::new()),
            Some(list) if list.kind() == ValueKind::Seq => Ok(items(&list)),
            Some(_) => Err(self
                .place(&[key])
                .refuse(format!("'{key}' takes a list, with a dash before each item"))),
        }
    }
}

impl Rendered {
    pub(super) fn new(path: &str, text: String, spans: Vec<OutputSpan>) -> Self {
        let starts = text.split_inclusive('\n').scan(0, |end, line| {
            *end += line.len();
            Some(*end - line.trim_start_matches(' ').len())
        });
        Self { path: path.into(), lines: starts.collect(), text, spans }
    }

    pub(super) fn into_yaml(self) -> Result<Document, Error> {
        let loaded = yaml::load_with_lines(&self.text, true);
        let (data, keys) = loaded
            .map_err(|error| self.place(error.line).refuse(format!("YAML: {}", error.message)))?;
        Ok(self.with(data, keys))
    }

    pub(super) fn into_json(self) -> Result<Document, Error> {
        let json =
            serde_json::from_str(if self.text.trim().is_empty() { "{}" } else { &self.text });
        let json =
            json.map_err(|error| self.place(error.line()).refuse(format!("JSON: {error}")))?;
        let keys =
            yaml::load_with_lines(&self.text, false).map(|(_, keys)| keys).unwrap_or_default();
        Ok(self.with(from_json(&json, false), keys))
    }

    fn with(self, data: Value, keys: KeyLines) -> Document {
        let data = if data.is_none() { map_of::<&str>([]) } else { data };
        Document { path: self.path.clone(), data, rendered: self, keys }
    }

    /// The source of a line of the output.
    fn place(&self, line: usize) -> Place {
        let offset =
            self.lines.get(line.saturating_sub(1)).or(self.lines.last()).copied().unwrap_or(0);
        let before = self.spans.partition_point(|span| span.output_range().start <= offset);
        let Some(span) = self.spans[..before].last() else {
            return Place { file: self.path.clone(), line };
        };

        let verbatim = if span.kind() == OutputSpanKind::Raw {
            &self.text[span.output_range().start..offset]
        } else {
            ""
        };
        Place { file: file_of(span.name()), line: span.line() + verbatim.matches('\n').count() }
    }
}
