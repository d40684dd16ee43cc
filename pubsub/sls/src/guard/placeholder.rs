//! The placeholders that stand for foreign text while minijinja or a parser works on a string.
//!
//! A placeholder is a number between two of Unicode's noncharacters. It is one harmless word in
//! YAML, and no change of case alters it. A string with placeholders is a *pattern*.

use super::walk::{is_collection, replace};
use super::{Guard, MarkedText, Part, Source};
use crate::data::{Value, ValueKind, deep_copy, python_str};
use std::collections::HashMap;
use std::sync::Arc;

const OPEN: char = '\u{fdd0}';
const CLOSE: char = '\u{fdd1}';

/// The foreign texts for which placeholders have been issued, by number.
#[derive(Default)]
pub(super) struct Placeholders {
    issued: Vec<Arc<Placeholder>>,
    /// The number of each text. A repeated text gets the same placeholder, so that equal keys of a
    /// map stay equal.
    numbers: HashMap<(String, Source), usize>,
}

/// A foreign text, for which a placeholder stands.
pub(super) struct Placeholder {
    number: usize,
    pub text: String,
    pub source: Source,
    /// The list or map of which the text is the printed form, if it is one.
    pub data: Option<Value>,
}

/// A string that is split at its placeholders.
pub(super) struct Pattern<'a> {
    /// The author's text before the first placeholder.
    pub start: &'a str,
    /// Each placeholder, with the author's text after it.
    pub gaps: Vec<(Arc<Placeholder>, &'a str)>,
}

impl Placeholder {
    /// Returns the text that stands for the foreign text.
    pub(super) fn token(&self) -> String {
        let space = if self.follows_key() { " " } else { "" };
        format!("{space}{OPEN}{}{CLOSE}", self.number)
    }

    /// Returns the mark for this foreign text at `range` of a string.
    pub(super) fn part(&self, range: std::ops::Range<usize>) -> Part {
        Part { range, source: self.source.clone(), data: self.data.clone() }
    }

    /// Returns whether the text is a block of YAML that begins right after the colon of its key.
    fn follows_key(&self) -> bool {
        self.data.is_some() && self.text.starts_with('\n')
    }
}

impl Pattern<'_> {
    /// Returns the placeholder, if the pattern consists of nothing else.
    pub(super) fn sole_placeholder(&self) -> Option<&Arc<Placeholder>> {
        match (self.start, &self.gaps[..]) {
            ("", [(placeholder, "")]) => Some(placeholder),
            _ => None,
        }
    }
}

impl Guard {
    /// Returns `text`, which is the printed form of `value`, with placeholders for all that is
    /// foreign.
    pub(crate) fn print(&self, value: &Value, text: String) -> String {
        if let Some(marked) = self.marked_text(value) {
            return self.pattern_of(&marked);
        }

        match self.source_in(value) {
            Some(source) => {
                let data = is_collection(value).then(|| deep_copy(value));
                self.issue(&text, &source, data).token()
            }
            None => text,
        }
    }

    /// Returns `value` with placeholders, if it is a marked string. Any other value is unchanged.
    pub(crate) fn conceal_string(&self, value: Value) -> Value {
        self.marked_text(&value).map_or(value, |marked| self.pattern_of(&marked).into())
    }

    /// Returns `value` with placeholders for all that is foreign, at any depth.
    pub(crate) fn conceal(&self, value: &Value) -> Value {
        let mut conceal = |inner: &Value| {
            let is_marked =
                self.marked_text(inner).is_some() || self.source_of_other(inner).is_some();
            is_marked.then(|| self.print(inner, python_str(inner)).into())
        };
        replace(value, &mut conceal).unwrap_or_else(|| value.clone())
    }

    /// Returns `value` with placeholders in its marked strings, at any depth. All values keep their
    /// types, so that [`Self::restore_all`] can reverse this.
    pub(crate) fn conceal_strings(&self, value: &Value) -> Value {
        let mut conceal = |inner: &Value| Some(self.pattern_of(&self.marked_text(inner)?).into());
        replace(value, &mut conceal).unwrap_or_else(|| value.clone())
    }

    /// Turns a string with placeholders into a marked string. Any other value is unchanged.
    pub(crate) fn restore(&self, value: Value) -> Value {
        self.restored(&value).unwrap_or(value)
    }

    /// Turns the strings with placeholders in `value` into marked strings, at any depth.
    pub(crate) fn restore_all(&self, value: &Value) -> Value {
        replace(value, &mut |inner| self.restored(inner)).unwrap_or_else(|| value.clone())
    }

    /// Returns `text` with each placeholder replaced by its foreign text.
    pub(crate) fn reveal(&self, text: String) -> String {
        if !self.has_placeholder(&text) {
            return text;
        }

        let Pattern { start, gaps } = self.split(&text);
        let pieces = gaps.iter().flat_map(|(placeholder, after)| [&*placeholder.text, *after]);
        [start].into_iter().chain(pieces).collect()
    }

    /// Returns whether `text` may contain a placeholder.
    pub(crate) fn has_placeholder(&self, text: &str) -> bool {
        self.is_active() && text.contains(OPEN)
    }

    /// Splits `text` at its placeholders.
    pub(super) fn split<'a>(&self, text: &'a str) -> Pattern<'a> {
        let placeholders = self.0.placeholders.lock();
        let mut found = Vec::new();
        let mut pieces = Vec::new();
        let mut piece_start = 0;
        for (open, _) in text.match_indices(OPEN) {
            let rest = &text[open + OPEN.len_utf8()..];
            let (digits, rest) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
            let issued = digits.parse::<usize>().ok().and_then(|at| placeholders.issued.get(at));
            let Some((placeholder, rest)) = issued.zip(rest.strip_prefix(CLOSE)) else { continue };

            let piece = &text[piece_start..open];
            let shorter = piece.strip_suffix(' ').filter(|_| placeholder.follows_key());
            pieces.push(shorter.unwrap_or(piece));
            found.push(Arc::clone(placeholder));
            piece_start = text.len() - rest.len();
        }

        pieces.push(&text[piece_start..]);
        Pattern { start: pieces[0], gaps: found.into_iter().zip(pieces.split_off(1)).collect() }
    }

    fn restored(&self, value: &Value) -> Option<Value> {
        let pattern = value.as_str().filter(|text| self.has_placeholder(text))?;

        // What looks like a placeholder within foreign text is only text.
        if value.kind() != ValueKind::String || self.marked_text(value).is_some() {
            return None;
        }

        let Pattern { start, gaps } = self.split(pattern);
        let mut text = start.to_owned();
        let mut parts = Vec::new();
        for (placeholder, after) in gaps {
            parts.push(placeholder.part(text.len()..text.len() + placeholder.text.len()));
            text.extend([&placeholder.text, after]);
        }
        Some(self.mark(&text, parts))
    }

    fn pattern_of(&self, marked: &MarkedText) -> String {
        let mut pattern = String::new();
        let mut copied_to = 0;
        for (part, text) in marked.foreign_texts() {
            pattern += &marked.text[copied_to..part.range.start];
            pattern += &self.issue(text, &part.source, part.data.clone()).token();
            copied_to = part.range.end;
        }
        pattern + &marked.text[copied_to..]
    }

    /// Returns the placeholder for the foreign `text`.
    fn issue(&self, text: &str, source: &Source, data: Option<Value>) -> Arc<Placeholder> {
        let Placeholders { issued, numbers } = &mut *self.0.placeholders.lock();
        let number = match data {
            Some(_) => issued.len(),
            None => *numbers.entry((text.into(), source.clone())).or_insert(issued.len()),
        };

        if number == issued.len() {
            issued.push(Arc::new(Placeholder {
                number,
                text: text.into(),
                source: source.clone(),
                data,
            }));
        }
        Arc::clone(&issued[number])
    }
}
