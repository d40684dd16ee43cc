//! The `sys.*` functions, which list and document the execution and state functions of this minion.
//!
//! If the bridge is enabled, stock Salt answers the same call, and its answer is merged with ours.
//! A function that both have is described as the built-in one, because that is the one that runs.

use super::{Args, Function, FunctionError, FunctionResult, Host, Invocation, all_states};
use saltern_wire::catalog::{Parameter, ParameterKind};
use saltern_wire::target::Glob;
use saltern_wire::{Decoder, Map, Value, catalog};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::reads("sys.argspec", |host, args| argspec(host, args, Kind::Execution)),
    Function::reads("sys.doc", |host, args| doc(host, args, Kind::Execution)),
    Function::reads("sys.list_functions", |host, args| list_functions(host, args, Kind::Execution)),
    Function::reads("sys.list_modules", |host, args| list_modules(host, args, Kind::Execution)),
    Function::reads("sys.list_state_functions", |host, args| {
        list_functions(host, args, Kind::State)
    }),
    Function::reads("sys.list_state_modules", |host, args| list_modules(host, args, Kind::State)),
    // Each job loads the tree's custom modules again, so there is nothing to reload.
    Function::immediate("sys.reload_modules", |_, _| Ok(Value::from(true).into())),
    Function::reads("sys.state_argspec", |host, args| argspec(host, args, Kind::State)),
    Function::reads("sys.state_doc", |host, args| doc(host, args, Kind::State)),
];

/// The two kinds of function. Some names, such as `cmd.run`, exist in both.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Execution,
    State,
}

/// Returns the parameters of all built-in functions of one `kind`, by name.
fn built_in(kind: Kind) -> BTreeMap<&'static str, &'static [Parameter]> {
    match kind {
        Kind::Execution => catalog::all().map(|entry| (entry.name, entry.parameters)).collect(),
        Kind::State => all_states().map(|state| (state.name, state.parameters)).collect(),
    }
}

fn module_of(function: &str) -> &str {
    function.split('.').next().unwrap_or(function)
}

/// Returns whether the function `name` is selected by `filters`, which are names of modules, or
/// globs for names of functions. An empty list selects every function.
fn is_selected(name: &str, filters: &[String]) -> bool {
    let selects = |filter: &String| {
        module_of(name) == filter.trim_end_matches('.') || Glob::new(filter).matches(name)
    };
    filters.is_empty() || filters.iter().any(selects)
}

/// Returns stock Salt's answer to a call with the arguments `filters`, or null if the bridge is
/// disabled. `functions` names the function to call for execution functions, and the one for
/// states.
///
/// Fails if the bridge is enabled and Salt does not answer.
fn ask_salt(
    host: &Host,
    kind: Kind,
    functions: [&str; 2],
    filters: &[String],
) -> Result<Value, FunctionError> {
    // Starting Salt takes seconds, so skip it if the caller names only built-in functions.
    let known = built_in(kind);
    if !filters.is_empty() && filters.iter().all(|filter| known.contains_key(filter.as_str())) {
        return Ok(Value::Null);
    }

    let function = match kind {
        Kind::Execution => functions[0],
        Kind::State => functions[1],
    };
    let call = Invocation {
        function: function.into(),
        arguments: filters.iter().map(|filter| filter.as_str().into()).collect(),
        keywords: Map::new(),
    };
    Ok(host.tree().describe_salt(&call, kind == Kind::State).transpose()?.unwrap_or_default())
}

/// Returns the sorted names of the selected functions, both built in and bridged.
fn function_names(host: &Host, args: &Args, kind: Kind) -> Result<BTreeSet<String>, FunctionError> {
    let filters = args.rest_texts()?;
    let bridged =
        ask_salt(host, kind, ["sys.list_functions", "sys.list_state_functions"], &filters)?;

    let mut names: BTreeSet<String> = built_in(kind).into_keys().map(str::to_owned).collect();
    names.retain(|name| is_selected(name, &filters));
    names.extend(
        bridged.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned),
    );
    Ok(names)
}

fn list_functions(host: &Host, args: &Args, kind: Kind) -> FunctionResult {
    Ok(json!(function_names(host, args, kind)?).into())
}

fn list_modules(host: &Host, args: &Args, kind: Kind) -> FunctionResult {
    let names = function_names(host, args, kind)?;
    let modules: BTreeSet<&str> = names.iter().map(|name| module_of(name)).collect();
    Ok(json!(modules).into())
}

/// Returns the entries of `built_in` and of the mapping `bridged`, sorted by name.
fn merge<'a>(built_in: impl Iterator<Item = (&'a str, Value)>, bridged: &Value) -> Map {
    let mut merged: BTreeMap<String, Value> =
        bridged.as_object().cloned().unwrap_or_default().into_iter().collect();
    merged.extend(built_in.map(|(name, value)| (name.to_owned(), value)));
    merged.into_iter().collect()
}

/// Implements `sys.doc` and `sys.state_doc`. Fails if no function is selected, because an empty
/// result would look like success.
fn doc(host: &Host, args: &Args, kind: Kind) -> FunctionResult {
    let filters = args.rest_texts()?;
    let bridged = ask_salt(host, kind, ["sys.doc", "sys.state_doc"], &filters)?;

    let pages = match kind {
        Kind::Execution => host.context.reference.execution,
        Kind::State => host.context.reference.states,
    };
    let documented = pages.iter().copied().flat_map(sections);
    let selected = documented.filter(|(name, _)| is_selected(name, &filters));
    let texts = merge(selected.map(|(name, text)| (name, text.trim().into())), &bridged);

    if texts.is_empty() {
        let advice = if bridged.is_null() {
            "check the name, or set `salt_bridge: true` if only Salt has the function"
        } else {
            "Salt has none either, so check the name"
        };
        let names = filters.join(", ");
        return Err(FunctionError::Failed(format!("no function matches {names}; {advice}")));
    }
    Ok(Value::from(texts).into())
}

/// Returns the name and the text of each function on a reference page. After the introduction, each
/// function has a section with the heading `## module.function`.
fn sections(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("\n## ").skip(1).filter_map(|section| section.split_once('\n'))
}

/// Implements `sys.argspec` and `sys.state_argspec`.
fn argspec(host: &Host, args: &Args, kind: Kind) -> FunctionResult {
    let filters = [args.text("module")?.unwrap_or_default()];
    let bridged = ask_salt(host, kind, ["sys.argspec", "sys.state_argspec"], &filters)?;
    let selected = built_in(kind).into_iter().filter(|(name, _)| is_selected(name, &filters));
    let signatures = selected.map(|(name, parameters)| (name, describe(parameters)));
    Ok(Value::from(merge(signatures, &bridged)).into())
}

/// Describes a signature in Salt's format, which has null in place of an empty list and of false.
fn describe(parameters: &[Parameter]) -> Value {
    let mut names = Vec::new();
    let mut defaults = Vec::new();
    for parameter in parameters.iter().filter(|parameter| parameter.is_single()) {
        names.push(parameter.name);
        if let ParameterKind::Optional(default) = parameter.form {
            defaults.push(parse_default(default));
        }
    }

    let has = |form| parameters.iter().any(|parameter| parameter.form == form).then_some(true);
    json!({
        "args": (!names.is_empty()).then_some(&names),
        "defaults": (!defaults.is_empty()).then_some(&defaults),
        "varargs": has(ParameterKind::Rest),
        "kwargs": has(ParameterKind::Keywords),
    })
}

/// Converts the default of a parameter, which is written as a Python literal, to a value.
fn parse_default(literal: &str) -> Value {
    match literal {
        "None" => Value::Null,
        "True" => true.into(),
        "False" => false.into(),
        _ => Decoder::MESSAGE.json(literal).unwrap_or_else(|_| literal.trim_matches('\'').into()),
    }
}
