//! Data as Python has it: keys of any scalar type, lists and maps that are shared and can change,
//! and their texts.
//!
//! JSON cannot hold all of that, so data stays a [`Value`] until it leaves the engine through
//! [`to_json`].

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "the kinds of values and of YAML events are open enums of libraries"
)]

mod emit;
mod merge;
mod pack;
pub(crate) mod python;
pub(crate) mod values;
pub(crate) mod yaml;

pub use emit::{SERIALIZERS, Style, dump, serialize};
pub use merge::find;
pub(crate) use merge::{Strategy, merge, update};
pub use minijinja::value::{Value, ValueKind};
pub use pack::{pack, unpack, unpack_to_json};
pub use python::text;
pub(crate) use values::{List, Map, changeable, error, get, iterate, tuple};
pub use values::{deep_copy, pairs};
pub use yaml::{YamlError, load};

use saltern_wire::Value as Json;
use saltern_wire::target::Glob;
use std::ops::Range;

/// Data from JSON. Maps are `ordered` if they stand for pillar or SLS data, whose keys the filter
/// `yaml` does not sort.
pub fn from_json(json: &Json, ordered: bool) -> Value {
    match json {
        Json::Null => Value::from(()),
        Json::Bool(truth) => Value::from(*truth),
        Json::Number(number) => {
            let whole = number.as_i64().map(Value::from).or(number.as_u64().map(Value::from));
            whole.unwrap_or_else(|| number.as_f64().into())
        }
        Json::String(text) => text.as_str().into(),
        Json::Array(items) => {
            List::value(items.iter().map(|item| from_json(item, ordered)).collect())
        }
        Json::Object(map) => Map::value(
            map.iter()
                .map(|(key, value)| (key.as_str().into(), from_json(value, ordered)))
                .collect(),
            ordered,
        ),
    }
}

/// Data as JSON. Keys, and numbers that JSON lacks, become text. See [`is_binary`] for what is
/// lost.
pub fn to_json(value: &Value) -> Json {
    match value.kind() {
        ValueKind::None | ValueKind::Undefined => Json::Null,
        ValueKind::Bool => value.is_true().into(),
        ValueKind::Number if value.is_integer() => {
            value.as_i64().map_or_else(|| text(value).into(), Json::from)
        }
        ValueKind::Number => {
            let finite = f64::try_from(value.clone()).ok().filter(|float| float.is_finite());
            finite.map_or_else(|| text(value).into(), Json::from)
        }
        ValueKind::Seq | ValueKind::Iterable => items(value).iter().map(to_json).collect(),
        ValueKind::Map => {
            pairs(value).iter().map(|(key, value)| (text(key), to_json(value))).collect()
        }
        _ => value.as_str().map_or_else(|| text(value).into(), Json::from),
    }
}

/// Whether it is bytes that are no text, of which [`to_json`] gives a description only.
pub fn is_binary(value: &Value) -> bool {
    value.kind() == ValueKind::Bytes && value.as_str().is_none()
}

/// The items of a list; any other value as the only item.
pub(crate) fn items(value: &Value) -> Vec<Value> {
    match value.kind() {
        ValueKind::Seq | ValueKind::Iterable => iterate(value).unwrap_or_default(),
        _ => vec![value.clone()],
    }
}

/// A plain map of these entries.
pub fn map_of<K: Into<Value>>(entries: impl IntoIterator<Item = (K, Value)>) -> Value {
    Map::value(entries.into_iter().map(|(key, value)| (key.into(), value)).collect(), false)
}

/// A list of these items.
pub(crate) fn list_of<T: Into<Value>>(items: impl IntoIterator<Item = T>) -> Value {
    List::value(items.into_iter().map(Into::into).collect())
}

/// Sorts `ranges`, and joins those that overlap.
pub(crate) fn join_overlapping(mut ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, joined| {
        let overlaps = next.start < joined.end;
        if overlaps {
            joined.end = joined.end.max(next.end);
        }
        overlaps
    });
    ranges
}

pub(crate) fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// Python's `fnmatch`.
pub(crate) fn fits(pattern: &str, name: &str) -> bool {
    if is_pattern(pattern) { Glob::new(pattern).matches(name) } else { pattern == name }
}
