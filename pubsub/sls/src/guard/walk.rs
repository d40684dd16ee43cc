//! Visits and replaces the values within lists and maps.

use crate::data::objects::is_part_of_template;
use crate::data::{List, Map, Value, ValueKind, items, pairs, python_str, tuple};
use indexmap::IndexMap;
use minijinja::value::Kwargs;

/// Returns whether `value` is a list or a map of data. minijinja's macros, loops and imported
/// templates look like maps too.
pub(super) fn is_collection(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Map | ValueKind::Seq | ValueKind::Iterable)
        && value.as_object().is_some()
        && !is_part_of_template(value)
}

/// Returns the items of a list, or the keys and values of a map. Any other value has none.
pub(super) fn children(value: &Value) -> Vec<Value> {
    match value.kind() {
        _ if !is_collection(value) => Vec::new(),
        ValueKind::Map => pairs(value).into_iter().flat_map(<[Value; 2]>::from).collect(),
        _ => items(value),
    }
}

/// Returns a copy of `value` in which `change` has replaced children, or `None` if it has replaced
/// none. For a value of a map, `change` also gets the key.
pub(super) fn map_children(
    value: &Value,
    change: &mut dyn FnMut(Option<&Value>, &Value) -> Option<Value>,
) -> Option<Value> {
    if !is_collection(value) {
        return None;
    }

    let mut has_changed = false;
    let mut changed = |key: Option<&Value>, child: &Value| {
        let replacement = change(key, child);
        has_changed |= replacement.is_some();
        replacement.unwrap_or_else(|| child.clone())
    };

    let copy = if value.kind() == ValueKind::Map {
        let mut entries = IndexMap::new();
        for (key, child) in pairs(value) {
            entries.insert(changed(None, &key), changed(Some(&key), &child));
        }
        map_like(value, entries)
    } else {
        list_like(value, items(value).iter().map(|item| changed(None, item)).collect())
    };
    has_changed.then_some(copy)
}

/// Returns a copy of `value` in which `change` has replaced values at any depth, or `None` if it
/// has replaced none. It does not look into a replacement.
pub(super) fn replace(
    value: &Value,
    change: &mut dyn FnMut(&Value) -> Option<Value>,
) -> Option<Value> {
    change(value).or_else(|| map_children(value, &mut |_, child| replace(child, change)))
}

/// Returns a map with `entries`, of the same type as `model`.
pub(super) fn map_like(model: &Value, entries: IndexMap<Value, Value>) -> Value {
    if model.is_kwargs() {
        let named = entries.into_iter().map(|(name, value)| (python_str(&name), value));
        return Kwargs::from_iter(named).into();
    }
    Map::value(entries, model.downcast_object_ref::<Map>().is_some_and(Map::is_ordered))
}

/// Returns a list with `items`, or a tuple if `model` is one.
pub(super) fn list_like(model: &Value, items: Vec<Value>) -> Value {
    if model.is_tuple() { tuple(items) } else { List::value(items) }
}
