//! Carries marks to a template in another process.
//!
//! Data reaches another template as its pillar or its `context`. So the marks travel inside that
//! map, under [`MARKS_KEY`], wherever it is stored or sent. The renderer that gets it takes them
//! out.
//!
//! A mark names its value by a hash of the value and of the keys that lead to it. It therefore
//! survives the merging of pillars. A forged mark can only make more text foreign.

use super::derive::visit_scalars;
use super::walk::{is_collection, map_children, map_like};
use super::{Guard, Harm, Part, Refusal, Source, SourceKind};
use crate::Error;
use crate::data::{
    MARKS_KEY, Value, ValueKind, from_json, get, map_of, pairs, python_str, without_marks,
};
use saltern_wire::function::Invocation;
use saltern_wire::{Decoder, Value as Json};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::ops::Range;

/// The marks of some data, by the fingerprint of each marked value. A mark is a list of
/// [`CarriedPart`]s as JSON text, which no merge takes apart.
pub(super) type Carried = BTreeMap<String, String>;

/// The serialized form of a [`Part`].
#[derive(Serialize, Deserialize)]
struct CarriedPart {
    range: Range<usize>,
    kind: SourceKind,
    #[serde(skip_serializing_if = "Option::is_none")]
    sender: Option<String>,
    /// The excerpt of the source, unless it is the part's own text.
    #[serde(skip_serializing_if = "Option::is_none")]
    excerpt: Option<String>,
}

/// Returns `call` without the marks that its pillars carry, for a stock minion.
///
/// Fails if a foreign value in one of them has characters that could add YAML or a command, because
/// the templates of such a minion have no guard.
pub fn unguarded_call(mut call: Invocation) -> Result<Invocation, Error> {
    call.arguments.iter_mut().chain(call.keywords.values_mut()).try_for_each(remove_marks)?;
    Ok(call)
}

fn remove_marks(json: &mut Json) -> Result<(), Refusal> {
    if json.get(MARKS_KEY).is_some() {
        let guard = Guard::default();
        guard.check_unguarded(&guard.import(&from_json(json, false)), None)?;
    }

    match json {
        Json::Array(items) => items.iter_mut().try_for_each(remove_marks),
        Json::Object(map) => {
            map.shift_remove(MARKS_KEY);
            map.values_mut().try_for_each(remove_marks)
        }
        _ => Ok(()),
    }
}

impl Guard {
    /// Returns `pillar` without the marks that it carries, and with its foreign values marked.
    pub(crate) fn import(&self, pillar: &Value) -> Value {
        let Some(marks) = get(pillar, MARKS_KEY) else { return pillar.clone() };

        let marks = pairs(&marks).into_iter().map(|(a, b)| (python_str(&a), python_str(&b)));
        self.0.carried.lock().extend(marks);
        self.recognize(&without_marks(pillar))
    }

    /// Returns `pillar` with the marks of its foreign values, for a template on another host.
    pub(crate) fn export(&self, pillar: &Value) -> Value {
        if self.source_in(pillar).is_none() {
            return pillar.clone();
        }

        let mut marks = Carried::new();
        self.collect(pillar, "", &|_| true, &mut marks);
        with_marks(pillar, marks)
    }

    /// Returns `pillar` with the marks for a later renderer of the same minion. They include all
    /// that were imported or remembered, but not the minion's own grains.
    pub(crate) fn export_to_same_minion(&self, pillar: &Value) -> Value {
        if !self.is_active() {
            return pillar.clone();
        }

        let mut marks = self.0.carried.lock().clone();
        self.collect(pillar, "", &|source| source.kind != SourceKind::Grain, &mut marks);
        with_marks(pillar, marks)
    }

    /// Remembers the marks in the map `variables`, which will reach a template as JSON.
    pub(crate) fn remember(&self, variables: &Value) {
        let mut marks = Carried::new();
        self.collect(variables, "", &|_| true, &mut marks);
        self.0.carried.lock().extend(marks);
    }

    /// Applies the imported and remembered marks to the map `data`, and returns the result.
    pub(crate) fn recognize(&self, data: &Value) -> Value {
        let marks = self.0.carried.lock();
        if marks.is_empty() {
            return data.clone();
        }
        self.apply(data, "", &marks).unwrap_or_else(|| data.clone())
    }

    /// Fails if foreign text in `value` could add YAML or a command where no guard can check that.
    /// Spaces are allowed, because many events have a sentence. Values of the kind `exempt` pass.
    pub(crate) fn check_unguarded(
        &self,
        value: &Value,
        exempt: Option<SourceKind>,
    ) -> Result<(), Refusal> {
        let is_syntax = |c: char| !c.is_alphanumeric() && !" _./@:+-=%~^,".contains(c);
        let mut sources = Vec::new();
        visit_scalars(value, &mut |scalar| {
            let Some(marked) = self.marked_text(scalar) else { return };
            for (part, text) in marked.foreign_texts() {
                let is_unsafe = text.contains(is_syntax) || text.contains(": ");
                if is_unsafe && Some(part.source.kind) != exempt {
                    sources.push(part.source.clone());
                }
            }
        });
        sources
            .into_iter()
            .next()
            .map_or(Ok(()), |source| Err(Refusal { source, harm: Harm::Unguarded }))
    }

    /// Adds the marks within `value`, which is below the keys `path`, to `marks`.
    fn collect(
        &self,
        value: &Value,
        path: &str,
        keeps: &dyn Fn(&Source) -> bool,
        marks: &mut Carried,
    ) {
        let mut parts: Vec<(Part, String)> = Vec::new();
        if let Some(marked) = self.marked_text(value) {
            parts.extend(marked.foreign_texts().map(|(part, text)| (part.clone(), text.into())));
        } else if let Some(source) = self.source_of_other(value) {
            parts.push((Part { range: 0..0, source, data: None }, python_str(value)));
        }

        let kept = parts.into_iter().filter(|(part, _)| keeps(&part.source));
        let carried: Vec<CarriedPart> =
            kept.map(|(part, text)| CarriedPart::new(&part, &text)).collect();
        if !carried.is_empty() {
            marks.insert(
                fingerprint(path, value),
                serde_json::to_string(&carried).unwrap_or_default(),
            );
        }

        map_children(value, &mut |key, child| {
            self.collect(child, &child_path(path, key), keeps, marks);
            None
        });
    }

    /// Returns `value`, which is below the keys `path`, with `marks` applied, or `None` if no
    /// string had to be replaced.
    fn apply(&self, value: &Value, path: &str, marks: &Carried) -> Option<Value> {
        if is_collection(value) && super::has_text(value) {
            return map_children(value, &mut |key, child| {
                self.apply(child, &child_path(path, key), marks)
            });
        }

        let carried: Vec<CarriedPart> =
            Decoder::RECORD.json(marks.get(&fingerprint(path, value))?).ok()?;
        let text = python_str(value);
        if value.kind() != ValueKind::String {
            let source = carried.first()?.source(&text);
            return Some(self.mark_all(value, &|_| source.clone()));
        }

        let mut parts: Vec<Part> = Vec::new();
        for part in carried {
            let range = part.range.clone();
            let source = part.source(text.get(range.clone())?);
            parts.push(Part { range, source, data: None });
        }
        parts.is_sorted_by(|a, b| a.range.end <= b.range.start).then(|| self.mark(&text, parts))
    }
}

impl CarriedPart {
    fn new(part: &Part, text: &str) -> Self {
        let Source { kind, sender, excerpt } = &part.source;
        Self {
            range: part.range.clone(),
            kind: *kind,
            sender: sender.as_deref().map(Into::into),
            excerpt: (**excerpt != *text).then(|| excerpt.to_string()),
        }
    }

    /// Returns the source of the part, whose text is `text`.
    fn source(&self, text: &str) -> Source {
        let sender = self.sender.as_deref().map(Into::into);
        Source::new(self.kind, sender, self.excerpt.as_deref().unwrap_or(text))
    }
}

/// Returns a copy of the map `pillar` that carries exactly `marks`.
fn with_marks(pillar: &Value, marks: Carried) -> Value {
    let own = pairs(&without_marks(pillar)).into_iter();
    let carrier = (!marks.is_empty()).then(|| {
        let marks = marks.into_iter().map(|(fingerprint, mark)| (fingerprint, mark.into()));
        (MARKS_KEY.into(), map_of(marks))
    });
    map_like(pillar, own.chain(carrier).collect())
}

/// Returns the path of a child. The items of a list share one, because a merge may move them.
fn child_path(path: &str, key: Option<&Value>) -> String {
    key.map_or_else(|| path.into(), |key| format!("{path}\0{}", python_str(key)))
}

/// Returns 128 bits that identify `value` below the keys `path`.
fn fingerprint(path: &str, value: &Value) -> String {
    let digest = Sha256::new().chain_update(path).chain_update([0]).chain_update(python_str(value));
    hex::encode(&digest.finalize()[..16])
}
