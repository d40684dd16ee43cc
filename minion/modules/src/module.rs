//! The `module.run` and `module.wait` states, which call execution functions. Both of Salt's
//! syntaxes are supported:
//!
//! ```yaml
//! new: {module.run: [{service.restart: [{name: nginx}]}]}
//! old: {module.run: [{name: service.restart}, {m_name: nginx}]}
//! ```

use crate::limit::{Limit, Query};
use crate::module_arguments::{is_used, is_used_by_salt};
use crate::unknown_arguments::drop_ignored;
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Invocation,
    StateFunction, StateResult, parameters, python,
};
use saltern_wire::catalog::{self, ParameterKind};
use saltern_wire::{Map, Value};
use serde_json::json;

const REBOOT_WARNING: &str = "The function system.reboot interrupts this run; use the state \
                              system.reboot to continue the run after the reboot";

const RUN: StateFunction = StateFunction {
    name: "module.run",
    parameters: parameters!("name, **kwargs"),
    check: check_run,
    watch: Some(check_run),
};

const WAIT: StateFunction =
    StateFunction { name: "module.wait", check: |_, _| CheckOutcome::in_sync(""), ..RUN };

pub(super) const STATES: &[StateFunction] =
    &[RUN, WAIT, StateFunction { name: "module.watch", ..WAIT }];

/// The features of Salt's `module` states that are not built in.
pub(super) const LIMITS: &[Limit] = &[Limit::check(unused_argument).of_states(&["module.*"])];

/// Returns an argument of the state that has an effect in Salt, but would reach no function here.
fn unused_argument(query: &Query<'_>) -> Option<String> {
    let keys = || query.args.keywords().keys().filter(|key| *key != "returner");
    if keys().any(|key| key.contains('.')) {
        let key = keys().find(|key| !key.contains('.'))?;
        return Some(format!("the argument '{key}' beside calls in the new syntax of module.run"));
    }

    let entry = catalog::find(&query.text("name")?)?;
    let key = keys().find(|key| !is_used(entry, key) && is_used_by_salt(entry, key))?;
    Some(format!("the argument '{key}' of {}", entry.name))
}

/// Returns the execution function calls that a `module.run` or `module.wait` state with these
/// arguments would make. Returns an empty list if the arguments are invalid.
pub fn module_run_calls(arguments: &Map) -> Vec<Invocation> {
    let Ok(args) = RUN.bind(arguments) else { return Vec::new() };
    let calls: Vec<Invocation> =
        parse_new_syntax(&args).into_iter().map(|(_, call)| call).collect();
    if calls.is_empty() { parse_old_syntax(&args).into_iter().collect() } else { calls }
}

/// Parses the new syntax of `module.run`, in which each argument with a dot in its name is a call.
/// Returns each call with that name. A name may have a `:suffix`, so that the same function can
/// appear twice.
fn parse_new_syntax(args: &Args) -> Vec<(String, Invocation)> {
    let call = |key: &String| {
        let mut call = Invocation {
            function: key.split(':').next().unwrap_or(key).into(),
            ..Invocation::default()
        };

        for item in args.list(key) {
            match item.as_object() {
                Some(keywords) => call.keywords.extend(keywords.clone()),
                None => call.arguments.push(item.clone()),
            }
        }
        (key.clone(), call)
    };
    args.keywords().keys().filter(|key| key.contains('.')).map(call).collect()
}

/// Parses the old syntax of `module.run`, in which `name` is the function and the other arguments
/// are its parameters. A parameter may have the prefix `m_`, which avoids clashes with the state's
/// own arguments. As in Salt, arguments that the function does not declare are dropped.
fn parse_old_syntax(args: &Args) -> Result<Invocation, ArgumentError> {
    let mut call = Invocation { function: args.required_text("name")?, ..Invocation::default() };

    // The parameters of a function outside the catalog are unknown, so pass on all arguments.
    let Some(parameters) = catalog::parameters_of(&call.function) else {
        return Ok(Invocation { keywords: args.keywords().clone(), ..call });
    };

    for parameter in parameters {
        let keys = [format!("m_{}", parameter.name), parameter.name.into()];
        let Some((key, value)) = keys.iter().find_map(|key| args.keywords().get_key_value(key))
        else {
            continue;
        };

        match parameter.form {
            ParameterKind::Required | ParameterKind::Optional(_) => {
                call.keywords.insert(parameter.name.into(), value.clone());
            }
            ParameterKind::Rest => {
                // `*args` can only follow positional arguments, so pass the named ones by position.
                let named = parameters.iter().take_while(|parameter| parameter.is_single());
                call.arguments = named
                    .map(|named_parameter| {
                        call.keywords.shift_remove(named_parameter.name).unwrap_or_default()
                    })
                    .collect();
                call.arguments.extend_from_slice(args.list(key));
            }

            // `**kwargs` is filled from the `kwargs` argument below.
            ParameterKind::Keywords => {}
        }
    }

    call.keywords.extend(args.mapping("kwargs")?);
    Ok(call)
}

/// Does for a custom function what [`parse_old_syntax`] does for a built-in one, with the
/// parameters that Python reports. Returns any other `call` as it is.
fn bind_to_custom_function(host: &Host, call: Invocation) -> Result<Invocation, FunctionError> {
    if catalog::find(&call.function).is_some() {
        return Ok(call);
    }

    let Invocation { function, keywords: given, .. } = call;
    let arguments = vec![function.as_str().into()];
    let query = Invocation { function: "sys.argspec".into(), arguments, keywords: Map::new() };
    let described = host.tree().describe_salt(&query, /* of_states */ false).transpose()?;
    let signature = &described.unwrap_or_default()[&function];
    let list = |key: &str| signature[key].as_array().map_or(&[][..], Vec::as_slice);
    let value_of = |name: &str| given.get(&format!("m_{name}")).or(given.get(name));

    // `*args` can only follow positional arguments, so the named ones then go by position.
    let rest = value_of("args").and_then(Value::as_array).filter(|_| signature["varargs"] == true);
    let required_count = list("args").len().saturating_sub(list("defaults").len());
    let mut call = Invocation { function, ..Invocation::default() };
    for (index, name) in list("args").iter().filter_map(Value::as_str).enumerate() {
        if rest.is_some() {
            let default = index.checked_sub(required_count).map(|index| &list("defaults")[index]);
            let missing = || ArgumentError(format!("the argument {name} is missing"));
            call.arguments.push(value_of(name).or(default).ok_or_else(missing)?.clone());
        } else if let Some(value) = value_of(name) {
            call.keywords.insert(name.into(), value.clone());
        }
    }
    call.arguments.extend(rest.into_iter().flatten().cloned());

    let more = value_of("kwargs").and_then(Value::as_object);
    call.keywords.extend(more.filter(|_| signature["kwargs"] == true).cloned().unwrap_or_default());
    Ok(call)
}

/// Checks `module.run`. Only calling the functions shows what changes, so the result is always
/// "may change".
fn check_run(_: &Host, args: &Args) -> CheckResult {
    let mut calls = Vec::from_iter(parse_new_syntax(args).into_iter().map(|(_, call)| call));
    calls.extend(parse_old_syntax(args));
    let reboots_now = calls.iter().any(|call| {
        call.function == "system.reboot" && call.arguments.is_empty() && call.keywords.is_empty()
    });

    let outcome = prepare_calls(args)?;
    Ok(if reboots_now { outcome.with_warning(REBOOT_WARNING) } else { outcome })
}

/// Returns the change that makes the calls of a `module.run` state.
fn prepare_calls(args: &Args) -> CheckResult {
    let calls = parse_new_syntax(args);
    if calls.is_empty() {
        // Without calls in the new syntax, the state uses the old syntax.
        let call = parse_old_syntax(args)?;
        let name = call.function.clone();
        return CheckOutcome::may_change(
            StateResult::new(
                format!("Module function {name} is set to execute"),
                json!({"call": name}),
            ),
            move |host| {
                let value = run(host, &bind_to_custom_function(host, call)?)?;
                let report = StateResult::new(
                    format!("Module function {name} executed"),
                    json!({"ret": value}),
                );
                Ok(StateResult { result: Some(succeeded(&value)), ..report })
            },
        );
    }

    let names = calls.iter().map(|(_, call)| call.function.as_str()).collect::<Vec<_>>().join(", ");
    CheckOutcome::may_change(
        StateResult::new(format!("Function {names} to be executed."), json!({"call": names})),
        |host| Ok(run_all(host, calls)),
    )
}

/// Runs all calls of a `module.run` state, even after one has failed. Each call comes with the name
/// under which its result is reported. The state succeeds only if every call succeeds.
fn run_all(host: &HostMut, calls: Vec<(String, Invocation)>) -> StateResult {
    let mut failures = Vec::new();
    let mut successes = Vec::new();
    let mut changes = Map::new();
    for (key, call) in calls {
        match run(host, &call) {
            Ok(value) if succeeded(&value) => {
                let comment = if value.is_object() { value.get("comment") } else { Some(&value) };
                successes.push(format!(
                    "{key}: {}",
                    comment.map_or_else(|| "Success".into(), python::text)
                ));
                changes.insert(key, value);
            }
            Ok(value) => failures
                .push(format!("'{key}': {}", python::text(value.get("comment").unwrap_or(&value)))),
            Err(failure) => failures.push(failure.to_string()),
        }
    }

    let result = Some(failures.is_empty());
    StateResult { result, ..StateResult::new([failures, successes].concat().join(", "), changes) }
}

/// Runs one execution function from the catalog or the state tree, and returns its value.
fn run(host: &HostMut, call: &Invocation) -> Result<Value, FunctionError> {
    let name = &call.function;
    let result = if catalog::find(name).is_some() {
        // Drop the warnings, because they were reported when the run was validated.
        let mut accepted = call.clone();
        drop_ignored(&mut accepted);
        Some(crate::call(host, &accepted))
    } else {
        host.tree().call(call)
    };
    let result =
        result.ok_or_else(|| FunctionError::Failed(format!("Unavailable function: {name}.")))?;
    let parameters = catalog::parameters_of(name).unwrap_or(catalog::ANYTHING);
    Ok(result
        .map_err(|failure| {
            FunctionError::Failed(format!(
                "'{name}' failed: {}",
                failure.to_message(name, parameters)
            ))
        })?
        .value)
}

/// Returns whether a function's return value indicates success. A failure is `False`, or a mapping
/// that contains, at any depth, a false `result` or a non-zero `retcode`.
fn succeeded(value: &Value) -> bool {
    let is_good = |(key, value): (&String, &Value)| match key.as_str() {
        "result" => succeeded(value),
        "retcode" => *value == 0,
        _ => !value.is_object() || succeeded(value),
    };
    value.as_object().map_or(*value != false, |map| map.iter().all(is_good))
}
