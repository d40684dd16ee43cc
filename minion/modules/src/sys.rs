//! The `sys.*` functions, which list and document the execution and state functions of this minion.

use super::{Args, Context, Function, FunctionResult, all_states};
use crate::documentation::Kind;
use saltern_wire::{Value, catalog};
use serde_json::json;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::immediate("sys.doc", doc),
    Function::immediate("sys.list_functions", list_functions),
    Function::immediate("sys.list_state_functions", list_state_functions),
    Function::immediate("sys.state_doc", state_doc),
];

/// Returns whether the function `name` is selected by `filters`, which are function names or module
/// names. An empty list selects every function.
fn is_selected(name: &str, filters: &[String]) -> bool {
    let selects = |filter: &String| {
        name == filter
            || name.strip_prefix(filter.as_str()).is_some_and(|rest| rest.starts_with('.'))
    };
    filters.is_empty() || filters.iter().any(selects)
}

/// Returns the documentation of the selected functions of one `kind`, by name.
fn selected_documentation(kind: Kind, args: &Args) -> FunctionResult {
    let filters = args.rest_texts()?;
    let selected = kind.sections().filter(|section| is_selected(section.name, &filters));
    Ok(selected.map(|section| (section.name, section.text)).collect::<Value>().into())
}

fn doc(_: &Context, args: &Args) -> FunctionResult {
    selected_documentation(Kind::Execution, args)
}

fn list_functions(_: &Context, args: &Args) -> FunctionResult {
    let filters = args.rest_texts()?;
    let names: Vec<&str> =
        catalog::all().map(|entry| entry.name).filter(|name| is_selected(name, &filters)).collect();
    Ok(json!(names).into())
}

fn state_doc(_: &Context, args: &Args) -> FunctionResult {
    selected_documentation(Kind::State, args)
}

fn list_state_functions(_: &Context, args: &Args) -> FunctionResult {
    let filters = args.rest_texts()?;
    Ok(all_states()
        .map(|state| state.name)
        .filter(|name| is_selected(name, &filters))
        .collect::<Value>()
        .into())
}
