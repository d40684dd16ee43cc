//! Salt's ways to look into nested data and to merge it.

use super::values::{List, Map, changeable, deep_copy, get, pairs};
use super::{Value, ValueKind, items, yaml};

/// How two maps become one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strategy {
    /// At every depth; with `lists`, lists are joined instead of replaced.
    Recurse { lists: bool },
    /// A later key at the top replaces the earlier one.
    Overwrite,
}

impl Strategy {
    pub(crate) fn named(name: Option<&str>, lists: bool) -> Result<Self, String> {
        match name {
            None | Some("smart" | "recurse") => Ok(Self::Recurse { lists }),
            Some("none") => Ok(Self::Recurse { lists: false }),
            Some("overwrite") => Ok(Self::Overwrite),
            Some(other) => Err(format!(
                "the merging strategy '{other}' is not built in; use recurse or overwrite"
            )),
        }
    }

    /// Changes the map `into`.
    pub(crate) fn apply(self, into: &Value, over: &Value) {
        let Some(map) = into.downcast_object_ref::<Map>() else { return };
        for (key, value) in pairs(over) {
            let value = match (self, map.get(&key)) {
                (Self::Recurse { lists }, Some(old)) => update(&old, &value, lists),
                (Self::Recurse { .. } | Self::Overwrite, _) => deep_copy(&value),
            };
            map.insert(key, value);
        }
    }
}

/// `over` laid on a copy of `under`.
pub(crate) fn merge(under: &Value, over: &Value, lists: bool) -> Value {
    update(&deep_copy(under), over, lists)
}

/// `over` laid on `under`, whose maps are changed in place. With `lists`, a list gains the items
/// that it lacks.
pub(crate) fn update(under: &Value, over: &Value, lists: bool) -> Value {
    match (under.kind(), over.kind()) {
        (ValueKind::Map, ValueKind::Map) => {
            let under = changeable(under);
            Strategy::Recurse { lists }.apply(&under, over);
            under
        }
        (ValueKind::Seq, ValueKind::Seq) if lists => {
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

/// The value at a path like `a:b:0`. Within a list a part is the key of the first map that has it,
/// or else a position.
pub fn find(root: &Value, path: &Value, delimiter: &str) -> Option<Value> {
    let Some(path) = path.as_str() else {
        return items(path).into_iter().try_fold(root.clone(), |at, key| get(&at, key));
    };

    let entry = |map: &Value, part: &str| get(map, part).or_else(|| get(map, yaml::resolve(part)));
    path.split(delimiter).try_fold(root.clone(), |at, part| {
        if at.kind() != ValueKind::Seq {
            return entry(&at, part);
        }
        let by_position = || {
            at.get_item(&part.parse::<i64>().ok()?.into()).ok().filter(|item| !item.is_undefined())
        };
        items(&at).iter().find_map(|item| entry(item, part)).or_else(by_position)
    })
}
