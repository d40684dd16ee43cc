//! The `environ.*` functions and the state `environ.setenv`.
//!
//! They never change the environment of the process, which other threads read. A variable is
//! recorded in the [`Host`], and reaches the programs that the same job starts later.

use crate::limit::Limit;
use crate::process::is_variable_name;
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError, Host, HostMut,
    StateFunction, StateResult, parameters,
};
use saltern_wire::{Map, Value};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[StateFunction::new(
    "environ.setenv",
    parameters!(
        "name, value, false_unsets=False, clear_all=False, update_minion=False, permanent=False"
    ),
    check_setenv,
)];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("environ.get", |host, args| {
        Ok(value_or_default(&variables(host), args, &args.required_text("key")?).into())
    }),
    Function::reads("environ.has_value", |host, args| {
        let current = variables(host).shift_remove(&args.required_text("key")?);
        let expected = args.get("value");
        Ok(json!(current.is_some() && (expected.is_none() || expected == current.as_ref())).into())
    }),
    Function::reads("environ.item", |host, args| {
        let variables = variables(host);
        let pair = |key: String| (key.clone(), value_or_default(&variables, args, &key));
        Ok(Value::from_iter(args.texts("keys")?.into_iter().map(pair)).into())
    }),
    Function::reads("environ.items", |host, _| Ok(json!(variables(host)).into())),
    Function::writes("environ.setenv", |host, args| {
        Ok(apply(host, assignments(args, args.mapping("environ")?)?).into())
    }),
    Function::writes("environ.setval", |host, args| {
        let key = args.required_text("key")?;
        let requested = Map::from_iter([(key.clone(), json!(args.get("val")))]);
        Ok(apply(host, assignments(args, requested)?)[&key].take().into())
    }),
];

/// The bridge cannot provide these arguments, because its environment is not that of later states.
pub(crate) const LIMITS: &[Limit] = &[
    Limit::arguments(&["update_minion"])
        .of_functions(&["environ.setenv"])
        .never_bridged("remove it, and put variables for later jobs into /etc/environment"),
    Limit::arguments(&["clear_all"])
        .of_states(&["environ.setenv"])
        .of_functions(&["environ.setenv"])
        .never_bridged("remove it, and pass clean_env to the commands"),
];

/// New values of environment variables, by name. `None` removes a variable.
type Assignments = Vec<(String, Option<String>)>;

/// Returns the environment of this process, with the changes that the job has made.
pub(crate) fn variables(host: &Host) -> Map {
    let mut variables: Map = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), json!(value.to_string_lossy())))
        .collect();
    for (name, value) in host.run_env() {
        match value {
            Some(value) => variables.insert(name, value.into()),
            None => variables.shift_remove(&name),
        };
    }
    variables
}

fn value_or_default(variables: &Map, args: &Args, key: &str) -> Value {
    let fallback = || if args.was_passed("default") { Value::Null } else { json!("") };
    variables.get(key).or(args.get("default")).cloned().unwrap_or_else(fallback)
}

/// Validates the `requested` variables. The value `False` gives an empty string, or removes the
/// variable if the argument `false_unsets` is set.
fn assignments(args: &Args, requested: Map) -> Result<Assignments, FunctionError> {
    let false_unsets = args.flag("false_unsets", false)?;
    let mut assignments = Vec::new();
    for (name, value) in requested {
        let value = if value == false {
            (!false_unsets).then(String::new)
        } else {
            let text = value.as_str().filter(|text| !text.contains('\0')).ok_or_else(|| {
                ArgumentError(format!("the value of {name} must be a string or False; quote it"))
            })?;
            Some(text.to_owned())
        };

        if !is_variable_name(&name) {
            return Err(ArgumentError(format!(
                "invalid environment variable name {name:?}; use only letters, digits and _"
            ))
            .into());
        }
        if name == "PATH" && value.is_none() {
            return Err(ArgumentError("PATH cannot be removed; give it a value".into()).into());
        }
        assignments.push((name, value));
    }
    Ok(assignments)
}

/// Sets the variables for the rest of the job, and returns them as a mapping.
fn apply(host: &HostMut, assignments: Assignments) -> Value {
    for (name, value) in &assignments {
        host.set_variable(name.clone(), value.clone());
    }
    Value::from_iter(assignments)
}

/// Checks `environ.setenv`. Commands do not inherit the environment of the process, so a variable
/// counts as set only if this run has set it.
fn check_setenv(host: &Host, args: &Args) -> CheckResult {
    let requested = match args.get("value") {
        Some(Value::Object(requested)) => requested.clone(),
        value => Map::from_iter([(args.required_text("name")?, json!(value))]),
    };
    let assignments = assignments(args, requested)?;

    let current = host.run_env();
    let differing = assignments.iter().filter(|(name, value)| current.get(name) != Some(value));
    let changes = Value::from_iter(differing.cloned());
    if changes == json!({}) {
        return CheckOutcome::in_sync("Environ values were already set with the correct values");
    }

    CheckOutcome::needs_change(
        StateResult::new("Environ values will be changed", changes),
        |host| Ok(StateResult::new("Environ values were set", apply(host, assignments))),
    )
}
