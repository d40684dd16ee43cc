//! A rendered SLS file, with a mapping from its data back to the source lines that the author
//! wrote.

use super::imports::template_path;
use crate::data::yaml::{self, KeyLines};
use crate::data::{Value, ValueKind, from_json, get, items, map_of, pairs};
use crate::error::{Error, SourceLocation};
use crate::guard::{Guard, ParseError};
use minijinja::{OutputSpan, OutputSpanKind};
use saltern_wire::Decoder;
use std::cell::OnceCell;
use std::sync::Arc;

/// The data of one rendered SLS file, which can locate each of its keys in the source.
pub struct Document {
    /// The file's path in the tree.
    pub path: String,
    /// The data that the file rendered to. An empty file gives an empty map.
    pub data: Value,
    rendered: RenderedText,
    /// The line numbers, in the rendered text, of the keys of the first two levels.
    keys: KeyLines,
}

/// The text that a template produced, with the origin of each part of it.
pub(super) struct RenderedText {
    /// The environment that locations name, as in [`SourceLocation::environment`].
    environment: Option<Arc<String>>,
    path: String,
    /// The text, in which placeholders stand for foreign values.
    pub text: String,
    /// The parts of the text in order, each with the template and the line that produced it.
    spans: Vec<OutputSpan>,
    /// For each line of the text, the offset of its first byte after the indentation.
    line_offsets: Vec<usize>,
}

/// The line of a syntax error, counted from 1, and its message.
type SyntaxError = (usize, String);

impl Document {
    /// Creates a document from data that was passed as an argument and has no source file.
    pub fn from_data(data: Value) -> Self {
        RenderedText::new("", String::new(), Vec::new()).into_document(data, KeyLines::new())
    }

    /// Creates a document from data that a renderer of stock Salt produced from `source`.
    ///
    /// Such a renderer gives no line numbers, so each state ID is located at the first source line
    /// that contains it as a key or in quotes.
    pub(super) fn foreign(path: &str, source: &str, data: Value) -> Self {
        let line_of = |id: &str| {
            let spellings = [format!("'{id}'"), format!("\"{id}\""), format!("{id}:")];
            source.lines().position(|line| spellings.iter().any(|spelling| line.contains(spelling)))
        };
        let keys = pairs(&data)
            .into_iter()
            .filter_map(|(id, _)| Some((vec![id.to_string()], line_of(id.as_str()?)? + 1)));
        RenderedText::new(path, String::new(), Vec::new()).into_document(data, keys.collect())
    }

    /// Makes the locations in this document name `environment`.
    pub(super) fn in_environment(mut self, environment: Option<Arc<String>>) -> Self {
        self.rendered.environment = environment;
        self
    }

    /// Returns the source location of a key of the first or second level, given as a path of
    /// `keys`. Text that a macro printed is located at the macro's call.
    pub fn locate(&self, keys: &[&str]) -> SourceLocation {
        self.locate_in(&self.keys, keys)
    }

    /// Returns the source location of a key at any depth. This parses the rendered text again.
    pub(crate) fn locate_deep(&self, keys: &[&str]) -> SourceLocation {
        self.locate_in(&yaml::all_lines(&self.rendered.text), keys)
    }

    /// Returns the source location of the longest prefix of `keys` that `lines` contains, or else
    /// of the first rendered line.
    fn locate_in(&self, lines: &KeyLines, keys: &[&str]) -> SourceLocation {
        let line = |keys: &[&str]| {
            lines.get(&keys.iter().map(|key| (*key).to_owned()).collect::<Vec<_>>())
        };
        let rendered_line = (1..=keys.len()).rev().find_map(|depth| line(&keys[..depth]));
        self.rendered.locate_line(rendered_line.copied().unwrap_or(1))
    }

    /// Returns the document's top-level entries. Fails if the document is neither a map nor empty.
    pub(crate) fn entries(&self) -> Result<Vec<(Value, Value)>, Error> {
        if self.data.kind() != ValueKind::Map && self.data.is_true() {
            return Err(self.locate(&[]).error(
                "the SLS does not render to a dictionary; its top level must consist of `key: \
                 value` entries",
            ));
        }
        Ok(pairs(&self.data))
    }

    /// Returns the items of the top-level list `key`, or an empty list if the key is absent. Fails
    /// if the value is not a list.
    pub(crate) fn list(&self, key: &str) -> Result<Vec<Value>, Error> {
        match get(&self.data, key) {
            None => Ok(Vec::new()),
            Some(list) if list.kind() == ValueKind::Seq => Ok(items(&list)),
            Some(_) => Err(self
                .locate(&[key])
                .error(format!("'{key}' must be a list; put a dash before each item"))),
        }
    }
}

impl RenderedText {
    pub(super) fn new(path: &str, text: String, spans: Vec<OutputSpan>) -> Self {
        let starts = text.split_inclusive('\n').scan(0, |end, line| {
            *end += line.len();
            Some(*end - line.trim_start_matches(' ').len())
        });
        Self { environment: None, path: path.into(), line_offsets: starts.collect(), text, spans }
    }

    /// Parses the text as YAML. An error is reported at the source line that produced the invalid
    /// text.
    pub(super) fn into_yaml(self, guard: &Guard) -> Result<Document, Error> {
        // The guard parses this text first, and may then parse others.
        let keys = OnceCell::new();
        let data = self.parse(guard, &|text| {
            let loaded = yaml::load_with_lines(text, true);
            let (data, lines) =
                loaded.map_err(|error| (error.line, format!("YAML: {}", error.message)))?;
            keys.get_or_init(|| lines);
            Ok(data)
        })?;
        Ok(self.into_document(data, reveal_keys(guard, keys.into_inner().unwrap_or_default())))
    }

    /// Parses the text as JSON. Blank text gives an empty map.
    pub(super) fn into_json(self, guard: &Guard) -> Result<Document, Error> {
        let data = self.parse(guard, &|text| {
            let json = Decoder::RECORD.json(if text.trim().is_empty() { "{}" } else { text });
            let json =
                json.map_err(|error| (error.line().unwrap_or(1), format!("JSON: {error}")))?;
            Ok(from_json(&json, false))
        })?;

        // JSON is also YAML, so the YAML parser can supply the line numbers of the keys.
        let keys =
            yaml::load_with_lines(&self.text, false).map(|(_, keys)| keys).unwrap_or_default();
        Ok(self.into_document(data, reveal_keys(guard, keys)))
    }

    /// Parses the text through `guard`.
    fn parse(
        &self,
        guard: &Guard,
        parse: &dyn Fn(&str) -> Result<Value, SyntaxError>,
    ) -> Result<Value, Error> {
        guard.parse(&self.text, parse).map_err(|error| match error {
            ParseError::Syntax((line, message)) => self.locate_line(line).error(message),
            ParseError::Refused(offset, refusal) => {
                let line = 1 + self.text[..offset].matches('\n').count();
                Error::from(refusal).at(&self.locate_line(line))
            }
        })
    }

    /// Combines the text with its parsed `data` into a document. Null data becomes an empty map.
    fn into_document(self, data: Value, keys: KeyLines) -> Document {
        let data = if data.is_none() { map_of::<&str>([]) } else { data };
        Document { path: self.path.clone(), data, rendered: self, keys }
    }

    /// Returns the source location that produced a line of the rendered text. `line` counts from 1.
    fn locate_line(&self, line: usize) -> SourceLocation {
        let offset = self
            .line_offsets
            .get(line.saturating_sub(1))
            .or(self.line_offsets.last())
            .copied()
            .unwrap_or(0);
        let before = self.spans.partition_point(|span| span.output_range().start <= offset);
        let Some(span) = self.spans[..before].last() else {
            return self.location(self.path.clone(), line);
        };

        // Literal template text advances through the source line by line. The output of an
        // expression all belongs to that expression's line.
        let verbatim = if span.kind() == OutputSpanKind::Raw {
            &self.text[span.output_range().start..offset]
        } else {
            ""
        };
        self.location(template_path(span.name()), span.line() + verbatim.matches('\n').count())
    }

    /// Returns the location of `line` in a `file` of this text's environment.
    fn location(&self, file: String, line: usize) -> SourceLocation {
        SourceLocation { environment: self.environment.clone(), file, line }
    }
}

/// Returns `lines` with the foreign texts in place of the placeholders in its keys.
fn reveal_keys(guard: &Guard, lines: KeyLines) -> KeyLines {
    if !guard.is_active() {
        return lines;
    }
    let reveal = |path: Vec<String>| path.into_iter().map(|key| guard.reveal(key)).collect();
    lines.into_iter().map(|(path, line)| (reveal(path), line)).collect()
}
