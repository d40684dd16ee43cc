//! Decides what the functions that set grains change and return.
//!
//! Nothing here stores a grain. The agent does that for a job, and the state engine for a state, a
//! template or a masterless call.

use super::facts::RESERVED_GRAINS;
use super::lookup::{delimiter, lookup};
use crate::python::text;
use crate::{Args, ArgumentError, FunctionError, Invocation};
use saltern_wire::{Map, Value};
use serde_json::json;

/// The effect of one call of a function that sets grains.
#[derive(Debug, Clone, PartialEq)]
pub struct Edit {
    /// The new values of the top-level grains that the call sets.
    pub values: Map,
    /// Whether a null among `values` deletes its grain, and is not a value.
    pub destructive: bool,
    /// The function's return value.
    pub returned: Value,
}

impl Edit {
    /// Decides the effect of `function` on `grains`, which are all grains of the minion.
    ///
    /// Fails if an argument is invalid, or if the call would set a reserved grain.
    pub fn decide(function: &str, grains: &Map, args: &Args) -> Result<Self, FunctionError> {
        let destructive = function == "grains.delkey" || args.flag("destructive", false)?;
        let value = args.get("val").cloned().unwrap_or_default();
        let edit = match function {
            "grains.setvals" => Self::assign(args.mapping("grains")?, destructive),
            "grains.setval" => {
                Self::assign(Map::from_iter([(args.required_text("key")?, value)]), destructive)
            }
            "grains.append" | "grains.remove" => edit_list(function, grains, args, value)?,
            "grains.set" if !args.was_passed("val") => set(grains, args, json!(""), destructive)?,
            _ => set(grains, args, value, destructive)?,
        };

        let is_reserved = |key: &&String| key.is_empty() || RESERVED_GRAINS.contains(&key.as_str());
        if let Some(key) = edit.values.keys().find(is_reserved) {
            return Err(ArgumentError(format!(
                "cannot set the grain {key:?}: the name is reserved or empty; choose another name"
            ))
            .into());
        }
        Ok(edit)
    }

    /// Returns each grain that changes, with its new value or with `None` if it is deleted.
    pub fn changes(&self) -> impl Iterator<Item = (&String, Option<&Value>)> {
        let is_kept = |value: &&Value| !(self.destructive && value.is_null());
        self.values.iter().map(move |(key, value)| (key, Some(value).filter(is_kept)))
    }

    /// Makes the changes in `grains`.
    pub fn apply_to(&self, grains: &mut Map) {
        for (key, value) in self.changes() {
            match value {
                Some(value) => drop(grains.insert(key.clone(), value.clone())),
                None => drop(grains.shift_remove(key)),
            }
        }
    }

    /// Returns a call that makes the same changes, and that is safe to repeat.
    pub fn to_call(&self) -> Invocation {
        Invocation {
            function: "grains.setvals".into(),
            arguments: vec![self.values.clone().into(), self.destructive.into()],
            keywords: Map::new(),
        }
    }

    /// Creates an edit that sets `values` and returns them.
    fn assign(values: Map, destructive: bool) -> Self {
        Self { returned: values.clone().into(), values, destructive }
    }

    /// Creates an edit that changes nothing.
    fn unchanged(returned: impl Into<Value>) -> Self {
        Self { values: Map::new(), destructive: false, returned: returned.into() }
    }
}

/// Returns whether `function` is one of the execution functions that [`Edit::decide`] handles.
pub fn is_setter(function: &str) -> bool {
    matches!(
        function.strip_prefix("grains."),
        Some("append" | "delkey" | "delval" | "remove" | "set" | "setval" | "setvals")
    )
}

/// Decides `grains.append` or `grains.remove`. As in Salt, a call that changes nothing returns its
/// reason as a string.
fn edit_list(
    function: &str,
    grains: &Map,
    args: &Args,
    value: Value,
) -> Result<Edit, FunctionError> {
    let key = args.required_text("key")?;
    let delimiter = delimiter(args)?;
    let convert = args.flag("convert", false)?;
    let mut items = match lookup(grains, &key, &delimiter) {
        Some(Value::Array(items)) => items.clone(),
        None => Vec::new(),
        Some(Value::Null) if convert => Vec::new(),
        Some(other) if convert => vec![other.clone()],
        Some(_) => return Ok(Edit::unchanged(format!("The key {key} is not a valid list"))),
    };

    let shown = text(&value);
    match (function == "grains.append", items.iter().position(|item| *item == value)) {
        (true, Some(_)) => {
            return Ok(Edit::unchanged(format!("The val {shown} was already in the list {key}")));
        }
        (false, None) => {
            return Ok(Edit::unchanged(format!("The val {shown} was not in the list {key}")));
        }
        (true, None) => items.extend(value.as_array().cloned().unwrap_or_else(|| vec![value])),
        (false, Some(position)) => drop(items.remove(position)),
    }

    let force = false;
    let values = nest(grains, &key, &delimiter, Some(items.into()), force);
    Ok(Edit::assign(values.map_err(FunctionError::Failed)?, false))
}

/// Decides `grains.set`, or `grains.delval` and `grains.delkey`, for which `value` is null. They
/// return the result of a state.
fn set(grains: &Map, args: &Args, value: Value, destructive: bool) -> Result<Edit, FunctionError> {
    let key = args.required_text("key")?;
    let delimiter = delimiter(args)?;
    let force = args.flag("force", false)?;
    let deletes = destructive && value.is_null();
    let report = |comment: &str, changes: &Map, result: bool| -> Value {
        json!({"comment": comment, "changes": changes, "result": result})
    };
    let refuse = |comment: String| {
        let comment = format!("{comment}. Use 'force=True' to overwrite.");
        Ok(Edit::unchanged(report(&comment, &Map::new(), false)))
    };

    let is_collection = |value: &Value| value.is_array() || value.is_object();
    match lookup(grains, &key, &delimiter) {
        Some(old) if *old == value && !deletes => {
            return Ok(Edit::unchanged(report("Grain is already set", &Map::new(), true)));
        }
        Some(old) if !force && is_collection(old) => {
            return refuse(format!("The key '{key}' exists but is a dict or a list"));
        }
        Some(old) if !force && !old.is_null() && is_collection(&value) => {
            return refuse(format!(
                "The key '{key}' exists and the given value is a dict or a list"
            ));
        }
        _ => {}
    }

    match nest(grains, &key, &delimiter, (!deletes).then_some(value), force) {
        Ok(values) => Ok(Edit { returned: report("", &values, true), values, destructive }),
        Err(conflict) => refuse(conflict),
    }
}

/// Returns the top-level grain that results from setting the nested `key` to `value`, or from
/// deleting it if `value` is `None`.
///
/// Fails with a description if a scalar is in the way, unless `force` allows replacing it.
fn nest(
    grains: &Map,
    mut key: &str,
    delimiter: &str,
    mut value: Option<Value>,
    force: bool,
) -> Result<Map, String> {
    while let Some((parent_key, name)) = key.rsplit_once(delimiter) {
        let mut parent = lookup(grains, parent_key, delimiter).cloned().unwrap_or(json!({}));
        let is_only_the_name = parent == name;
        match &mut parent {
            Value::Object(map) => match value {
                Some(value) => drop(map.insert(name.into(), value)),
                None => drop(map.shift_remove(name)),
            },
            Value::Array(items) => set_in_list(items, name, &value.unwrap_or_default()),
            scalar @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) => {
                if !is_only_the_name && !force {
                    return Err(format!(
                        "The key '{parent_key}' value is '{}', which is different from the \
                         provided key '{name}'",
                        text(scalar)
                    ));
                }
                *scalar = json!({name: value});
            }
        }
        key = parent_key;
        value = Some(parent);
    }
    Ok(Map::from_iter([(key.into(), value.unwrap_or_default())]))
}

/// Sets the key `name` in a list that stands for a mapping. Its items are bare names and mappings.
fn set_in_list(items: &mut Vec<Value>, name: &str, value: &Value) {
    let mut is_found = false;
    for item in items.iter_mut() {
        if item.as_str() == Some(name) {
            *item = json!({name: value});
        }
        if let Some(slot) = item.get_mut(name) {
            slot.clone_from(value);
            is_found = true;
        }
    }
    if !is_found {
        items.push(json!({name: value}));
    }
}
