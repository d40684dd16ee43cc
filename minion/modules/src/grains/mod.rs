//! `grains.*`: facts about the host. This module collects and reads them. The agent implements the
//! functions that set a grain, because it stores the grains and reports them to the masters.

mod facts;
mod formulas;

pub use facts::{
    CUSTOM_GRAINS_FILE, RESERVED_GRAINS, digest, facts_with_tree, host_facts, hostname,
    merge_layers,
};

use super::{Args, ArgumentError, Context, Function, FunctionResult};
use saltern_wire::{Map, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::immediate("grains.get", get),
    Function::immediate("grains.item", item),
    Function::immediate("grains.items", items),
];

/// Returns the grain `key`. If no grain has exactly that name, `key` is split at `delimiter` and
/// followed through nested maps and lists.
fn lookup<'a>(grains: &'a Map, key: &str, delimiter: &str) -> Option<&'a Value> {
    if let Some(value) = grains.get(key) {
        return Some(value);
    }

    let mut parts = key.split(delimiter);
    let mut current = grains.get(parts.next()?)?;
    for part in parts {
        current = match current {
            Value::Object(map) => map.get(part)?,
            Value::Array(items) => items.get(part.parse::<usize>().ok()?)?,
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => return None,
        };
    }
    Some(current)
}

/// Returns the grain `key`, using the arguments `delimiter` and `default`. A missing grain gives
/// `default`, or an empty string.
fn value_or_default(context: &Context, args: &Args, key: &str) -> Result<Value, ArgumentError> {
    let delimiter =
        args.text("delimiter")?.filter(|text| !text.is_empty()).unwrap_or_else(|| ":".into());
    let value = lookup(&context.grains, key, &delimiter).or_else(|| args.get("default"));
    Ok(value.cloned().unwrap_or_else(|| Value::String(String::new())))
}

/// Implements `grains.get`, which returns one grain.
fn get(context: &Context, args: &Args) -> FunctionResult {
    let key = args.required_text("key")?;
    Ok(value_or_default(context, args, &key)?.into())
}

/// Implements `grains.item`, which returns a map of the requested grains.
fn item(context: &Context, args: &Args) -> FunctionResult {
    let mut all = Map::new();
    for key in args.rest_texts()? {
        let value = value_or_default(context, args, &key)?;
        all.insert(key, value);
    }
    Ok(Value::Object(all).into())
}

fn items(context: &Context, _: &Args) -> FunctionResult {
    Ok(Value::Object((*context.grains).clone()).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn lookup_follows_colons_into_nested_grains() {
        let grains =
            json!({"a": {"b": [1, {"c": 2}]}, "x:y": 3}).as_object().expect("a mapping").clone();
        for (key, expected) in [
            ("a:b:1:c", Some(json!(2))),
            ("x:y", Some(json!(3))),
            ("a:z", None),
            ("q", None),
            ("a:b:9", None),
        ] {
            assert_eq!(lookup(&grains, key, ":").cloned(), expected, "{key}");
        }
    }
}
