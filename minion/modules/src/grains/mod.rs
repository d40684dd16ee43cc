//! `grains.*`: facts about the host. This module collects and reads them, and decides how the
//! functions that set a grain change them. The agent and the state engine store those changes.

mod addresses;
mod differences;
mod distribution;
mod edit;
mod facts;
mod hardware;
mod lookup;
mod platform;
mod probe;
mod python;
mod states;
mod system;
mod virtualization;

pub use addresses::qualified_hostname;
pub use differences::{DIFFERING_GRAINS, DifferingGrain};
pub use edit::{Edit, is_setter};
pub use facts::{
    CUSTOM_GRAINS_FILE, RESERVED_GRAINS, digest, facts_for_call, facts_with_tree, host_facts,
    hostname, merge_layers, reported, too_large,
};
pub(crate) use lookup::lookup;
pub use saltern_wire::stock::SALT_VERSION;
pub(crate) use states::STATES;
pub use system::local_time_zone;

use super::{Args, ArgumentError, Context, Function, FunctionResult};
use saltern_wire::{Map, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::immediate("grains.get", get),
    Function::immediate("grains.item", item),
    Function::immediate("grains.items", items),
];

/// Returns the grain `key`, using the arguments `delimiter` and `default`. A missing grain gives
/// `default`, or an empty string.
fn value_or_default(context: &Context, args: &Args, key: &str) -> Result<Value, ArgumentError> {
    let found = lookup(&context.grains, key, &lookup::delimiter(args)?);
    let default = args.get("default").or(args.was_passed("default").then_some(&Value::Null));
    let value = found.or(default);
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
    sanitized(all, args)
}

fn items(context: &Context, args: &Args) -> FunctionResult {
    sanitized((*context.grains).clone(), args)
}

/// Returns `grains`, without the names that identify the host if the argument `sanitize` is true.
fn sanitized(mut grains: Map, args: &Args) -> FunctionResult {
    if args.flag("sanitize", false)? {
        for (name, value) in &mut grains {
            if let Some(text) = saltern_wire::sanitize::grain(name, &crate::python::text(value)) {
                *value = text.into();
            }
        }
    }
    Ok(Value::Object(grains).into())
}
