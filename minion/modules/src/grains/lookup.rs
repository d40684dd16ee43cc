//! Finds a grain by a nested key such as `ip4_interfaces:eth0:0`.

use crate::{Args, ArgumentError};
use saltern_wire::{Map, Value};

/// Returns the argument `delimiter`, which is a colon by default.
pub(super) fn delimiter(args: &Args) -> Result<String, ArgumentError> {
    Ok(args.non_empty_text("delimiter")?.unwrap_or_else(|| ":".into()))
}

/// Returns the grain at `key`, which is split at `delimiter` and followed through nested maps and
/// lists. Returns `None` if there is none.
///
/// In a list, a part is a key of the first map that has it, or else a position. A negative position
/// counts from the end.
pub(crate) fn lookup<'a>(grains: &'a Map, key: &str, delimiter: &str) -> Option<&'a Value> {
    let mut parts = key.split(delimiter);
    let first = grains.get(parts.next()?)?;
    parts.try_fold(first, |current, part| {
        let Value::Array(items) = current else { return current.get(part) };
        items.iter().find_map(|item| item.get(part)).or_else(|| {
            let position: isize = part.parse().ok()?;
            let start = if position < 0 { items.len() } else { 0 };
            items.get(start.checked_add_signed(position)?)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn lookup_follows_colons_into_nested_grains() {
        let grains = json!({"a": {"b": [1, {"c": 2}]}, "x:y": 3});
        for (key, expected) in [
            ("a:b:1:c", Some(json!(2))),
            ("a:b:c", Some(json!(2))),
            ("a:b:-2", Some(json!(1))),
            ("x:y", None),
            ("a:z", None),
            ("a:b:9", None),
        ] {
            let found = lookup(grains.as_object().expect("a mapping"), key, ":");
            assert_eq!(found.cloned(), expected, "{key}");
        }
    }
}
