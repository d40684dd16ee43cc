//! The texts that a minion chose and that hold syntax of YAML, followed through the templates of
//! its pillar.
//!
//! Authors print structure on purpose, with macros and with filters such as `yaml`, so the output
//! of an expression cannot simply be held to one value. Only the minion's own words are. This
//! module knows them: its grains and mine values, and whatever a filter, method or slice made of
//! one. [`super::outline`] then checks that none of them has changed the structure of a document.
//!
//! A text without syntax is not noted, so most renderings note few texts or none.
//!
//! **Caveats.** Syntax that a template itself makes of a plain word, as `base64_decode` may, is
//! taken for the author's.

use crate::data::python::{json_text, repr};
use crate::data::{Value, ValueKind, items, join_overlapping, pairs, text};
use aho_corasick::{AhoCorasick, AhoCorasickKind};
use indexmap::IndexSet;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashSet;
use std::ops::Range;

/// Texts that are searched for one by one. With more, the automaton is built again: a loop over a
/// long list adds one each round.
const UNINDEXED_MAX: usize = 64;

/// The untrusted texts of one rendering. None are noted until [`Untrusted::enable`] is called.
#[derive(Default)]
pub(super) struct Untrusted(Mutex<Noted>);

#[derive(Default)]
struct Noted {
    is_enabled: bool,
    texts: IndexSet<String>,
    /// Finds the first `patterns_len()` of `texts`.
    finder: Option<AhoCorasick>,
    /// The lists and maps that were written as JSON, which quotes whatever they hold.
    serialized: HashSet<String>,
    /// The untrusted texts that also hold words of the author, such as the result of
    /// `("host: " ~ grain) | lower`.
    mixed: HashSet<String>,
}

impl Untrusted {
    /// Starts to note texts.
    pub(super) fn enable(&self) {
        self.lock().is_enabled = true;
    }

    /// Notes the texts within `value`, also as a printed list or map spells them.
    pub(super) fn add(&self, value: &Value) {
        match value.kind() {
            _ if !self.lock().is_enabled => {}
            ValueKind::Map => pairs(value)
                .iter()
                .flat_map(|(key, value)| [key, value])
                .for_each(|part| self.add(part)),
            ValueKind::Seq | ValueKind::Iterable => {
                items(value).iter().for_each(|item| self.add(item))
            }
            _ => {
                let Some(text) = value.as_str().filter(|text| has_syntax(text)) else { return };
                let escaped = [repr(value), json_text(text, false)]
                    .into_iter()
                    .filter(|quoted| quoted.contains('\\'));
                let mut noted = self.lock();
                noted.texts.insert(text.trim_matches(' ').into());
                noted.texts.extend(escaped);
            }
        }
    }

    /// Notes `result` if it was made of an untrusted text among `inputs`.
    pub(super) fn follow(&self, inputs: &[Value], result: &Value) {
        if !self.is_made_of_untrusted(inputs, result) {
            return;
        }

        // Only the subject counts: the other inputs are a filter's arguments.
        let subject = inputs.first().and_then(Value::as_str);
        let is_mixed =
            subject.is_some_and(|subject| !self.contains(subject) || self.is_mixed(subject));
        if is_mixed && let Some(result) = result.as_str() {
            self.lock().mixed.insert(result.trim().into());
        }
        self.add(result);
    }

    /// Returns whether `text` holds words of both the author and the minion, which can no longer be
    /// told apart.
    pub(super) fn is_mixed(&self, text: &str) -> bool {
        self.lock().mixed.contains(text.trim())
    }

    fn is_made_of_untrusted(&self, inputs: &[Value], result: &Value) -> bool {
        if self.lock().texts.is_empty() {
            return false;
        }

        let is_derived = |input: &str| {
            let mut noted = self.lock();
            if noted.texts.contains(input.trim_matches(' ')) {
                return true;
            }

            // The output of a macro is the author's, as long as the untrusted texts within it can
            // still be found.
            let is_kept = |range: Range<usize>| {
                result.as_str().is_some_and(|result| result.contains(&input[range]))
            };
            !noted.find(input, 0).into_iter().all(is_kept)
        };
        inputs.iter().filter_map(Value::as_str).any(is_derived)
    }

    /// Notes the text that a filter made of a list or map with untrusted texts. A minion can send a
    /// list where text is expected.
    pub(super) fn follow_collection(&self, subject: &Value, result: &Value) {
        let is_text_of_collection =
            subject.as_object().is_some() && result.as_str().is_some_and(has_syntax);
        if is_text_of_collection
            && !self.lock().texts.is_empty()
            && self.is_made_of_untrusted(&[text(subject).into()], result)
        {
            self.add(result);
        }
    }

    /// Notes the characters of `subject` if it is a text that holds untrusted ones. A loop takes
    /// them one by one.
    pub(super) fn follow_characters(&self, subject: &Value) {
        let Some(whole) = subject.as_str() else { return };
        for range in self.find(whole) {
            for character in whole[range].chars() {
                self.add(&Value::from(character.to_string()));
            }
        }
    }

    /// Returns whether all of `text` is one untrusted text.
    pub(super) fn contains(&self, text: &str) -> bool {
        self.lock().texts.contains(text.trim_matches(' '))
    }

    /// Notes that `json` is what a serializer made of a list or map.
    pub(super) fn add_serialized(&self, json: &str) {
        let mut noted = self.lock();
        if !noted.texts.is_empty() {
            noted.serialized.insert(json.into());
        }
    }

    /// Returns whether [`Untrusted::add_serialized`] was called with this text.
    pub(super) fn is_serialized(&self, text: &str) -> bool {
        self.lock().serialized.contains(text)
    }

    /// Returns where untrusted texts stand in `text`, in order. Those that overlap are joined.
    pub(super) fn find(&self, text: &str) -> Vec<Range<usize>> {
        self.lock().find(text, 0)
    }

    /// The same without a text that is all of `text`.
    pub(super) fn find_parts(&self, text: &str) -> Vec<Range<usize>> {
        self.lock().find(text, text.trim().len())
    }

    fn lock(&self) -> MutexGuard<'_, Noted> {
        self.0.lock()
    }
}

impl Noted {
    /// Finds the noted texts in `text`, except those that have `ignored_len` bytes without their
    /// outer white space.
    fn find(&mut self, text: &str, ignored_len: usize) -> Vec<Range<usize>> {
        let indexed =
            |finder: &Option<AhoCorasick>| finder.as_ref().map_or(0, AhoCorasick::patterns_len);
        if self.texts.len() - indexed(&self.finder) > UNINDEXED_MAX {
            self.finder = AhoCorasick::builder()
                .kind(Some(AhoCorasickKind::NoncontiguousNFA))
                .build(&self.texts)
                .ok();
        }

        let mut found: Vec<Range<usize>> = Vec::new();
        let mut note = |range: Range<usize>| {
            if ignored_len > 0 && text[range.clone()].trim().len() == ignored_len {
                return;
            }

            // Joining at once keeps the list short for texts that overlap in thousands of ways.
            match found.last_mut() {
                Some(last) if range.start < last.end && last.start < range.end => {
                    *last = last.start.min(range.start)..last.end.max(range.end);
                }
                _ => found.push(range),
            }
        };

        for hit in self.finder.iter().flat_map(|finder| finder.find_overlapping_iter(text)) {
            note(hit.range());
        }

        for own in self.texts.iter().skip(indexed(&self.finder)) {
            text.match_indices(own.as_str()).for_each(|(start, _)| note(start..start + own.len()));
        }

        join_overlapping(found)
    }
}

/// Returns whether `text` could end a value or begin something else, wherever in YAML or JSON it is
/// printed.
fn has_syntax(text: &str) -> bool {
    let text = text.trim_matches(' ');

    // These add nothing, and authors print them too.
    if ["-", "[]", "{}"].contains(&text) {
        return false;
    }

    let is_break = |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}');
    text.contains(is_break)
        || text.contains([',', '[', ']', '{', '}', '\'', '"', '\\', '#'])
        || text.contains(": ")
        || text.ends_with(':')
        || text.starts_with(['&', '*', '!', '|', '>', '?', '%'])
        || ["- ", "---", "...", "<<"].iter().any(|start| text.starts_with(start))
}
