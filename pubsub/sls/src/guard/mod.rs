//! The guard that keeps foreign values from becoming syntax, in every kind of template (ADR 118).
//!
//! A value is *foreign* if another principal than the template's author wrote it. The guard marks
//! such a value where it enters, follows it through the template, and checks where it ends up:
//!
//! ```text
//!   source ── receive ──▶ marked string ── derive ──▶ printed ── outline ──▶ data ── calls, shell
//!   mine, event, …        same text,       filters,   as a       one value           no function,
//!                         known address    operators  placeholder                    no new word
//!                              ▲                                              │
//!                              └──────────── carry: in a pillar ──────────────┘
//! ```
//!
//! A marked string is an ordinary string, so conditions, loops and lookups work as in Salt. The
//! guard recognises it by its address, and knows which byte ranges of it are foreign.
//!
//! minijinja builds new strings when it prints and concatenates. Foreign text passes through these
//! steps as a *placeholder*, and the result is marked again afterwards.
//!
//! The guard does nothing until the first foreign value arrives.

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "the kinds of values are an open enum of minijinja"
)]

mod calls;
mod carry;
mod derive;
mod outline;
mod placeholder;
mod shell;
mod source;
mod walk;

pub(crate) use calls::{Call, Surroundings};
pub use carry::unguarded_call;
pub(crate) use outline::ParseError;
pub use source::SourceKind;
pub(crate) use source::{Harm, Refusal, Source};

use crate::data::values::identity;
use crate::data::{Value, ValueKind, pairs, python_str};
use parking_lot::Mutex;
use placeholder::Placeholders;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use walk::{children, is_collection, map_children, replace};

/// The total size of the marked strings, in bytes, below which unused ones are not cleaned up.
const RETAINED_BYTES_MIN: usize = 1 << 20;

/// The guard of one renderer. Its clones share their marks.
#[derive(Clone, Default)]
pub(crate) struct Guard(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Whether a foreign value has arrived.
    is_active: AtomicBool,
    marks: Mutex<Marks>,
    placeholders: Mutex<Placeholders>,
    /// The marks of data that reaches a later template as JSON.
    carried: Mutex<carry::Carried>,
}

/// The values that are marked. Each is kept alive, so that its address is not used again.
#[derive(Default)]
struct Marks {
    strings: HashMap<usize, MarkedText>,
    /// The approximate size of `strings`, and the size at which it is next cleaned up.
    retained_bytes: usize,
    cleanup_bytes: usize,
    /// The foreign byte strings, and the foreign lists and maps that have no string to mark.
    objects: HashMap<usize, (Value, Source)>,
    /// The foreign negative numbers, by their text. A command would take one for an option.
    negative_numbers: HashMap<String, Source>,
}

/// A string with foreign parts.
#[derive(Clone)]
struct MarkedText {
    text: Arc<str>,
    /// The foreign parts, in order. They are not empty, and do not overlap.
    parts: Arc<[Part]>,
}

/// A byte range of a string whose text comes from a foreign value.
#[derive(Clone)]
struct Part {
    range: Range<usize>,
    source: Source,
    /// The list or map of which this range is the printed form, if it is one.
    data: Option<Value>,
}

impl Guard {
    /// Returns whether a foreign value has arrived.
    pub(crate) fn is_active(&self) -> bool {
        self.0.is_active.load(Ordering::Relaxed)
    }

    /// Returns a copy of `value` that is marked as foreign, including the keys of its maps.
    /// `sender` is the minion that wrote it, if that is known.
    pub(crate) fn receive(&self, value: &Value, kind: SourceKind, sender: Option<&str>) -> Value {
        let sender: Option<Arc<str>> = sender.map(Arc::from);
        self.mark_all(value, &|leaf| Source::new(kind, sender.clone(), &python_str(leaf)))
    }

    /// Returns a string with `text`, of which only the bytes in `range` are foreign.
    pub(crate) fn receive_part(&self, text: &str, range: Range<usize>, kind: SourceKind) -> Value {
        let source = Source::new(kind, None, &text[range.clone()]);
        self.mark(text, vec![Part { range, source, data: None }])
    }

    /// Marks a map from minion ids to what each minion wrote, as the mine returns it.
    pub(crate) fn receive_by_minion(&self, value: &Value, kind: SourceKind) -> Value {
        if value.kind() != ValueKind::Map {
            return self.receive(value, kind, None);
        }

        let mut receive = |key: Option<&Value>, child: &Value| {
            Some(self.receive(child, kind, key.unwrap_or(child).as_str()))
        };
        map_children(value, &mut receive).unwrap_or_else(|| value.clone())
    }

    /// Marks the same parts of `copy` as foreign as are marked in the equal string `original`.
    ///
    /// This is needed where minijinja copies a string, for example to use it as the name of an
    /// attribute. The copy would otherwise pass for text that the template's author has written.
    pub(crate) fn mark_like(&self, copy: &Value, original: &Value) {
        if let Some(MarkedText { parts, .. }) = self.marked_text(original)
            && let Some(text) = copy.to_str()
        {
            self.activate().insert(MarkedText { text, parts });
        }
    }

    /// Returns the source of the most dangerous foreign text in `value`, or `None` if it has none.
    pub(crate) fn source_in(&self, value: &Value) -> Option<Source> {
        if !self.is_active() {
            return None;
        }
        if let Some(marked) = self.marked_text(value) {
            return Source::worst(marked.parts.iter().map(|part| part.source.clone()));
        }

        let nested = || Source::worst(children(value).iter().filter_map(|c| self.source_in(c)));
        self.source_of_other(value).or_else(nested)
    }

    /// Fails if a key at the top of an SLS file's `data` is foreign and has a special meaning.
    pub(crate) fn check_top_level_keys(&self, data: &Value) -> Result<(), Refusal> {
        if !self.is_active() {
            return Ok(());
        }

        for (key, _) in pairs(data) {
            if matches!(key.as_str(), Some("include" | "extend" | "exclude")) {
                self.forbid(&key, Harm::ReservedKey)?;
            }
        }
        Ok(())
    }

    /// Fails with `harm` if `value` has any foreign text.
    pub(crate) fn forbid(&self, value: &Value, harm: Harm) -> Result<(), Refusal> {
        self.source_in(value).map_or(Ok(()), |source| Err(Refusal { source, harm }))
    }

    /// Returns `value` with all of its text marked. `source_of` gives the source of each scalar.
    fn mark_all(&self, value: &Value, source_of: &dyn Fn(&Value) -> Source) -> Value {
        let mut mark = |inner: &Value| {
            if !is_collection(inner) {
                return self.mark_scalar(inner, || source_of(inner), None);
            }
            if !has_text(inner) {
                self.mark_object(inner, source_of(inner));
                return Some(inner.clone());
            }
            None
        };
        replace(value, &mut mark).unwrap_or_else(|| value.clone())
    }

    /// Marks the whole scalar `value`. Returns a marked copy if it is a string. Returns `None` for
    /// any other type, which needs no copy.
    fn mark_scalar(
        &self,
        value: &Value,
        source: impl FnOnce() -> Source,
        data: Option<Value>,
    ) -> Option<Value> {
        match value.kind() {
            ValueKind::String => {
                let text = value.as_str()?;
                let part = Part { range: 0..text.len(), source: source(), data };
                return Some(self.mark(text, vec![part]));
            }
            ValueKind::Bytes => self.mark_object(value, source()),
            _ if is_negative(value) => {
                self.activate().negative_numbers.insert(python_str(value), source());
            }
            _ => {}
        }
        None
    }

    /// Returns a new string with `text`, whose `parts` are marked.
    fn mark(&self, text: &str, mut parts: Vec<Part>) -> Value {
        parts.retain(|part| !part.range.is_empty());
        if parts.is_empty() {
            return text.into();
        }

        let marked = MarkedText { text: text.into(), parts: parts.into() };
        let value = Value::from(Arc::clone(&marked.text));
        self.activate().insert(marked);
        value
    }

    fn mark_object(&self, value: &Value, source: Source) {
        if let Some(address) = address_of_object(value) {
            self.activate().objects.insert(address, (value.clone(), source));
        }
    }

    fn activate(&self) -> parking_lot::MutexGuard<'_, Marks> {
        self.0.is_active.store(true, Ordering::Relaxed);
        self.0.marks.lock()
    }

    /// Returns the text and the foreign parts of `value`, if it is a marked string.
    fn marked_text(&self, value: &Value) -> Option<MarkedText> {
        let text = value.as_str().filter(|_| self.is_active())?;
        self.0.marks.lock().strings.get(&text.as_ptr().addr()).cloned()
    }

    /// Returns the source of `value`, if it is marked as a whole and is not a string.
    fn source_of_other(&self, value: &Value) -> Option<Source> {
        if is_negative(value) {
            return self.0.marks.lock().negative_numbers.get(&python_str(value)).cloned();
        }
        let address = address_of_object(value)?;
        self.0.marks.lock().objects.get(&address).map(|(_, source)| source.clone())
    }
}

impl Marks {
    fn insert(&mut self, marked: MarkedText) {
        self.retained_bytes += marked.size();
        self.strings.insert(marked.text.as_ptr().addr(), marked);

        // A loop that appends to a string would otherwise keep every version of it.
        if self.retained_bytes > self.cleanup_bytes.max(RETAINED_BYTES_MIN) {
            self.strings.retain(|_, marked| Arc::strong_count(&marked.text) > 1);
            self.retained_bytes = self.strings.values().map(MarkedText::size).sum();
            self.cleanup_bytes = 2 * self.retained_bytes;
        }
    }
}

impl MarkedText {
    fn size(&self) -> usize {
        self.text.len() + size_of_val(&*self.parts)
    }

    /// Returns each foreign part together with its text.
    fn foreign_texts(&self) -> impl Iterator<Item = (&Part, &str)> {
        self.parts.iter().map(|part| (part, &self.text[part.range.clone()]))
    }
}

/// Returns whether `text` is a plain word, which is one value or one word wherever it is printed.
fn is_plain(text: &str) -> bool {
    !text.starts_with('-') && text.chars().all(|c| c.is_alphanumeric() || "_./@:+-".contains(c))
}

/// Returns whether `value` is or contains a string that is not empty.
fn has_text(value: &Value) -> bool {
    value.as_str().is_some_and(|text| !text.is_empty()) || children(value).iter().any(has_text)
}

fn is_negative(value: &Value) -> bool {
    value.kind() == ValueKind::Number && *value < Value::from(0)
}

/// Returns the address of a list, a map or a byte string that is not empty.
fn address_of_object(value: &Value) -> Option<usize> {
    let bytes = value.as_bytes().filter(|b| value.kind() == ValueKind::Bytes && !b.is_empty());
    bytes.map(|bytes| bytes.as_ptr().addr()).or_else(|| identity(value))
}
