//! Lookups in nested data and merging of nested data, with Salt's semantics.

use super::values::{List, Map, deep_copy, get, pairs, to_mutable};
use super::{Value, ValueKind, items, yaml};

/// A strategy for merging one map into another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MergeStrategy {
    /// Merge nested maps at every depth. If `lists` is set, lists are joined instead of replaced.
    Recurse { lists: bool },
    /// Replace the whole value of each top-level key.
    Overwrite,
}

impl MergeStrategy {
    /// Returns the strategy that Salt calls `name`. The default is `recurse`. Fails if the strategy
    /// is not supported.
    pub(crate) fn from_name(name: Option<&str>, lists: bool) -> Result<Self, String> {
        match name {
            None | Some("smart" | "recurse") => Ok(Self::Recurse { lists }),
            Some("none") => Ok(Self::Recurse { lists: false }),
            Some("overwrite") => Ok(Self::Overwrite),
            Some(other) => Err(format!(
                "the merging strategy '{other}' is not built in; use recurse or overwrite"
            )),
        }
    }

    /// Merges the map `over` into the map `into` in place. Does nothing if `into` is not a mutable
    /// map.
    pub(crate) fn apply(self, into: &Value, over: &Value) {
        let Some(map) = into.downcast_object_ref::<Map>() else { return };
        for (key, value) in pairs(over) {
            let value = match (self, map.get(&key)) {
                (Self::Recurse { lists }, Some(old)) => merge_in_place(&old, &value, lists),
                (Self::Recurse { .. } | Self::Overwrite, _) => deep_copy(&value),
            };
            map.insert(key, value);
        }
    }
}

/// Returns a deep copy of `under` with `over` merged into it. If `merge_lists` is set, lists are
/// joined instead of replaced.
pub(crate) fn merge(under: &Value, over: &Value, merge_lists: bool) -> Value {
    merge_in_place(&deep_copy(under), over, merge_lists)
}

/// Merges `over` into `under` recursively and returns the result. The maps of `under` are changed
/// in place.
///
/// If `merge_lists` is set, a list gains the items of the other list that it lacks. In all other
/// cases, the value from `over` replaces the value from `under`.
pub(crate) fn merge_in_place(under: &Value, over: &Value, merge_lists: bool) -> Value {
    match (under.kind(), over.kind()) {
        (ValueKind::Map, ValueKind::Map) => {
            let under = to_mutable(under);
            MergeStrategy::Recurse { lists: merge_lists }.apply(&under, over);
            under
        }
        (ValueKind::Seq, ValueKind::Seq) if merge_lists => {
            let old = items(under);
            let new = items(over);
            List::value(
                old.iter()
                    .chain(new.iter().filter(|item| !old.contains(item)))
                    .map(deep_copy)
                    .collect(),
            )
        }
        _ => deep_copy(over),
    }
}

/// Returns the value at `path` in `root`, or `None` if there is none. `path` is a string such as
/// `a:b:0`, or a list of keys.
///
/// Within a list, a part of the string selects that key in the first map that has it. If no map has
/// the key, the part is used as an index.
pub fn lookup_path(root: &Value, path: &Value, delimiter: &str) -> Option<Value> {
    let Some(path) = path.as_str() else {
        return items(path).into_iter().try_fold(root.clone(), |current, key| get(&current, key));
    };

    // Try each part as a string first, and then as the YAML scalar that it spells, such as a
    // number.
    let entry =
        |map: &Value, part: &str| get(map, part).or_else(|| get(map, yaml::resolve_scalar(part)));
    path.split(delimiter).try_fold(root.clone(), |current, part| {
        if current.kind() != ValueKind::Seq {
            return entry(&current, part);
        }
        let by_position = || {
            current
                .get_item(&part.parse::<i64>().ok()?.into())
                .ok()
                .filter(|item| !item.is_undefined())
        };
        items(&current).iter().find_map(|item| entry(item, part)).or_else(by_position)
    })
}
