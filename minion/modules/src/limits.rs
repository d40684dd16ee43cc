//! Evaluates the [`Limit`]s of the built-in functions. This is the one answer to the question
//! whether a built-in function can do what a call asks for. Jobs, templates, state runs and
//! `saltern assess` all use it.

use crate::limit::{Layer, Lookup, Query, Unsupported};
use crate::{Args, FunctionResult, Host, Invocation, Limit, StateFunction};
use saltern_wire::catalog::{self, Parameter};
use saltern_wire::{Map, Value};

/// The limits of the state functions and the execution functions, by module.
const LIMITS: &[&[Limit]] = &[
    crate::archive::LIMITS,
    crate::cmd::LIMITS,
    crate::cron::LIMITS,
    crate::debconf::LIMITS,
    crate::docker::LIMITS,
    crate::environ::LIMITS,
    crate::file::LIMITS,
    crate::git::LIMITS,
    crate::http::LIMITS,
    crate::lxc::LIMITS,
    crate::module::LIMITS,
    crate::mount::LIMITS,
    crate::mysql::LIMITS,
    crate::pip::LIMITS,
    crate::pkg::LIMITS,
    crate::service::LIMITS,
    crate::slsutil::LIMITS,
    crate::status::LIMITS,
    crate::unknown_arguments::LIMITS,
    crate::virt::LIMITS,
];

/// Returns the features that a state with these `arguments` requests, and that `function` lacks.
pub fn of_state(function: &StateFunction, arguments: &Map, lookup: Lookup<'_>) -> Vec<Unsupported> {
    let limits = all().filter(|limit| is_listed(limit.states, function.name));
    let args = bind_leniently(function.parameters, &[], arguments);
    let query =
        Query { function: function.name, parameters: function.parameters, args: &args, lookup };
    limits.flat_map(|limit| limit.evaluate(&query)).collect()
}

/// Returns the features that `call` requests, and that the built-in execution function lacks. The
/// result is empty if the function is not built in.
pub fn of_call(call: &Invocation, lookup: Lookup<'_>) -> Vec<Unsupported> {
    let limits = all().filter(|limit| is_listed(limit.functions, &call.function));
    let entry = exist_for(&call.function).then(|| catalog::find(&call.function));
    let Some(entry) = entry.flatten() else { return Vec::new() };

    let args = bind_leniently(entry.parameters, &call.arguments, &call.keywords);
    let query = Query { function: entry.name, parameters: entry.parameters, args: &args, lookup };
    limits.flat_map(|limit| limit.evaluate(&query)).collect()
}

/// Returns whether the execution function `function` has any limit. This is cheaper than
/// [`of_call`], and needs no arguments.
pub fn exist_for(function: &str) -> bool {
    all().any(|limit| is_listed(limit.functions, function))
}

/// Passes `call` to stock Salt, or refuses it, if it reaches a limit on `host`. Returns `None` if
/// the built-in function can run it.
pub fn divert(host: &Host, call: &Invocation) -> Option<FunctionResult> {
    let lookup = |layer, key: &str| match layer {
        Layer::Grains => find_nested(&host.context.grains, key),
        Layer::Config | Layer::Pillar => host.tree().setting(layer, key),
    };

    // A feature that stock Salt must not provide decides the outcome, so it comes first.
    let unsupported =
        of_call(call, &lookup).into_iter().min_by_key(|found| found.remedy.is_none())?;
    Some(host.tree().call_unsupported(call, &unsupported))
}

/// Returns the value in `map` at `key`, whose levels are separated by colons.
pub fn find_nested(map: &Map, key: &str) -> Option<Value> {
    let mut levels = key.split(':');
    let first = map.get(levels.next()?)?;
    levels.try_fold(first, |value, level| value.get(level)).cloned()
}

fn all() -> impl Iterator<Item = &'static Limit> {
    LIMITS.iter().copied().flatten()
}

/// Returns whether one of `patterns` is the name `function`, or `module.*` for its module.
fn is_listed(patterns: &[&str], function: &str) -> bool {
    patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
        Some(module) => function.starts_with(module),
        None => *pattern == function,
    })
}

/// Binds arguments even if they do not fit `parameters`, because Salt's function may accept them.
pub fn bind_leniently(parameters: &[Parameter], positional: &[Value], keywords: &Map) -> Args {
    if let Ok(args) = Args::bind(parameters, positional, keywords) {
        return args;
    }

    let mut args = Args::bind(catalog::ANYTHING, &[], keywords).unwrap_or_default();
    let named = parameters.iter().take_while(|parameter| parameter.is_single());
    for (parameter, value) in named.zip(positional) {
        args = args.with(parameter.name, value.clone());
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;
    use catalog::{Flag, Runner};

    #[test]
    fn every_limit_names_functions_that_exist() {
        for limit in all() {
            assert!(!limit.states.is_empty() || !limit.functions.is_empty());
            for pattern in limit.states {
                let mut states = crate::all_states();
                assert!(states.any(|state| is_listed(&[*pattern], state.name)), "{pattern}");
            }
            for pattern in limit.functions {
                assert!(
                    catalog::all().any(|entry| is_listed(&[*pattern], entry.name)),
                    "{pattern}"
                );
            }
        }
    }

    /// The agent has neither the pillar nor the bridge, so it could not evaluate a limit.
    #[test]
    fn no_function_that_runs_inside_the_agent_has_a_limit() {
        for entry in catalog::all().filter(|entry| exist_for(entry.name)) {
            assert!(entry.runner != Runner::Agent && !entry.has(Flag::Pure), "{}", entry.name);
        }
    }
}
