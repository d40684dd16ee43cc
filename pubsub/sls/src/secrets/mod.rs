//! Holds the secrets that templates may read, tracks the values derived from them, and masks both
//! in any text that leaves the minion.
//!
//! A secret is searched for both in full and line by line, ignoring the characters that quoting,
//! line wrapping or a diff may insert. Its encoded forms are not listed in advance. Instead, the
//! search decodes the text and searches again: it undoes escapes ([`escapes`]), and Base64 and hex
//! ([`digits`]). [`StreamMasker`] applies the same search to text that arrives in pieces.
//!
//! A mere part of a secret is not masked. Masking parts would let a caller discover the secret by
//! guessing one character at a time.
//!
//! **Caveats.** This protects against accidents only. A template or command can still reveal a
//! secret on purpose, in pieces of fewer than [`SECRET_CHARS_MIN`] characters or through any
//! program.

mod digits;
mod escapes;
mod stream;

use crate::data::{MARKS_KEY, Value, ValueKind, items, join_overlapping, load, pairs};
use aho_corasick::AhoCorasick;
use digits::DigitEncoding;
use escapes::EscapeNotation;
use saltern_system::lock::{Mutex, MutexGuard};
use saltern_wire::Value as Json;
use saltern_wire::limits::SECRET_CHARS_MIN;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use stream::PrefixFinders;

pub use saltern_wire::pillar::MASK;
pub use stream::{Piece, StreamMasker};

/// The maximum number of nested encodings that are undone in the search for a secret, for example
/// JSON within YAML within a message. Each layer multiplies the work.
const LAYERS_MAX: usize = 3;

/// The share of `LAYERS_MAX`, the limit on nested encodings, that one Base64 or hex decoding uses
/// up. It costs more than undoing escapes, because it is tried at every alignment.
const DIGIT_LAYERS: usize = 2;

/// The prefix of the BEGIN and END lines of keys and certificates. These lines are the same for all
/// keys, so they are not masked on their own.
const ARMOUR_PREFIX: &str = "-----";

/// The secrets of one rendering or state run, and the strings derived from them. All of these are
/// masked in output.
#[derive(Default)]
pub struct Secrets(Mutex<SecretsState>);

/// The data that [`Secrets`] keeps behind its lock.
#[derive(Default)]
struct SecretsState {
    /// The secrets that templates can read, by name.
    named: BTreeMap<String, String>,
    /// Every string to mask, with the sequence number of its most recent addition.
    hidden: BTreeMap<String, u64>,
    /// The number of times that a string has been added, which supplies the sequence numbers.
    sequence: u64,
    /// The automaton that finds the hidden strings. It is built on demand, and discarded when a new
    /// string is added.
    finder: Option<AhoCorasick>,
    /// The finders for hidden strings that a stream has begun. They live as long as `finder`.
    prefix_finders: Option<Arc<PrefixFinders>>,
}

impl Secrets {
    /// Sets the secrets that templates can read by name, and masks their values from now on.
    pub fn set_named(&self, named: BTreeMap<String, String>) {
        self.hide(named.values().cloned());
        // A secret that is printed into an SLS without quotes is parsed as YAML, so it may be cut
        // at a `#` or become a number or a map. Mask those forms too.
        self.hide(
            named
                .values()
                .filter_map(|value| load(value, false).ok())
                .flat_map(|parsed| scalar_texts(&parsed)),
        );
        self.lock().named = named;
    }

    /// Masks these strings from now on. Strings shorter than [`SECRET_CHARS_MIN`] bytes are
    /// ignored.
    pub fn hide(&self, texts: impl IntoIterator<Item = String>) {
        let state = &mut *self.lock();
        for text in texts.into_iter().filter(|text| text.len() >= SECRET_CHARS_MIN) {
            state.sequence += 1;
            if state.hidden.insert(text, state.sequence).is_none() {
                state.finder = None;
                state.prefix_finders = None;
            }
        }
    }

    /// Finds the secrets that a serializer has wrapped over several lines in `text`, and masks each
    /// of those lines from now on. A diff may show one such line without the others.
    pub fn hide_folded(&self, text: &str) {
        let folded = self
            .find(text)
            .into_iter()
            .map(|found| &text[found])
            .filter(|found| found.contains('\n'));
        let lines = folded
            .flat_map(str::lines)
            .map(str::trim)
            .filter(|line| !line.starts_with(ARMOUR_PREFIX));
        self.hide(lines.map(str::to_owned));
    }

    /// Returns all strings that are masked, with the most recently added last.
    pub fn hidden(&self) -> Vec<String> {
        let in_order: BTreeMap<u64, String> =
            self.lock().hidden.iter().map(|(text, sequence)| (*sequence, text.clone())).collect();
        in_order.into_values().collect()
    }

    /// Returns the number of strings that are masked. The number never decreases.
    pub fn len(&self) -> usize {
        self.lock().hidden.len()
    }

    /// Returns whether there are no strings to mask.
    pub fn is_empty(&self) -> bool {
        self.lock().hidden.is_empty()
    }

    /// Returns `text` with each secret replaced by [`MASK`].
    pub fn mask(&self, text: &str) -> String {
        let mut masked = String::new();
        let mut copied_to = 0;
        for range in self.find(text) {
            masked.extend([&text[copied_to..range.start], MASK]);
            copied_to = range.end;
        }
        masked + &text[copied_to..]
    }

    /// Masks the secrets in the strings, numbers and keys of `value`. Keys that become equal are
    /// numbered, so that no entry is lost.
    pub fn mask_json(&self, value: &mut Json) {
        match value {
            _ if self.is_empty() => {}
            Json::Null | Json::Bool(_) => {}
            Json::Number(number) if self.find(&number.to_string()).is_empty() => {}
            Json::Number(_) => *value = MASK.into(),
            Json::String(text) => *text = self.mask(text),
            Json::Array(items) => items.iter_mut().for_each(|item| self.mask_json(item)),
            Json::Object(map) => {
                for (key, mut value) in std::mem::take(map) {
                    self.mask_json(&mut value);
                    let mut key = self.mask(&key);
                    if map.contains_key(&key) {
                        key = key.replacen(MASK, &format!("(secret {})", map.len() + 1), 1);
                    }

                    while map.contains_key(&key) {
                        key.push('_');
                    }
                    map.insert(key, value);
                }
            }
        }
    }

    /// Returns the value of the secret `name`, or `None` if the minion has not been given it.
    pub(crate) fn named(&self, name: &str) -> Option<String> {
        self.lock().named.get(name).cloned()
    }

    /// Masks from now on the strings in `result` that a filter, method or function derived from a
    /// secret in its `inputs`.
    pub(crate) fn track_derived(&self, inputs: &[Value], result: &Value) {
        // Find the secrets in the inputs. Skip lists and maps unless the result is a string,
        // because they are then only rearranged and may be as large as an entire pillar.
        let relevant_inputs =
            inputs.iter().filter(|input| input.as_object().is_none() || result.as_str().is_some());
        let input_text = relevant_inputs.flat_map(scalar_texts).collect::<Vec<_>>().join("\0");
        let input_secrets = self.find_normalized(&input_text);
        if input_secrets.is_empty() {
            return;
        }

        // YAML may fold a secret's lines. Mask the folded form too.
        let result_texts = scalar_texts(result);
        for text in &result_texts {
            self.hide_folded(text);
        }

        // If a secret can no longer be found in the result, it has been transformed. Mask every
        // line of the result that does not occur in the non-secret part of the inputs.
        if !input_secrets.is_subset(&self.find_normalized(&result_texts.join("\0"))) {
            let masked_input = self.mask(&input_text);
            let derived: Vec<String> = result_texts
                .into_iter()
                .filter(|text| !masked_input.contains(&self.mask(text)))
                .collect();
            let is_new = |line: &&str| !masked_input.contains(&self.mask(line.trim()));
            let lines: Vec<String> = derived
                .iter()
                .flat_map(|text| text.lines())
                .filter(is_new)
                .map(str::to_owned)
                .collect();
            self.hide(lines);
        }
    }

    /// Returns the secrets that occur in `text`, each without the filler characters that quoting
    /// and wrapping add.
    fn find_normalized(&self, text: &str) -> BTreeSet<String> {
        self.find(text).into_iter().map(|found| strip_fillers(&text[found])).collect()
    }

    /// Returns the byte ranges of the secrets in `text`, in order and with overlaps joined. If the
    /// search automaton cannot be built, all of `text` counts as secret.
    fn find(&self, text: &str) -> Vec<Range<usize>> {
        if text.len() < SECRET_CHARS_MIN || self.is_empty() {
            return Vec::new();
        }
        let Some(finder) = self.finder() else { return std::iter::once(0..text.len()).collect() };

        join_overlapping(
            search_all(&finder, text)
                .into_iter()
                .map(|hit| text.floor_char_boundary(hit.start)..text.ceil_char_boundary(hit.end))
                .collect(),
        )
    }

    /// Returns the automaton that finds the hidden strings, building it if necessary. Returns
    /// `None` if it cannot be built, which takes gigabytes of secrets.
    fn finder(&self) -> Option<AhoCorasick> {
        let mut state = self.lock();
        if state.finder.is_none() {
            let spellings: BTreeSet<String> =
                state.hidden.keys().flat_map(|text| search_patterns(text)).collect();
            // This kind of automaton is the fastest to build. That matters because every filter
            // that is applied to a secret causes a rebuild.
            let kind = aho_corasick::AhoCorasickKind::NoncontiguousNFA;
            state.finder = AhoCorasick::builder().kind(Some(kind)).build(spellings).ok();
        }
        state.finder.clone()
    }

    fn lock(&self) -> MutexGuard<'_, SecretsState> {
        self.0.lock()
    }
}

/// A search for secrets in a text whose encodings have been undone.
trait Finder {
    /// The length of the shortest match, in bytes.
    const BYTES_MIN: usize;

    /// Whether the text continues later, so that it may end in the middle of an escape sequence.
    const IS_TEXT_UNFINISHED: bool;

    /// Returns the byte ranges of the matches in `text`.
    fn find_in(&self, text: &[u8]) -> Vec<Range<usize>>;
}

impl Finder for AhoCorasick {
    const BYTES_MIN: usize = SECRET_CHARS_MIN;
    const IS_TEXT_UNFINISHED: bool = false;

    fn find_in(&self, text: &[u8]) -> Vec<Range<usize>> {
        self.find_overlapping_iter(text).map(|hit| hit.range()).collect()
    }
}

/// Returns the byte ranges in `text` that `finder` matches, in any encoding.
fn search_all(finder: &impl Finder, text: &str) -> Vec<Range<usize>> {
    let mut found = search(finder, text.as_bytes(), LAYERS_MAX);

    // A lossy character encoding may have replaced or dropped the non-ASCII characters of a secret.
    if text.contains('?') || !text.is_ascii() {
        found.extend(search_without(finder, text.as_bytes(), is_filler_or_lossy));
    }
    found
}

/// Returns the byte ranges in `text` that match a pattern of `finder`, directly or under at most
/// `layers` nested encodings.
fn search<F: Finder>(finder: &F, text: &[u8], layers: usize) -> Vec<Range<usize>> {
    let mut found = finder.find_in(text);

    found.extend(search_without(finder, text, is_filler));

    if let Some(inner_layers) = layers.checked_sub(1) {
        for notation in EscapeNotation::ALL {
            let search_unescaped = |text: &[u8]| {
                let Some(unescaped) = notation.unescape(text) else { return Vec::new() };
                notation.source_ranges(text, search(finder, &unescaped, inner_layers))
            };
            found.extend(search_unescaped(text));

            // Half of an escape sequence decodes to something else, so also search without it.
            if F::IS_TEXT_UNFINISHED
                && let Some(end) = notation.unfinished_escape_start(text)
            {
                let hits = search_unescaped(&text[..end]);
                found.extend(hits.into_iter().map(|hit| hit.start..hit.end + text.len() - end));
            }
        }
    }

    if let Some(inner_layers) = layers.checked_sub(DIGIT_LAYERS) {
        for alphabet in DigitEncoding::ALL {
            let search_decoded = |decoded: &[u8]| search(finder, decoded, inner_layers);
            found.extend(alphabet.search(text, F::BYTES_MIN, &search_decoded));
        }
    }

    found
}

/// Returns the byte ranges in `text` that match a pattern of `finder` when the bytes that
/// `is_skipped` accepts are ignored.
fn search_without(
    finder: &impl Finder,
    text: &[u8],
    is_skipped: fn(char) -> bool,
) -> Vec<Range<usize>> {
    let squeezed: Vec<u8> =
        text.iter().copied().filter(|byte| !is_skipped((*byte).into())).collect();
    let hits = finder.find_in(&squeezed);
    if hits.is_empty() {
        return Vec::new();
    }

    // Map the matches back to offsets in the original text.
    let original_offsets: Vec<usize> =
        (0..text.len()).filter(|offset| !is_skipped(text[*offset].into())).collect();
    hits.into_iter()
        .map(|hit| original_offsets[hit.start]..original_offsets[hit.end - 1] + 1)
        .collect()
}

/// Returns whether `c` is a filler character (whitespace, quotes and the like), or may have been
/// dropped or substituted when Salt's `encoding_errors` option wrote a file in a narrower character
/// set.
fn is_filler_or_lossy(c: char) -> bool {
    is_filler(c) || c == '?' || !c.is_ascii()
}

/// Returns whether `c` is a filler character, which quoting, line wrapping or a diff may insert
/// into a text.
fn is_filler(c: char) -> bool {
    c.is_ascii_whitespace() || matches!(c, '\\' | '\'' | '"' | '+' | '-')
}

/// Returns `text` without the filler characters that quoting, line wrapping and diffs may insert.
fn strip_fillers(text: &str) -> String {
    text.replace(is_filler, "")
}

/// Returns the patterns to search for in order to find the secret `text`. These are the secret and
/// each of its lines, with and without filler characters.
fn search_patterns(text: &str) -> Vec<String> {
    let text = text.trim();
    let mut patterns = vec![text.to_owned()];
    patterns.extend(
        text.lines()
            .map(str::trim)
            .filter(|line| !line.starts_with(ARMOUR_PREFIX))
            .map(str::to_owned),
    );

    // Without its filler characters this secret is too short to search for. So add the forms that
    // its single quotes take in YAML, SQL and shells.
    if strip_fillers(text).len() < SECRET_CHARS_MIN {
        patterns.extend(["''", r#"'"'"'"#, r"'\''"].map(|quote| text.replace('\'', quote)));
    }

    // A character encoding that lacks the non-ASCII characters still keeps the ASCII ones.
    let ascii_parts: Vec<String> = patterns
        .iter()
        .filter(|pattern| !pattern.is_ascii())
        .map(|pattern| pattern.replace(is_filler_or_lossy, ""))
        .collect();
    patterns.extend(ascii_parts);

    patterns
        .into_iter()
        .flat_map(|pattern| [strip_fillers(&pattern), pattern])
        .filter(|pattern| pattern.len() >= SECRET_CHARS_MIN)
        .collect()
}

/// Returns the strings and numbers within `value` as text, recursively. Map keys and the marks of
/// foreign values are not included.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the kinds of values are an open enum of minijinja"
)]
pub fn scalar_texts(value: &Value) -> Vec<String> {
    match value.kind() {
        ValueKind::Map => {
            let data = pairs(value).into_iter().filter(|(key, _)| key.as_str() != Some(MARKS_KEY));
            data.flat_map(|(_, value)| scalar_texts(&value)).collect()
        }
        ValueKind::Seq | ValueKind::Iterable => {
            items(value).iter().flat_map(scalar_texts).collect()
        }
        ValueKind::Number => vec![value.to_string()],
        _ => value.as_str().map(str::to_owned).into_iter().collect(),
    }
}
