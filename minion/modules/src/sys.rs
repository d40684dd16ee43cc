//! `sys.*`: what this minion can do, read from the catalog and the table of states.

use super::{Args, Context, Function, Outcomes, all_states};
use saltern_wire::catalog::{self, Entry};
use saltern_wire::{Map, Value};
use serde_json::json;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::now("sys.doc", doc),
    Function::now("sys.list_functions", list_functions),
    Function::now("sys.list_state_functions", list_state_functions),
    Function::now("sys.state_doc", state_doc),
];

/// Whether `name` is wanted: everything if nothing is named, a function by its name, a module's
/// functions by its.
fn is_wanted(name: &str, wanted: &[String]) -> bool {
    let of = |want: &String| {
        name == want || name.strip_prefix(want.as_str()).is_some_and(|rest| rest.starts_with('.'))
    };
    wanted.is_empty() || wanted.iter().any(of)
}

fn doc(_: &Context, args: &Args) -> Outcomes {
    let wanted = args.rest_texts()?;
    let page = |entry: &Entry| format!("{}\n\n    {}\n", entry.summary, entry.usage());
    let pages: Map = catalog::all()
        .filter(|entry| is_wanted(entry.name, &wanted))
        .map(|entry| (entry.name.to_owned(), Value::String(page(entry))))
        .collect();
    Ok(Value::Object(pages).into())
}

fn list_functions(_: &Context, args: &Args) -> Outcomes {
    let wanted = args.rest_texts()?;
    let names: Vec<&str> =
        catalog::all().map(|entry| entry.name).filter(|name| is_wanted(name, &wanted)).collect();
    Ok(json!(names).into())
}

fn state_doc(_: &Context, args: &Args) -> Outcomes {
    let wanted = args.rest_texts()?;
    let states = all_states().filter(|state| is_wanted(state.name, &wanted));
    Ok(states
        .map(|state| (state.name, format!("{}\n\n    {}\n", state.doc, state.usage())))
        .collect::<Value>()
        .into())
}

fn list_state_functions(_: &Context, args: &Args) -> Outcomes {
    let wanted = args.rest_texts()?;
    Ok(all_states()
        .map(|state| state.name)
        .filter(|name| is_wanted(name, &wanted))
        .collect::<Value>()
        .into())
}
