//! The secrets that templates may read, what they made of them, and how both are kept out of any
//! text that leaves.
//!
//! A secret is found as it is and line by line, whatever quoting, wrapping or a diff put between
//! its characters. Its encoded forms are not listed. Instead the search decodes the text: it undoes
//! escapes ([`escapes`]), base64 and hex ([`digits`]), and looks again. A mere part of a secret is
//! not found: masking parts would let a caller spell it out, one guessed character at a time.
//!
//! **Caveats.** This guards against accidents. A template or command that wants to show a secret
//! can, in pieces of fewer than [`SECRET_CHARS_MIN`] characters or through any program.

mod digits;
mod escapes;

use crate::data::{Value, ValueKind, items, join_overlapping, load, pairs};
use aho_corasick::AhoCorasick;
use digits::Alphabet;
use escapes::Notation;
use parking_lot::{Mutex, MutexGuard};
use saltern_wire::Value as Json;
use saltern_wire::limits::SECRET_CHARS_MIN;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

pub use saltern_wire::pillar::MASK;

/// How many encodings around a secret are undone: JSON within YAML within a message, say. Each one
/// multiplies the work.
const LAYERS_MAX: usize = 3;

/// How many layers base64 and hex count for, since they are decoded at each alignment.
const DIGIT_LAYERS: usize = 2;

/// How the armour of keys and certificates begins, which is the same for all of them.
const ARMOUR: &str = "-----";

/// The secrets of one rendering or run.
#[derive(Default)]
pub struct Secrets(Mutex<Known>);

#[derive(Default)]
struct Known {
    named: BTreeMap<String, String>,
    /// Every text to hide, with the number of its last sighting.
    hidden: BTreeMap<String, u64>,
    sightings: u64,
    /// Made when it is needed.
    finder: Option<AhoCorasick>,
}

impl Secrets {
    /// Lets templates read these secrets by name, and hides them.
    pub fn give(&self, named: BTreeMap<String, String>) {
        self.hide(named.values().cloned());
        // Printed into an SLS without quotes, a value is read as YAML: it ends at a `#`, or becomes
        // a number or a map.
        self.hide(
            named
                .values()
                .filter_map(|value| load(value, false).ok())
                .flat_map(|read| texts(&read)),
        );
        self.lock().named = named;
    }

    /// Hides these texts from now on.
    pub fn hide(&self, texts: impl IntoIterator<Item = String>) {
        let known = &mut *self.lock();
        for text in texts.into_iter().filter(|text| text.len() >= SECRET_CHARS_MIN) {
            known.sightings += 1;
            if known.hidden.insert(text, known.sightings).is_none() {
                known.finder = None;
            }
        }
    }

    /// Hides each line of the secrets that a serializer has folded in `text`. A diff may show one
    /// of them without the others.
    pub fn hide_folded(&self, text: &str) {
        let folded = self
            .find(text)
            .into_iter()
            .map(|found| &text[found])
            .filter(|found| found.contains('\n'));
        let lines =
            folded.flat_map(str::lines).map(str::trim).filter(|line| !line.starts_with(ARMOUR));
        self.hide(lines.map(str::to_owned));
    }

    /// Every text that is hidden, the most recently seen last.
    pub fn hidden(&self) -> Vec<String> {
        let in_order: BTreeMap<u64, String> =
            self.lock().hidden.iter().map(|(text, seen)| (*seen, text.clone())).collect();
        in_order.into_values().collect()
    }

    /// How many texts are hidden. It never falls.
    pub fn len(&self) -> usize {
        self.lock().hidden.len()
    }

    /// Whether there is nothing to hide.
    pub fn is_empty(&self) -> bool {
        self.lock().hidden.is_empty()
    }

    /// `text` with [`MASK`] in the place of each secret.
    pub fn mask(&self, text: &str) -> String {
        let mut masked = String::new();
        let mut done = 0;
        for found in self.find(text) {
            masked.extend([&text[done..found.start], MASK]);
            done = found.end;
        }
        masked + &text[done..]
    }

    /// Masks the texts, numbers and keys of `value`. Keys that become equal are numbered, so that
    /// no entry is lost.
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

    pub(crate) fn named(&self, name: &str) -> Option<String> {
        self.lock().named.get(name).cloned()
    }

    /// Hides what a filter, method or function made of a secret among its `inputs`.
    pub(crate) fn follow(&self, inputs: &[Value], result: &Value) {
        // Lists and maps that give lists and maps are only rearranged, and may be a whole pillar.
        let changed =
            inputs.iter().filter(|input| input.as_object().is_none() || result.as_str().is_some());
        let before = changed.flat_map(texts).collect::<Vec<_>>().join("\0");
        let went_in = self.squeezed_finds(&before);
        if went_in.is_empty() {
            return;
        }

        let after = texts(result);
        after.iter().for_each(|text| self.hide_folded(text));

        if !went_in.is_subset(&self.squeezed_finds(&after.join("\0"))) {
            let public = self.mask(&before);
            let made: Vec<String> =
                after.into_iter().filter(|text| !public.contains(&self.mask(text))).collect();
            let is_new = |line: &&str| !public.contains(&self.mask(line.trim()));
            let lines: Vec<String> = made
                .iter()
                .flat_map(|text| text.lines())
                .filter(is_new)
                .map(str::to_owned)
                .collect();
            self.hide(lines);
        }
    }

    fn squeezed_finds(&self, text: &str) -> BTreeSet<String> {
        self.find(text).into_iter().map(|found| squeeze(&text[found])).collect()
    }

    /// Where secrets stand in `text`, in order; those that overlap are joined.
    fn find(&self, text: &str) -> Vec<Range<usize>> {
        if text.len() < SECRET_CHARS_MIN || self.is_empty() {
            return Vec::new();
        }
        let Some(finder) = self.finder() else { return std::iter::once(0..text.len()).collect() };
        let mut found = search(&finder, text.as_bytes(), LAYERS_MAX);
        if text.contains('?') || !text.is_ascii() {
            found.extend(search_without(&finder, text.as_bytes(), is_filler_or_lossy));
        }

        join_overlapping(
            found
                .into_iter()
                .map(|hit| text.floor_char_boundary(hit.start)..text.ceil_char_boundary(hit.end))
                .collect(),
        )
    }

    /// `None` for gigabytes of secrets; then everything is masked.
    fn finder(&self) -> Option<AhoCorasick> {
        let mut known = self.lock();
        if known.finder.is_none() {
            let spellings: BTreeSet<String> =
                known.hidden.keys().flat_map(|text| spellings(text)).collect();
            // The quickest kind to build: every filter that meets a secret adds to it.
            let kind = aho_corasick::AhoCorasickKind::NoncontiguousNFA;
            known.finder = AhoCorasick::builder().kind(Some(kind)).build(spellings).ok();
        }
        known.finder.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }
}

/// Returns where the patterns of `finder` stand in `text`, within at most `layers` encodings.
fn search(finder: &AhoCorasick, text: &[u8], layers: usize) -> Vec<Range<usize>> {
    let mut found: Vec<Range<usize>> =
        finder.find_overlapping_iter(text).map(|hit| hit.range()).collect();

    found.extend(search_without(finder, text, is_filler));

    if let Some(inner_layers) = layers.checked_sub(1) {
        for notation in Notation::ALL {
            let Some(unescaped) = notation.undo(text) else { continue };
            found.extend(notation.sources_of(text, search(finder, &unescaped, inner_layers)));
        }
    }

    if let Some(inner_layers) = layers.checked_sub(DIGIT_LAYERS) {
        for alphabet in Alphabet::ALL {
            found.extend(alphabet.search(text, &|decoded| search(finder, decoded, inner_layers)));
        }
    }

    found
}

/// Returns where the patterns of `finder` stand in `text` if the bytes that `is_skipped` accepts
/// are left out.
fn search_without(
    finder: &AhoCorasick,
    text: &[u8],
    is_skipped: fn(char) -> bool,
) -> Vec<Range<usize>> {
    let squeezed: Vec<u8> =
        text.iter().copied().filter(|byte| !is_skipped((*byte).into())).collect();
    if !finder.is_match(&squeezed) {
        return Vec::new();
    }

    let kept: Vec<usize> = (0..text.len()).filter(|at| !is_skipped(text[*at].into())).collect();
    finder
        .find_overlapping_iter(&squeezed)
        .map(|hit| kept[hit.start()]..kept[hit.end() - 1] + 1)
        .collect()
}

/// Returns whether `c` is a filler, or may be dropped or substituted when a file is written with
/// `encoding_errors`.
fn is_filler_or_lossy(c: char) -> bool {
    is_filler(c) || c == '?' || !c.is_ascii()
}

/// What quoting, wrapping and diffs put into a text.
fn is_filler(c: char) -> bool {
    c.is_ascii_whitespace() || matches!(c, '\\' | '\'' | '"' | '+' | '-')
}

fn squeeze(text: &str) -> String {
    text.replace(is_filler, "")
}

/// What is looked for to find `text`.
fn spellings(text: &str) -> Vec<String> {
    let text = text.trim();
    let mut all = vec![text.to_owned()];
    all.extend(
        text.lines().map(str::trim).filter(|line| !line.starts_with(ARMOUR)).map(str::to_owned),
    );

    // Without its fillers this text is too short to look for, so the quoting of YAML, SQL and
    // shells has to be spelled out.
    if squeeze(text).len() < SECRET_CHARS_MIN {
        all.extend(["''", r#"'"'"'"#, r"'\''"].map(|quote| text.replace('\'', quote)));
    }

    // An encoding without some of these characters leaves the ASCII ones.
    let ascii_parts: Vec<String> = all
        .iter()
        .filter(|one| !one.is_ascii())
        .map(|one| one.replace(is_filler_or_lossy, ""))
        .collect();
    all.extend(ascii_parts);
    all.into_iter()
        .flat_map(|one| [squeeze(&one), one])
        .filter(|one| one.len() >= SECRET_CHARS_MIN)
        .collect()
}

/// The texts and numbers within a value.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the kinds of values are an open enum of minijinja"
)]
fn texts(value: &Value) -> Vec<String> {
    match value.kind() {
        ValueKind::Map => pairs(value).iter().flat_map(|(_, value)| texts(value)).collect(),
        ValueKind::Seq | ValueKind::Iterable => items(value).iter().flat_map(texts).collect(),
        ValueKind::Number => vec![value.to_string()],
        _ => value.as_str().map(str::to_owned).into_iter().collect(),
    }
}
