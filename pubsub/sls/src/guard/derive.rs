//! Marks the results of filters, methods and functions that were given foreign values.
//!
//! This module has no code for individual filters. It runs the filter a second time, with
//! placeholders instead of the foreign text. The text around the placeholders in that result does
//! not depend on the foreign text, and so is the author's. If the two results cannot be compared,
//! all new strings count as foreign.

use super::walk::{children, is_collection, map_like, replace};
use super::{Guard, Part, Source, is_negative, is_plain};
use crate::data::objects::is_module;
use crate::data::{Value, ValueKind, deep_copy, iterate, list_of, map_of, pairs, python_str};
use aho_corasick::{AhoCorasick, AhoCorasickKind};
use indexmap::IndexMap;
use std::collections::HashSet;

/// A function that repeats an operation on other inputs. It returns `None` if that fails.
pub(crate) type Repeat<'a> = &'a mut dyn FnMut(&[Value]) -> Option<Value>;

/// The operations that put the items of a list into a text of the author's. All others print a
/// list as a whole, and its length and brackets are then foreign too.
const JOINING: [&str; 3] = ["join", "format", "__percent"];

impl Guard {
    /// Returns the `result` of the filter or method `name`, with the text marked that comes from
    /// foreign text in its `inputs`. `repeat` runs the same operation on other inputs.
    pub(crate) fn derive(
        &self,
        name: &str,
        inputs: &[Value],
        result: Value,
        repeat: Repeat<'_>,
    ) -> Value {
        // The output of an imported template has placeholders. In any other result, what looks like
        // one may be foreign text.
        let is_own = |input: &Value| self.source_in(input).is_none();
        if inputs.iter().any(is_module) && inputs.iter().all(is_own) {
            return self.restore(result);
        }

        let Some((source, own)) = self.find_dependence(inputs, &result) else { return result };

        let subject = inputs.first().filter(|subject| is_collection(subject));
        let derived = match (subject, result.as_str()) {
            (Some(subject), Some(text)) if !JOINING.contains(&name) => {
                let by_entry = self.mark_entries(inputs, text, repeat);
                by_entry.or_else(|| {
                    self.mark_scalar(&result, || source.clone(), Some(deep_copy(subject)))
                })
            }
            _ => {
                let pattern = inputs.first().filter(|first| name == "format" && is_own(first));
                let pattern = pattern.and_then(Value::as_str).unwrap_or_default();
                let concealed: Vec<Value> =
                    inputs.iter().map(|input| self.conceal_input(input, pattern)).collect();
                repeat(&concealed).and_then(|outline| self.transfer(&outline, &result))
            }
        };
        derived.unwrap_or_else(|| self.mark_new(&result, &source, &own))
    }

    /// Returns the `result` of a function with all new strings marked, if its `inputs` have foreign
    /// text. Unlike [`Self::derive`], this suits a function that must not run twice.
    pub(crate) fn derive_from_call(&self, inputs: &[Value], result: Value) -> Value {
        match self.find_dependence(inputs, &result) {
            Some((source, own)) => self.mark_new(&result, &source, &own),
            None => result,
        }
    }

    /// Returns the characters of `value` as a list, if it is a marked string. Any other value is
    /// unchanged.
    pub(crate) fn characters(&self, value: Value) -> Value {
        let Some(source) = self.marked_text(&value).and_then(|_| self.source_in(&value)) else {
            return value;
        };
        self.mark_all(&list_of(iterate(&value).unwrap_or_default()), &|_| source.clone())
    }

    /// Returns whether `attribute` is foreign, and was read from an `object` that is neither a list
    /// nor a map, such as an imported template. [`Self::derive`] does not look inside such objects,
    /// so it would not mark a result that is computed from the attribute.
    pub(crate) fn is_hidden_in(&self, attribute: &Value, object: &Value) -> bool {
        object.as_object().is_some()
            && !is_collection(object)
            && self.source_in(attribute).is_some()
    }

    /// Marks `item`, the result of a subscript, if it could be a character of a foreign string. A
    /// sender can put a string where the author expects a list.
    pub(crate) fn subscripted(&self, item: Value) -> Value {
        let is_suspect = |text: &&str| {
            self.is_active() && text.len() <= 4 && text.chars().count() == 1 && !is_plain(text)
        };
        let Some(character) = item.as_str().filter(is_suspect) else { return item };
        if self.marked_text(&item).is_some() {
            return item;
        }

        let source = {
            let marks = self.0.marks.lock();
            let texts = marks.strings.values().flat_map(|marked| marked.foreign_texts());
            let containing = texts.filter(|(_, text)| text.contains(character));
            Source::worst(containing.map(|(part, _)| part.source.clone()))
        };
        source.and_then(|source| self.mark_scalar(&item, || source, None)).unwrap_or(item)
    }

    /// Marks each copy of a foreign text of `input` in `result`, and returns the marked result.
    ///
    /// This is for the output of code through which the guard cannot follow values, such as Python.
    /// Plain words are not searched for, because the author's own text is full of them.
    pub(crate) fn mark_copies(&self, input: &Value, result: &Value) -> Value {
        let mut foreign: IndexMap<String, Source> = IndexMap::new();
        visit_scalars(input, &mut |scalar| {
            let Some(marked) = self.marked_text(scalar) else { return };
            let texts = marked.foreign_texts().filter(|(_, text)| !is_plain(text));
            foreign.extend(texts.map(|(part, text)| (text.to_owned(), part.source.clone())));
        });

        let Some((_, any_source)) = foreign.first() else { return result.clone() };
        let finder = AhoCorasick::builder()
            .kind(Some(AhoCorasickKind::NoncontiguousNFA))
            .build(foreign.keys());
        let Ok(finder) = finder else { return self.mark_all(result, &|_| any_source.clone()) };

        let mut mark = |value: &Value| {
            let text = value.as_str()?;
            let mut parts: Vec<Part> = Vec::new();

            // The matches come in the order of their ends. Those that overlap become one part.
            for found in finder.find_overlapping_iter(text) {
                let mut range = found.range();
                while let Some(earlier) = parts.pop_if(|earlier| earlier.range.end > range.start) {
                    range.start = range.start.min(earlier.range.start);
                }
                parts.push(Part {
                    range,
                    source: foreign[found.pattern().as_usize()].clone(),
                    data: None,
                });
            }
            Some(self.mark(text, parts))
        };
        replace(result, &mut mark).unwrap_or_else(|| result.clone())
    }

    /// Returns `input` with placeholders for its foreign text. A keyword keeps its name if the
    /// format string `pattern` refers to it, as in `{name}`, because formatting would otherwise
    /// fail.
    fn conceal_input(&self, input: &Value, pattern: &str) -> Value {
        if !input.is_kwargs() {
            return self.conceal(input);
        }

        let entries = pairs(input).into_iter().map(|(name, value)| {
            let is_field = has_field(pattern, &python_str(&name));
            (if is_field { name } else { self.conceal(&name) }, self.conceal(&value))
        });
        map_like(input, entries.collect())
    }

    /// Returns the source of the foreign text in `inputs`, and the author's strings in them.
    /// Returns `None` if there is no foreign text, or if `result` has no new value to mark.
    fn find_dependence(
        &self,
        inputs: &[Value],
        result: &Value,
    ) -> Option<(Source, HashSet<String>)> {
        if !self.is_active() {
            return None;
        }

        let mut unmarked = Vec::new();
        visit_scalars(result, &mut |scalar| unmarked.extend(self.unmarked_text(scalar)));
        if unmarked.is_empty() {
            return None;
        }

        let source = Source::worst(inputs.iter().filter_map(|input| self.source_in(input)))?;
        let mut own = HashSet::new();
        for input in inputs {
            visit_scalars(input, &mut |scalar| own.extend(self.unmarked_text(scalar)));
        }
        unmarked.iter().any(|text| !own.contains(text)).then_some((source, own))
    }

    /// Returns the text of `scalar` if it could be marked, but is not.
    fn unmarked_text(&self, scalar: &Value) -> Option<String> {
        let can_be_marked = scalar.as_bytes().is_some_and(|b| !b.is_empty()) || is_negative(scalar);
        (can_be_marked && self.source_in(scalar).is_none()).then(|| python_str(scalar))
    }

    /// Returns `result` with each string marked that is neither marked yet nor among `own`.
    fn mark_new(&self, result: &Value, source: &Source, own: &HashSet<String>) -> Value {
        let mut mark = |value: &Value| {
            self.unmarked_text(value).filter(|text| !own.contains(text))?;
            self.mark_scalar(value, || source.clone(), None)
        };
        replace(result, &mut mark).unwrap_or_else(|| result.clone())
    }

    /// Marks the foreign values in `text`, which is the map `inputs[0]` as a block of YAML. The
    /// keys stay unmarked, so that the author can print the block among further keys.
    ///
    /// Returns `None` if `text` is not such a block, or if a key or an option is foreign.
    fn mark_entries(&self, inputs: &[Value], text: &str, repeat: Repeat<'_>) -> Option<Value> {
        let (map, options) =
            inputs.split_first().filter(|(map, _)| map.kind() == ValueKind::Map)?;
        if options.iter().any(|option| self.source_in(option).is_some()) {
            return None;
        }

        // Find each entry by serializing it alone. It has the same text within the block, where it
        // begins in the first column.
        let lines = format!("\n{text}\n");
        let mut parts = Vec::new();
        for (key, value) in pairs(map) {
            if self.source_in(&key).is_some() {
                return None;
            }
            let Some(source) = self.source_in(&value) else { continue };

            let alone = [&[map_of([(key.clone(), value.clone())])], options].concat();
            let entry = python_str(&repeat(&alone)?);
            let after_key = entry.strip_prefix("- ").unwrap_or(&entry);
            let after_key = after_key.strip_prefix(&python_str(&key))?.strip_prefix(':')?;
            let length = after_key.strip_prefix(' ').unwrap_or(after_key).len();

            let end = lines.find(&format!("\n{entry}\n"))? + entry.len();
            parts.push(Part { range: end - length..end, source, data: Some(deep_copy(&value)) });
        }

        parts.sort_by_key(|part| part.range.start);
        let are_apart = parts.is_sorted_by(|a, b| a.range.end <= b.range.start);
        (are_apart && !parts.is_empty()).then(|| self.mark(text, parts))
    }
}

/// Returns whether the format `pattern` has a field such as `%(name)s` or `{name}`.
fn has_field(pattern: &str, name: &str) -> bool {
    pattern.contains(&format!("%({name})"))
        || "}.[!:".chars().any(|end| pattern.contains(&format!("{{{name}{end}")))
}

/// Calls `visit` for each scalar in `value`, including the keys of its maps.
pub(super) fn visit_scalars(value: &Value, visit: &mut dyn FnMut(&Value)) {
    if is_collection(value) {
        children(value).iter().for_each(|child| visit_scalars(child, visit));
    } else {
        visit(value);
    }
}
