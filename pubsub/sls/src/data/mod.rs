//! Data that behaves like Python's, and its conversion to and from text.
//!
//! Map keys can be of any scalar type, and lists and maps are shared and mutable. JSON cannot
//! represent all of that, so data stays a [`Value`] until it leaves the engine through [`to_json`].

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "the kinds of values and of YAML events are open enums of libraries"
)]

pub(crate) mod configparser;
mod emit;
mod merge;
pub(crate) mod objects;
mod pack;
pub(crate) mod python;
pub(crate) mod saved;
mod sequences;
pub(crate) mod values;
pub(crate) mod yaml;
mod yaml_events;

pub use emit::{SERIALIZERS, YamlStyle, dump, serialize};
pub use merge::lookup_path;
pub(crate) use merge::{MergeStrategy, merge, merge_in_place};
pub use minijinja::value::{Value, ValueKind};
pub use pack::{MARKS_KEY, pack, unpack, unpack_to_json, without_marks};
pub use python::python_str;
pub(crate) use sequences::{Generator, Range, Sources};
pub(crate) use values::{List, Map, get, iterate, template_error, to_mutable, tuple};
pub use values::{deep_copy, pairs};
pub use yaml::{YamlError, load};

use saltern_wire::Value as Json;
use saltern_wire::target::Glob;
use std::ops;

/// Converts JSON to a template value.
///
/// Set `ordered` for pillar and SLS data. The `yaml` filter then keeps the order of the maps' keys
/// instead of sorting them.
pub fn from_json(json: &Json, ordered: bool) -> Value {
    match json {
        Json::Null => Value::from(()),
        Json::Bool(boolean) => Value::from(*boolean),
        Json::Number(number) => {
            let integer = number.as_i64().map(Value::from).or(number.as_u64().map(Value::from));
            integer.unwrap_or_else(|| number.as_f64().into())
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

/// Converts a template value to JSON.
///
/// Map keys become strings, as do numbers that JSON cannot represent. Bytes that are not UTF-8 are
/// replaced by a description (see [`is_binary`]).
pub fn to_json(value: &Value) -> Json {
    match value.kind() {
        ValueKind::None | ValueKind::Undefined => Json::Null,
        ValueKind::Bool => value.is_true().into(),
        ValueKind::Number if value.is_integer() => {
            value.as_i64().map_or_else(|| python_str(value).into(), Json::from)
        }
        ValueKind::Number => {
            let finite = f64::try_from(value.clone()).ok().filter(|float| float.is_finite());
            finite.map_or_else(|| python_str(value).into(), Json::from)
        }
        ValueKind::Seq | ValueKind::Iterable => items(value).iter().map(to_json).collect(),
        ValueKind::Map => {
            pairs(value).iter().map(|(key, value)| (python_str(key), to_json(value))).collect()
        }
        _ => value.as_str().map_or_else(|| python_str(value).into(), Json::from),
    }
}

/// Returns whether `value` holds bytes that are not UTF-8. [`to_json`] replaces such a value with a
/// description of it.
pub fn is_binary(value: &Value) -> bool {
    value.kind() == ValueKind::Bytes && value.as_str().is_none()
}

/// Returns the items of a list. Any other value is treated as a list of one.
pub(crate) fn items(value: &Value) -> Vec<Value> {
    match value.kind() {
        ValueKind::Seq | ValueKind::Iterable => iterate(value).unwrap_or_default(),
        _ => vec![value.clone()],
    }
}

/// Creates a map value from `entries`. The map acts as a plain Python `dict`, so the `yaml` filter
/// sorts its keys.
pub fn map_of<K: Into<Value>>(entries: impl IntoIterator<Item = (K, Value)>) -> Value {
    Map::value(entries.into_iter().map(|(key, value)| (key.into(), value)).collect(), false)
}

/// Creates a mutable list value from `items`.
pub(crate) fn list_of<T: Into<Value>>(items: impl IntoIterator<Item = T>) -> Value {
    List::value(items.into_iter().map(Into::into).collect())
}

/// Sorts `ranges`, and joins those that overlap.
pub(crate) fn join_overlapping(mut ranges: Vec<ops::Range<usize>>) -> Vec<ops::Range<usize>> {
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

/// Returns whether `text` contains a glob wildcard.
pub(crate) fn is_glob(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// Returns whether `name` matches the glob `pattern`, by the rules of Python's `fnmatch`.
pub fn fnmatch(pattern: &str, name: &str) -> bool {
    if is_glob(pattern) { Glob::new(pattern).matches(name) } else { pattern == name }
}
