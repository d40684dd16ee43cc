//! `module.run` and `module.wait`: execution functions as states, in both of Salt's forms.
//!
//! ```yaml
//! new: {module.run: [{service.restart: [{name: nginx}]}]}
//! old: {module.run: [{name: service.restart}, {m_name: nginx}]}
//! ```

use crate::{
    Args, ArgumentError, Found, FunctionError, Host, HostMut, Invocation, Looked, State,
    StateResult, parameters, python,
};
use saltern_wire::catalog::{self, Form};
use saltern_wire::{Map, Value};
use serde_json::json;

const RUN: State = State {
    name: "module.run",
    doc: "Runs execution functions.",
    parameters: parameters!("name, **kwargs"),
    look,
    watch: Some(look),
};

const WAIT: State = State {
    name: "module.wait",
    doc: "Runs execution functions when a watched state has changed.",
    look: |_, _| Found::as_wanted(""),
    ..RUN
};

pub(super) const STATES: &[State] = &[RUN, WAIT, State { name: "module.watch", ..WAIT }];

/// The calls that a `module.run` or `module.wait` with these arguments makes.
pub fn module_run_calls(arguments: &Map) -> Vec<Invocation> {
    let Ok(args) = RUN.bind(arguments) else { return Vec::new() };
    let calls: Vec<Invocation> = new_form(&args).into_iter().map(|(_, call)| call).collect();
    if calls.is_empty() { old_form(&args).into_iter().collect() } else { calls }
}

/// Each call with its key, which may have a suffix behind a colon so that one function can stand
/// twice.
fn new_form(args: &Args) -> Vec<(String, Invocation)> {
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

/// As in Salt, an argument that the function does not name is passed over.
fn old_form(args: &Args) -> Result<Invocation, ArgumentError> {
    let mut call = Invocation { function: args.required_text("name")?, ..Invocation::default() };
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
            Form::Required | Form::Optional(_) => {
                drop(call.keywords.insert(parameter.name.into(), value.clone()))
            }
            Form::Rest => {
                let before = parameters.iter().filter(|parameter| parameter.is_single());
                call.arguments = before
                    .map(|it| call.keywords.shift_remove(it.name).unwrap_or_default())
                    .collect();
                call.arguments.extend_from_slice(args.list(key));
            }
            Form::Keywords => {}
        }
    }

    call.keywords.extend(args.mapping("kwargs")?);
    Ok(call)
}

fn look(_: &Host, args: &Args) -> Looked {
    args.refuse("returner", "the result is in the job's return")?;
    let calls = new_form(args);
    if calls.is_empty() {
        let call = old_form(args)?;
        let name = call.function.clone();
        return Found::unknown(
            StateResult::new(
                format!("Module function {name} is set to execute"),
                json!({"call": name}),
            ),
            move |host| {
                let value = run(host, &call)?;
                let report = StateResult::new(
                    format!("Module function {name} executed"),
                    json!({"ret": value}),
                );
                Ok(StateResult { result: Some(succeeded(&value)), ..report })
            },
        );
    }

    let names = calls.iter().map(|(_, call)| call.function.as_str()).collect::<Vec<_>>().join(", ");
    Found::unknown(
        StateResult::new(format!("Function {names} to be executed."), json!({"call": names})),
        |host| Ok(run_all(host, calls)),
    )
}

fn run_all(host: &HostMut, calls: Vec<(String, Invocation)>) -> StateResult {
    let mut failures = Vec::new();
    let mut successes = Vec::new();
    let mut changes = Map::new();
    for (key, call) in calls {
        match run(host, &call) {
            Ok(value) if succeeded(&value) => {
                let said = if value.is_object() { value.get("comment") } else { Some(&value) };
                successes.push(format!(
                    "{key}: {}",
                    said.map_or_else(|| "Success".into(), python::text)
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

fn run(host: &HostMut, call: &Invocation) -> Result<Value, FunctionError> {
    let name = &call.function;
    let result = if catalog::find(name).is_some() {
        Some(crate::call(host, call))
    } else {
        host.tree().call(call)
    };
    let result =
        result.ok_or_else(|| FunctionError::Failed(format!("Unavailable function: {name}.")))?;
    let parameters = catalog::parameters_of(name).unwrap_or(catalog::ANYTHING);
    Ok(result
        .map_err(|failure| {
            FunctionError::Failed(format!("'{name}' failed: {}", failure.explain(name, parameters)))
        })?
        .value)
}

/// A function has failed if it returns `False`, or a mapping that holds a false `result` or a
/// `retcode` other than 0.
fn succeeded(value: &Value) -> bool {
    let is_good = |(key, value): (&String, &Value)| match key.as_str() {
        "result" => succeeded(value),
        "retcode" => *value == 0,
        _ => !value.is_object() || succeeded(value),
    };
    value.as_object().map_or(*value != false, |map| map.iter().all(is_good))
}
