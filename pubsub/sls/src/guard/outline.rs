//! Parses YAML into which foreign text has been printed.
//!
//! The *outline* of a text is its data with placeholders, and so has the structure that the author
//! wrote. The real data must match it, except that each placeholder may stand for one value, or for
//! a part of one string. The comparison also shows which strings of the real data are foreign.
//!
//! Foreign text is therefore read as Salt reads it, with its types, quotes and escapes. If it does
//! not fit its place, there are two cases:
//!
//! - It stands alone and unquoted, and Salt would read another structure. This is refused, because
//!   the author may have meant that, as in `[{{ names }}]`.
//! - Otherwise it can only have been meant as text, and is put into its value as it is.

use super::placeholder::Pattern;
use super::walk::{children, is_collection, list_like, map_like};
use super::{Guard, Harm, Refusal};
use crate::data::yaml::resolve_scalar;
use crate::data::{Value, ValueKind, deep_copy, items, load, pairs, python_str};
use indexmap::IndexMap;
use std::collections::{HashMap, HashSet};
use std::ops::Range;

/// The maximum number of times that a text is parsed to find the foreign texts that do not fit.
/// Bisection needs about 20 attempts to find one such text among a thousand.
const ATTEMPTS_MAX: usize = 128;

/// The reason why a text with placeholders has no data.
pub(crate) enum ParseError<E> {
    /// The text is invalid, with this error of its parser.
    Syntax(E),
    /// The foreign text at this byte offset would change the structure.
    Refused(usize, Refusal),
}

/// The search for the foreign texts of one document that do not fit their places. A text *fits* if
/// the document keeps its structure when that text replaces its placeholder.
struct Search<'a, E> {
    guard: &'a Guard,
    pattern: Pattern<'a>,
    parse: &'a dyn Fn(&str) -> Result<Value, E>,
    outline: Value,
    /// The names of the author's anchors.
    anchors: HashSet<&'a str>,
    /// The number of the author's aliases.
    alias_count: usize,
    /// For each gap (placeholder) of `pattern`, whether its foreign text is known to fit.
    fits: Vec<bool>,
    attempts: usize,
}

/// The result of parsing a document in which some placeholders are replaced by their foreign texts.
enum Attempt {
    /// The data has the structure of the outline. This is that data, with its marks.
    Matches(Value),
    /// The document is valid, but the foreign texts have changed its structure or added an alias.
    Differs,
    /// The foreign texts have caused a syntax error.
    IsInvalid,
}

impl Guard {
    /// Parses `text`, which may have placeholders, with `parse`. Returns its data with the foreign
    /// strings marked. The first call of `parse` gets `text` itself.
    ///
    /// Fails if the text is invalid, or if foreign text would change the structure.
    pub(crate) fn parse<E>(
        &self,
        text: &str,
        parse: &dyn Fn(&str) -> Result<Value, E>,
    ) -> Result<Value, ParseError<E>> {
        if !self.has_placeholder(text) {
            return parse(text).map_err(ParseError::Syntax);
        }

        // A placeholder without quotes is not JSON, but JSON is YAML.
        let outline = parse(text).or_else(|_| load(text, false));
        let real = parse(&self.reveal(text.into()));
        let pattern = self.split(text);
        if pattern.gaps.is_empty() {
            return real.map_err(ParseError::Syntax);
        }

        let (outline, real) = match (outline, real) {
            (Ok(outline), Ok(real)) => (outline, Some(real)),
            // A text that is entirely foreign has no place to fit into.
            (Ok(outline), Err(_)) if outline.as_str().is_none() => (outline, None),
            (_, Err(error)) => return Err(ParseError::Syntax(error)),
            (Err(error), Ok(_)) => return Err(refusal_before(text, &pattern, error.line)),
        };

        let anchors: HashSet<&str> = names_after('&', text).collect();
        let mut search = Search {
            guard: self,
            fits: vec![false; pattern.gaps.len()],
            pattern,
            parse,
            outline,
            alias_count: names_after('*', text).filter(|name| anchors.contains(name)).count(),
            anchors,
            attempts: 0,
        };

        let real = real.filter(|_| !search.adds_alias(&self.reveal(text.into())));
        if let Some(data) = real.and_then(|real| self.transfer(&search.outline, &real)) {
            return Ok(data);
        }

        let gaps = 0..search.fits.len();
        search.admit(gaps).map_err(|gap| refusal_at(&search.pattern, gap))?;
        if let Attempt::Matches(data) = search.attempt(0..0) {
            return Ok(data);
        }

        // The structure differs even if the texts are put in after parsing. This happens, for
        // example, if a foreign key repeats another key.
        parse(&self.reveal(text.into())).map_err(ParseError::Syntax)?;
        Err(refusal_at(&search.pattern, search.first_misfit()))
    }

    /// Returns `real` with the strings marked for which `outline` has placeholders. Returns `None`
    /// if the two differ in anything else. Where `real` still has a placeholder, it is filled in.
    pub(super) fn transfer(&self, outline: &Value, real: &Value) -> Option<Value> {
        if let Some(text) = outline.as_str().filter(|text| self.has_placeholder(text)) {
            return self.transfer_to_value(text, real);
        }
        if !is_collection(outline) || !is_collection(real) {
            // This also accepts `.nan`, and a printed `None` that has become a string.
            let is_same = outline == real || python_str(outline) == python_str(real);
            return is_same.then(|| real.clone());
        }

        match (outline.kind(), real.kind()) {
            (ValueKind::Map, ValueKind::Map) => self.transfer_to_map(outline, real),
            (ValueKind::Map, _) | (_, ValueKind::Map) => None,
            _ => {
                let written = items(outline);
                let actual = items(real);
                let marked = written.iter().zip(&actual).map(|(a, b)| self.transfer(a, b));
                let marked = marked.collect::<Option<_>>()?;
                (written.len() == actual.len()).then(|| list_like(real, marked))
            }
        }
    }

    fn transfer_to_map(&self, outline: &Value, real: &Value) -> Option<Value> {
        let written = pairs(outline);
        let actual = pairs(real);
        if written.len() != actual.len() {
            return None;
        }

        // Pair the keys by their text, because a serializer may have sorted them. A key whose text
        // the parser has changed, for example by removing quotes, is paired by its position.
        let positions: HashMap<String, usize> =
            written.iter().map(|(key, _)| self.reveal(python_str(key))).zip(0..).collect();
        let mut unused: Vec<_> = written.iter().map(Some).collect();
        let mut entries = IndexMap::new();
        for (position, (key, value)) in actual.iter().enumerate() {
            let position = positions.get(&python_str(key)).copied().unwrap_or(position);
            let (written_key, written_value) = unused[position].take()?;
            entries.insert(self.transfer(written_key, key)?, self.transfer(written_value, value)?);
        }
        (entries.len() == actual.len()).then(|| map_like(real, entries))
    }

    /// Does the work of [`Self::transfer`] for a string with placeholders.
    fn transfer_to_value(&self, written: &str, real: &Value) -> Option<Value> {
        let pattern = self.split(written);
        let sole = pattern.sole_placeholder();
        if let Some(text) = real.as_str().filter(|_| real.kind() == ValueKind::String) {
            // A list or map whose printed form is not valid YAML is put in as it is.
            let unfilled = sole.filter(|placeholder| placeholder.token().trim() == text);
            let data = unfilled.and_then(|placeholder| placeholder.data.as_ref());
            return data.map(deep_copy).or_else(|| self.align(&pattern, text));
        }

        let (first, _) = pattern.gaps.first()?;
        match sole.map(|placeholder| &placeholder.data) {
            // A printed list or map may hold the author's strings too, which must stay as they are.
            Some(Some(data)) if is_collection(real) => {
                return self.transfer(&self.conceal_strings(data), real);
            }
            // Bytes have no place for a mark, and would become text again in JSON.
            Some(_) if has_bytes(real) => return None,
            Some(_) => {}
            // The author's text and foreign text can form a number together, as in `80{{ x }}`.
            None if resolve_scalar(&self.reveal(written.into())) == *real => {}
            None => return None,
        }
        Some(self.mark_all(real, &|_| first.source.clone()))
    }

    /// Finds the author's pieces of `pattern` in `real`, and returns `real` with the text between
    /// them marked. Returns `None` if a piece is missing.
    ///
    /// Foreign text may contain a copy of a piece, which then moves a boundary. That is harmless,
    /// because the unmarked text is still exactly the author's pieces, in the same order.
    fn align(&self, pattern: &Pattern<'_>, real: &str) -> Option<Value> {
        let mut rest = real.strip_prefix(pattern.start)?;
        let mut text = pattern.start.to_owned();
        let mut parts = Vec::new();
        for (index, (placeholder, after)) in pattern.gaps.iter().enumerate() {
            let is_followed =
                |gap: &str| rest.strip_prefix(gap).is_some_and(|later| later.starts_with(after));
            let token = placeholder.token();
            let length = if index + 1 == pattern.gaps.len() {
                rest.strip_suffix(after)?.len()
            } else if is_followed(&placeholder.text) {
                placeholder.text.len()
            } else if is_followed(&token) {
                token.len()
            } else {
                rest.find(after)?
            };

            let gap = &rest[..length];
            let gap = if gap.trim() == token.trim() { &placeholder.text } else { gap };
            parts.push(placeholder.part(text.len()..text.len() + gap.len()));
            text.extend([gap, after]);
            rest = &rest[length + after.len()..];
        }

        rest.is_empty().then(|| self.mark(&text, parts))
    }
}

impl<E> Search<'_, E> {
    /// Records which of `gaps` fit, by bisection. Fails with the index of a gap that is refused.
    fn admit(&mut self, gaps: Range<usize>) -> Result<(), usize> {
        self.attempts += 1;
        if self.attempts > ATTEMPTS_MAX {
            return Err(self.first_misfit());
        }

        match self.attempt(gaps.clone()) {
            Attempt::Matches(_) => self.fits[gaps].fill(true),
            Attempt::Differs | Attempt::IsInvalid if gaps.len() > 1 => {
                let middle = gaps.start.midpoint(gaps.end);
                self.admit(gaps.start..middle)?;
                self.admit(middle..gaps.end)?;
            }
            Attempt::Differs if self.is_bare_text(gaps.start) => return Err(gaps.start),
            Attempt::Differs | Attempt::IsInvalid => {}
        }
        Ok(())
    }

    /// Parses the document with the foreign texts of the gaps `further`, and of those that are
    /// known to fit. The other gaps keep their placeholders.
    fn attempt(&self, further: Range<usize>) -> Attempt {
        let mut text = self.pattern.start.to_owned();
        for (index, (placeholder, after)) in self.pattern.gaps.iter().enumerate() {
            if self.fits[index] || further.contains(&index) {
                text += &placeholder.text;
            } else {
                text += &placeholder.token();
            }
            text += after;
        }

        let Some(real) = (self.parse)(&text).ok().or_else(|| load(&text, false).ok()) else {
            return Attempt::IsInvalid;
        };
        let data = self.guard.transfer(&self.outline, &real).filter(|_| !self.adds_alias(&text));
        data.map_or(Attempt::Differs, Attempt::Matches)
    }

    /// Returns whether `text` has more aliases for the author's anchors than the author wrote. A
    /// foreign alias keeps the structure, but could copy any anchored value, such as a secret.
    fn adds_alias(&self, text: &str) -> bool {
        names_after('*', text).filter(|name| self.anchors.contains(name)).count() > self.alias_count
    }

    /// Returns whether the gap `index` holds text that is a whole scalar without quotes.
    fn is_bare_text(&self, index: usize) -> bool {
        let (placeholder, after) = &self.pattern.gaps[index];
        let before = index.checked_sub(1).map_or(self.pattern.start, |at| self.pattern.gaps[at].1);
        let is_quoted = ['"', '\''].iter().any(|&q| before.ends_with(q) && after.starts_with(q));
        placeholder.data.is_none() && !is_quoted && has_string(&self.outline, &placeholder.token())
    }

    fn first_misfit(&self) -> usize {
        self.fits.iter().position(|fits| !fits).unwrap_or(0)
    }
}

/// Returns whether `data` is or contains the string `text`.
fn has_string(data: &Value, text: &str) -> bool {
    data.as_str() == Some(text) || children(data).iter().any(|child| has_string(child, text))
}

/// Returns whether `data` is or contains a byte string.
fn has_bytes(data: &Value) -> bool {
    data.kind() == ValueKind::Bytes || children(data).iter().any(has_bytes)
}

/// Returns the words that follow each `sign` in `text`, which may be anchors or aliases.
fn names_after(sign: char, text: &str) -> impl Iterator<Item = &str> {
    let is_end = |c: char| c.is_whitespace() || ",[]{}".contains(c);
    let names = text.split(sign).skip(1).filter_map(move |rest| rest.split(is_end).next());
    names.filter(|name| !name.is_empty())
}

/// Returns the byte offset of each placeholder of `pattern`.
fn offsets(pattern: &Pattern<'_>) -> Vec<usize> {
    let mut offset = pattern.start.len();
    let mut offsets = Vec::new();
    for (placeholder, after) in &pattern.gaps {
        offsets.push(offset);
        offset += placeholder.token().len() + after.len();
    }
    offsets
}

fn refusal_at<E>(pattern: &Pattern<'_>, gap: usize) -> ParseError<E> {
    let source = pattern.gaps[gap].0.source.clone();
    ParseError::Refused(offsets(pattern)[gap], Refusal { source, harm: Harm::Structure })
}

/// Returns the refusal for the last placeholder up to `line` of `text`, counted from 1.
fn refusal_before<E>(text: &str, pattern: &Pattern<'_>, line: usize) -> ParseError<E> {
    let line_end: usize = text.split_inclusive('\n').take(line).map(str::len).sum();
    let count = offsets(pattern).partition_point(|offset| *offset < line_end);
    refusal_at(pattern, count.saturating_sub(1))
}
