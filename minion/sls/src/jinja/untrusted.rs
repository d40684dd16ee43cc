//! Tracks the strings that a minion controls, as they pass through the templates of its pillar.
//!
//! Authors print YAML structure on purpose, with macros and with filters such as `yaml`. The output
//! of an expression therefore cannot always be limited to one value. Only the minion's own strings
//! are limited in that way. This module records them: its grains and mine values, and everything
//! that a filter, method or slice derives from them. [`super::outline`] then checks that none of
//! them has changed the structure of a document.
//!
//! Only strings that contain YAML syntax are recorded, so most renderings record few strings or
//! none.
//!
//! **Caveats.** If a template produces syntax from a plain word, as `base64_decode` can, that
//! syntax is treated as the author's.

use crate::data::python::{json_string, repr};
use crate::data::{Value, ValueKind, items, join_overlapping, pairs, python_str};
use aho_corasick::{AhoCorasick, AhoCorasickKind};
use indexmap::IndexSet;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashSet;
use std::ops::Range;

/// The maximum number of untrusted strings that are searched for one by one. Beyond that, the
/// search automaton is rebuilt to include them.
///
/// Rebuilding it for every new string would be slow, because a loop over a long list adds a string
/// in each iteration.
const UNINDEXED_MAX: usize = 64;

/// The set of strings that the minion controls and that contain YAML syntax, for the rendering of
/// one pillar. Nothing is recorded until [`UntrustedStrings::enable`] is called.
#[derive(Default)]
pub(super) struct UntrustedStrings(Mutex<UntrustedIndex>);

/// The recorded strings that a minion controls, and an automaton for finding them in a text.
#[derive(Default)]
struct UntrustedIndex {
    is_enabled: bool,
    /// Whether the results of runners are recorded too, which hold the data of any minion.
    covers_runners: bool,
    texts: IndexSet<String>,
    /// An automaton that finds the first `patterns_len()` entries of `texts`. Later entries are
    /// searched for one by one.
    finder: Option<AhoCorasick>,
    /// The JSON texts that lists and maps were serialized to. They are safe to print, because JSON
    /// quotes every string.
    serialized: HashSet<String>,
    /// The untrusted strings that also contain text by the author, such as the result of
    /// `("host: " ~ grain) | lower`.
    mixed: HashSet<String>,
}

impl UntrustedStrings {
    /// Starts recording untrusted strings.
    pub(super) fn enable(&self) {
        self.lock().is_enabled = true;
    }

    /// Makes [`Self::add_runner_result`] record its strings.
    pub(super) fn cover_runners(&self) {
        self.lock().covers_runners = true;
    }

    /// Marks the strings within a runner's `result` as untrusted, if [`Self::cover_runners`] has
    /// been called.
    pub(super) fn add_runner_result(&self, result: &Value) {
        let is_covered = self.lock().covers_runners;
        if is_covered {
            self.add(result);
        }
    }

    /// Marks the strings within `value` as untrusted if they contain YAML syntax. Their escaped
    /// forms, as they appear in a printed list or map, are marked too.
    pub(super) fn add(&self, value: &Value) {
        match value.kind() {
            _ if !self.lock().is_enabled => {}
            ValueKind::Map => {
                for (key, entry) in &pairs(value) {
                    self.add(key);
                    self.add(entry);
                }
            }
            ValueKind::Seq | ValueKind::Iterable => {
                for item in &items(value) {
                    self.add(item);
                }
            }
            _ => {
                let Some(text) = value.as_str().filter(|text| has_syntax(text)) else { return };
                let escaped = escaped_forms(text);
                let mut index = self.lock();
                index.texts.insert(text.trim_matches(' ').into());
                index.texts.extend(escaped);
            }
        }
    }

    /// Marks `result` as untrusted if a filter, method or slice derived it from an untrusted string
    /// among `inputs`.
    pub(super) fn track_derived(&self, inputs: &[Value], result: &Value) {
        if !self.is_derived_from_untrusted(inputs, result) {
            return;
        }

        // The result mixes the author's text with the minion's if the first input does. The other
        // inputs are only the filter's arguments.
        let subject = inputs.first().and_then(Value::as_str);
        let is_mixed =
            subject.is_some_and(|subject| !self.contains(subject) || self.is_mixed(subject));
        if is_mixed && let Some(result) = result.as_str() {
            self.lock().mixed.insert(result.trim().into());
        }
        self.add(result);
    }

    /// Returns whether `text` contains text from both the author and the minion, which can no
    /// longer be separated.
    pub(super) fn is_mixed(&self, text: &str) -> bool {
        self.lock().mixed.contains(text.trim())
    }

    /// Returns whether `result` counts as derived from an untrusted string. This is so if an input
    /// is an untrusted string, or contains one that no longer appears unchanged in `result`.
    fn is_derived_from_untrusted(&self, inputs: &[Value], result: &Value) -> bool {
        if self.lock().texts.is_empty() {
            return false;
        }

        let is_derived = |input: &str| {
            let mut index = self.lock();
            if index.texts.contains(input.trim_matches(' ')) {
                return true;
            }

            // A larger text, such as the output of a macro, remains the author's as long as its
            // untrusted parts can still be found in the result.
            let is_kept = |range: Range<usize>| {
                result.as_str().is_some_and(|result| result.contains(&input[range]))
            };
            !index.find(input, 0).into_iter().all(is_kept)
        };
        inputs.iter().filter_map(Value::as_str).any(is_derived)
    }

    /// Marks `result` as untrusted if it is text that a filter made from a list or map with
    /// untrusted strings. A minion can send a list where the author expects a string.
    pub(super) fn track_stringified_collection(&self, subject: &Value, result: &Value) {
        let is_text_of_collection =
            subject.as_object().is_some() && result.as_str().is_some_and(has_syntax);
        if is_text_of_collection
            && !self.lock().texts.is_empty()
            && self.is_derived_from_untrusted(&[python_str(subject).into()], result)
        {
            self.add(result);
        }
    }

    /// Marks each character of the untrusted parts of the string `subject` as untrusted, because a
    /// loop over the string yields them one by one.
    pub(super) fn track_characters(&self, subject: &Value) {
        let Some(string) = subject.as_str() else { return };
        for range in self.find(string) {
            for character in string[range].chars() {
                self.add(&Value::from(character.to_string()));
            }
        }
    }

    /// Returns whether the entire `text`, ignoring surrounding spaces, is one untrusted string.
    pub(super) fn contains(&self, text: &str) -> bool {
        self.lock().texts.contains(text.trim_matches(' '))
    }

    /// Records that `json` is the serialized form of a list or map, which is safe to print.
    pub(super) fn add_serialized(&self, json: &str) {
        let mut index = self.lock();
        if !index.texts.is_empty() {
            index.serialized.insert(json.into());
        }
    }

    /// Returns whether `text` was recorded as the JSON form of a list or map, which is safe to
    /// print.
    pub(super) fn is_serialized(&self, text: &str) -> bool {
        self.lock().serialized.contains(text)
    }

    /// Returns the byte ranges of the untrusted strings in `text`, in order. Overlapping ranges are
    /// joined.
    pub(super) fn find(&self, text: &str) -> Vec<Range<usize>> {
        self.lock().find(text, 0)
    }

    /// Returns the byte ranges of the untrusted strings in `text`, in order and with overlaps
    /// joined. Ignores a string that makes up all of `text`.
    pub(super) fn find_parts(&self, text: &str) -> Vec<Range<usize>> {
        self.lock().find(text, text.trim().len())
    }

    fn lock(&self) -> MutexGuard<'_, UntrustedIndex> {
        self.0.lock()
    }
}

impl UntrustedIndex {
    /// Returns the byte ranges of the untrusted strings in `text`, sorted and with overlaps joined.
    /// Matches whose trimmed length is `ignored_len` bytes are skipped, unless `ignored_len` is 0.
    fn find(&mut self, text: &str, ignored_len: usize) -> Vec<Range<usize>> {
        // Rebuild the automaton if too many strings have been added since it was built.
        let indexed_count =
            |finder: &Option<AhoCorasick>| finder.as_ref().map_or(0, AhoCorasick::patterns_len);
        if self.texts.len() - indexed_count(&self.finder) > UNINDEXED_MAX {
            self.finder = AhoCorasick::builder()
                .kind(Some(AhoCorasickKind::NoncontiguousNFA))
                .build(&self.texts)
                .ok();
        }

        let mut ranges: Vec<Range<usize>> = Vec::new();
        let mut add_match = |range: Range<usize>| {
            if ignored_len > 0 && text[range.clone()].trim().len() == ignored_len {
                return;
            }

            // Join overlaps at once, which keeps the list short even if strings overlap in
            // thousands of ways.
            match ranges.last_mut() {
                Some(last) if range.start < last.end && last.start < range.end => {
                    *last = last.start.min(range.start)..last.end.max(range.end);
                }
                _ => ranges.push(range),
            }
        };

        // Search for the indexed strings with the automaton, and for the newer ones individually.
        for hit in self.finder.iter().flat_map(|finder| finder.find_overlapping_iter(text)) {
            add_match(hit.range());
        }

        for unindexed in self.texts.iter().skip(indexed_count(&self.finder)) {
            for (start, _) in text.match_indices(unindexed.as_str()) {
                add_match(start..start + unindexed.len());
            }
        }

        join_overlapping(ranges)
    }
}

/// Returns the forms in which `text` can appear in a printed list or map, if they have escapes.
///
/// Each form is returned with its quotes, and also without them, because `text` may be only a part
/// of the printed string.
fn escaped_forms(text: &str) -> Vec<String> {
    let mut forms = Vec::new();
    for quoted in [repr(&Value::from(text)), json_string(text, false)] {
        forms.push(quoted[1..quoted.len() - 1].trim_matches(' ').to_owned());
        forms.push(quoted);
    }

    // Python escapes a single quote only if some part of the string has a double quote.
    let with_double_quote = repr(&Value::from(format!("{text}\"")));
    forms.push(with_double_quote[1..with_double_quote.len() - 2].trim_matches(' ').to_owned());

    forms.retain(|form| form.contains('\\'));
    forms
}

/// Returns whether `text` contains YAML syntax, so that printing it somewhere in YAML or JSON could
/// end a value or begin another.
fn has_syntax(text: &str) -> bool {
    let text = text.trim_matches(' ');

    // These strings cannot add any data, and authors print them too.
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
