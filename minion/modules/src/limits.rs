//! Evaluates the [`Limit`]s of the built-in functions. This is the one answer to the question
//! whether a built-in function can do what a call asks for. Jobs, templates, state runs and
//! `saltern migrate assess` all use it.

use crate::limit::{Layer, Lookup, Query, Unsupported};
use crate::{Args, FunctionResult, Host, Invocation, Limit, StateFunction};
use saltern_wire::catalog::{self, Entry, Flag, Parameter, Runner, Support};
use saltern_wire::{Map, Value};

/// The limits of the state functions and the execution functions, by module.
const LIMITS: &[&[Limit]] = &[
    crate::apache::LIMITS,
    crate::archive::LIMITS,
    crate::cmd::LIMITS,
    crate::cron::LIMITS,
    crate::debconf::LIMITS,
    crate::docker::LIMITS,
    crate::environ::LIMITS,
    crate::file::LIMITS,
    crate::git::LIMITS,
    crate::http::LIMITS,
    crate::keyboard::LIMITS,
    crate::lxc::LIMITS,
    crate::module::LIMITS,
    crate::mount::LIMITS,
    crate::mysql::LIMITS,
    crate::nftables::LIMITS,
    crate::pip::LIMITS,
    crate::pkg::LIMITS,
    crate::service::LIMITS,
    crate::slsutil::LIMITS,
    crate::status::LIMITS,
    crate::unknown_arguments::LIMITS,
    crate::virt::LIMITS,
    crate::xml::LIMITS,
];

/// Returns the features that a state with these `arguments` requests, and that `function` lacks.
pub fn of_state(function: &StateFunction, arguments: &Map, lookup: Lookup<'_>) -> Vec<Unsupported> {
    let limits = all().filter(|limit| is_listed(limit.states, function.name));
    let args = bind_leniently(function.parameters, &[], arguments);
    let query = Query {
        function: function.name,
        parameters: function.parameters,
        args: &args,
        positional: 0,
        lookup,
    };
    limits.flat_map(|limit| limit.evaluate(&query)).chain(query.refused_arguments()).collect()
}

/// Returns the features that `call` requests, and that the built-in execution function lacks. The
/// result is empty if the function is not built in.
pub fn of_call(call: &Invocation, lookup: Lookup<'_>) -> Vec<Unsupported> {
    let limits = all().filter(|limit| is_listed(limit.functions, &call.function));
    let entry = exist_for(&call.function).then(|| catalog::find(&call.function));
    let Some(entry) = entry.flatten() else { return Vec::new() };

    let args = bind_leniently(entry.parameters, &call.arguments, &call.keywords);
    let query = Query {
        function: entry.name,
        parameters: entry.parameters,
        args: &args,
        positional: call.arguments.len(),
        lookup,
    };
    limits.flat_map(|limit| limit.evaluate(&query)).chain(query.refused_arguments()).collect()
}

/// Returns whether the execution function `function` has any limit. This is cheaper than
/// [`of_call`], and needs no arguments.
pub fn exist_for(function: &str) -> bool {
    all().any(|limit| is_listed(limit.functions, function))
        || catalog::find(function).is_some_and(has_refused_parameter_as_limit)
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

/// Returns whether `entry` has a refused parameter that counts as a limit. A function that may run
/// inside the agent cannot use the bridge, so only [`Args::bind`] refuses its arguments.
fn has_refused_parameter_as_limit(entry: &Entry) -> bool {
    entry.runner != Runner::Agent
        && !entry.has(Flag::Pure)
        && entry.parameters.iter().any(|parameter| parameter.support == Support::Refused)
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
    use catalog::Accepts;
    use saltern_wire::stock::MinionKind;
    use serde_json::json;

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

    fn refused(parameters: &[Parameter]) -> impl Iterator<Item = &Parameter> {
        parameters.iter().filter(|parameter| parameter.support == Support::Refused)
    }

    fn features(found: Vec<Unsupported>) -> Vec<String> {
        found.into_iter().map(|unsupported| unsupported.feature).collect()
    }

    /// Returns the features that a call with positional `arguments` lacks on the OS `family`.
    fn of_positional(function: &str, arguments: &[Value], family: &str) -> Vec<Unsupported> {
        let call = Invocation {
            function: function.into(),
            arguments: arguments.to_vec(),
            ..Invocation::default()
        };
        of_call(&call, &|_, key| (key == "os_family").then(|| family.into()))
    }

    #[test]
    fn every_refused_parameter_of_a_function_is_refused_by_name() {
        for entry in catalog::all() {
            for parameter in refused(entry.parameters) {
                let keywords = Map::from_iter([(parameter.name.to_owned(), json!("other"))]);
                let error = Args::bind(entry.parameters, &[], &keywords).expect_err(entry.name);
                assert_eq!(error.0, parameter.refusal());

                // With the bridge, the argument reaches stock Salt, so it needs full control.
                for kind in [MinionKind::Native, MinionKind::Stock] {
                    assert_eq!(parameter.accepts(kind), Accepts::Nothing, "{}", entry.name);
                }

                let call =
                    Invocation { function: entry.name.into(), keywords, ..Invocation::default() };
                let feature = format!("the argument '{}' of {}", parameter.name, entry.name);
                let is_named = features(of_call(&call, &|_, _| None)).contains(&feature);
                assert_eq!(is_named, has_refused_parameter_as_limit(entry), "{feature}");
            }
        }
    }

    #[test]
    fn every_refused_parameter_of_a_state_is_a_limit() {
        for state in crate::all_states() {
            for parameter in refused(state.parameters) {
                let arguments = Map::from_iter([(parameter.name.to_owned(), json!("other"))]);
                let feature = format!("the argument '{}' of {}", parameter.name, state.name);
                let found = features(of_state(state, &arguments, &|_, _| None));
                assert!(found.contains(&feature), "{feature}");
            }
        }
    }

    #[test]
    fn a_positional_argument_means_what_it_means_in_salt() {
        let found = of_positional("user.info", &[json!("root"), json!("/mnt")], "Debian");
        assert_eq!(features(found), ["the argument 'root' of user.info"]);
        assert!(of_positional("user.info", &[json!("root"), Value::Null], "Debian").is_empty());

        let arguments = [json!("vim"), json!(false), json!(true)];
        assert_eq!(
            features(of_positional("pkg.install", &arguments, "RedHat")),
            ["positional argument 3 of pkg.install on os_family 'RedHat'"]
        );
        assert!(of_positional("pkg.install", &arguments, "Debian").is_empty());
    }

    #[test]
    fn functions_for_debians_files_have_a_limit_on_suse() {
        let found = of_positional("apache.a2enmod", &[json!("ssl")], "Suse");
        assert_eq!(features(found), ["apache.a2enmod on os_family 'Suse'"]);

        let state = crate::find_state("keyboard.system").expect("a state");
        let found = of_state(state, &Map::new(), &|_, _| Some("Suse".into()));
        assert_eq!(features(found), ["keyboard.system on os_family 'Suse'"]);
    }

    #[test]
    fn file_find_never_deletes() {
        let found = of_positional("file.find", &[json!("/x"), json!("delete")], "Debian");
        assert!(found.iter().all(|unsupported| unsupported.remedy.is_some()));
        assert_eq!(features(found), ["the argument 'delete' of file.find"]);
        assert!(of_positional("file.find", &[json!("/x"), json!("print")], "Debian").is_empty());
    }

    /// The agent has neither the pillar nor the bridge, so it could not evaluate a limit.
    #[test]
    fn no_function_that_runs_inside_the_agent_has_a_limit() {
        for entry in catalog::all().filter(|entry| exist_for(entry.name)) {
            assert!(entry.runner != Runner::Agent && !entry.has(Flag::Pure), "{}", entry.name);
        }
    }
}
