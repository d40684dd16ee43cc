//! The `grains` states. They read and set grains through the execution functions of the run, so
//! that each state sees the changes of the earlier ones.

use super::lookup::{delimiter, lookup};
use crate::python::{is_true, text};
use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, StateFunction, StateResult,
    parameters,
};
use saltern_wire::{Map, Value};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new(
        "grains.absent",
        parameters!("name, destructive=False, delimiter=':', force=False"),
        absent,
    ),
    StateFunction::new(
        "grains.append",
        parameters!("name, value: any, convert=False, delimiter=':'"),
        append,
    ),
    StateFunction::new("grains.exists", parameters!("name, delimiter=':'"), exists),
    StateFunction::new(
        "grains.list_absent",
        parameters!("name, value: any, delimiter=':'"),
        list_absent,
    ),
    StateFunction::new(
        "grains.list_present",
        parameters!("name, value: any, delimiter=':'"),
        list_present,
    ),
    StateFunction::new(
        "grains.present",
        parameters!("name, value: any, delimiter=':', force=False"),
        present,
    ),
];

/// Returns the state's key with colons between its levels, and the grain that it refers to, if that
/// exists.
fn find(host: &Host, args: &Args) -> Result<(String, Option<Value>), FunctionError> {
    let name = args.required_text("name")?.replace(&delimiter(args)?, ":");
    let grain = lookup(&host.grains()?, &name, ":").cloned();
    Ok((name, grain))
}

/// Returns the argument `value`, which may be null.
fn value_of(args: &Args) -> Value {
    args.get("value").cloned().unwrap_or_default()
}

/// Returns the items of `value` if it is a list, and otherwise `value` as the only item.
fn items_of(value: &Value) -> Vec<Value> {
    value.as_array().cloned().unwrap_or_else(|| vec![value.clone()])
}

/// Calls the execution function `function`, and returns the grains that it has changed. Fails if
/// the function refuses the change.
fn call(host: &HostMut, function: &str, arguments: Vec<Value>) -> Result<Value, FunctionError> {
    let mut returned = host.tree().call_value(function, arguments, Map::new())?;
    if function == "grains.set" {
        let key = if returned["result"] == true { "changes" } else { "comment" };
        returned = returned[key].take();
    }
    match returned.as_str() {
        Some(reason) => Err(FunctionError::Failed(reason.into())),
        None => Ok(returned),
    }
}

fn not_a_list(name: &str) -> FunctionError {
    FunctionError::Failed(format!("Grain {name} is not a valid list"))
}

fn exists(host: &Host, args: &Args) -> CheckResult {
    match find(host, args)? {
        (_, Some(_)) => CheckOutcome::in_sync("Grain exists"),
        (_, None) => Err(FunctionError::Failed("Grain does not exist".into())),
    }
}

fn present(host: &Host, args: &Args) -> CheckResult {
    let (name, grain) = find(host, args)?;
    let value = value_of(args);
    let force = args.flag("force", false)?;
    let predicted = match grain {
        Some(grain) if grain == value => return CheckOutcome::in_sync("Grain is already set"),
        Some(_) => StateResult::new(
            format!("Grain {name} is set to be changed"),
            json!({"changed": {name.as_str(): value}}),
        ),
        None => StateResult::new(format!("Grain {name} is set to be added"), json!({"new": name})),
    };

    CheckOutcome::needs_change(predicted, move |host| {
        let comment = format!("Set grain {name} to {}", text(&value));
        let changes = call(host, "grains.set", vec![name.into(), value, force.into()])?;
        Ok(StateResult::new(comment, changes))
    })
}

fn absent(host: &Host, args: &Args) -> CheckResult {
    let (name, grain) = find(host, args)?;
    let destructive = args.flag("destructive", false)?;
    let force = args.flag("force", false)?;
    let (pending, done, changes) = match grain {
        None => return CheckOutcome::in_sync(format!("Grain {name} does not exist")),
        Some(_) if destructive => (
            format!("Grain {name} is set to be deleted"),
            format!("Grain {name} was deleted"),
            json!({"deleted": name}),
        ),
        Some(Value::Null) => return CheckOutcome::in_sync("Grain is already set"),
        Some(_) => (
            format!("Value for grain {name} is set to be deleted (None)"),
            format!("Value for grain {name} was set to None"),
            json!({"grain": name, "value": null}),
        ),
    };

    CheckOutcome::needs_change(StateResult::new(pending, changes.clone()), move |host| {
        call(host, "grains.set", vec![name.into(), Value::Null, force.into(), destructive.into()])?;
        Ok(StateResult::new(done, changes))
    })
}

fn append(host: &Host, args: &Args) -> CheckResult {
    let (name, grain) = find(host, args)?;
    let value = value_of(args);
    let shown = text(&value);

    // As in Salt, a nested grain that is empty counts as missing.
    let (pending, added) = match grain.filter(|grain| is_true(grain) || !name.contains(':')) {
        None => return Err(FunctionError::Failed(format!("Grain {name} does not exist"))),
        Some(Value::Array(items)) if items.contains(&value) => {
            return CheckOutcome::in_sync(format!(
                "Value {shown} is already in the list for grain {name}"
            ));
        }
        Some(Value::Array(mut items)) => {
            items.extend(items_of(&value));
            (format!("Value {shown} in grain {name} is set to be added"), items)
        }
        Some(old) if args.flag("convert", false)? => (
            format!("Grain {name} is set to be converted to list and value {shown} will be added"),
            Some(old).filter(|old| !old.is_null()).into_iter().chain([value.clone()]).collect(),
        ),
        Some(_) => return Err(not_a_list(&name)),
    };

    let changes = json!({"added": value});
    CheckOutcome::needs_change(StateResult::new(pending, changes.clone()), move |host| {
        let force = true;
        call(host, "grains.set", vec![json!(name), added.into(), force.into()])?;
        Ok(StateResult::new(format!("Value {shown} was added to grain {name}"), changes))
    })
}

fn list_present(host: &Host, args: &Args) -> CheckResult {
    let (name, grain) = find(host, args)?;
    let grain = grain.unwrap_or_else(|| json!(""));
    if is_true(&grain) && !grain.is_array() {
        return Err(not_a_list(&name));
    }

    // Split the requested values into those that the list has and those that it lacks.
    let value = value_of(args);
    let mut known = grain.as_array().cloned().unwrap_or_default();
    let mut present = Vec::new();
    let mut missing = Vec::new();
    for item in items_of(&value) {
        if known.contains(&item) {
            present.push(item);
        } else {
            known.push(item.clone());
            missing.push(item);
        }
    }
    if missing.is_empty() {
        let shown = text(&value);
        return CheckOutcome::in_sync(format!(
            "Value {shown} is already in grain {name} (or pending)"
        ));
    }

    let value = if value.is_array() { missing.into() } else { value };
    let shown = text(&value);
    let pending = if is_true(&grain) {
        format!("Value {shown} is set to be appended to grain {name}")
    } else {
        format!("Grain {name} is set to be added")
    };
    CheckOutcome::needs_change(StateResult::new(pending, json!({"new": grain})), move |host| {
        let changed = call(host, "grains.append", vec![json!(name), value])?;
        let mut comment = format!("Append value {shown} to grain {name}");
        if !present.is_empty() {
            let skipped = text(&present.into());
            comment = format!(
                "Removed value {skipped} from update due to value found in \"{name}\" (or \
                 pending).\n{comment}"
            );
        }
        Ok(StateResult::new(comment, json!({"new": changed})))
    })
}

fn list_absent(host: &Host, args: &Args) -> CheckResult {
    let (name, grain) = find(host, args)?;
    let Some(grain) = grain.filter(is_true) else {
        return CheckOutcome::in_sync(format!("Grain {name} does not exist"));
    };
    let Value::Array(mut remaining) = grain else { return Err(not_a_list(&name)) };

    let mut deleted = Vec::new();
    let mut pending = Vec::new();
    let mut done = Vec::new();
    for item in items_of(&value_of(args)) {
        let shown = text(&item);
        if let Some(position) = remaining.iter().position(|own| *own == item) {
            deleted.push(remaining.remove(position));
            pending.push(format!("Value {shown} in grain {name} is set to be deleted"));
            done.push(format!("Value {shown} was deleted from grain {name}"));
        } else {
            let comment = format!("Value {shown} is absent from grain {name}");
            pending.push(comment.clone());
            done.push(comment);
        }
    }
    if deleted.is_empty() {
        return CheckOutcome::in_sync(done.join("\n"));
    }

    let changes = json!({"deleted": deleted});
    CheckOutcome::needs_change(StateResult::new(pending.join("\n"), changes.clone()), move |host| {
        let force = true;
        call(host, "grains.set", vec![name.into(), remaining.into(), force.into()])?;
        Ok(StateResult::new(done.join("\n"), changes))
    })
}
