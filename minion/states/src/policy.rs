//! Which calls the bridge and shadow mode let a minion take, as a job or from its command line.

use crate::settings::SaltSettings;
use saltern_modules::{self as modules, Body, Invocation};
use saltern_sls::Renderer;

/// Modules whose other functions in Salt run any state or function, or show the pillar, which a grant such as `state.*` is not meant to allow.
const CLOSED_MODULES: [&str; 6] = ["state", "pillar", "config", "cp", "test", "__filter__"];

/// The functions of the engine and the agent that only look, by the beginnings of their names.
const LOOKING: [&str; 9] = [
    "state.test",
    "state.plan",
    "state.shadow",
    "state.show_",
    "state.running",
    "pillar.",
    "config.",
    "cp.list_",
    "saltutil.",
];

/// Modules whose reading functions start no program that their arguments choose, and send those to no other host. Not so `git` (a
/// URL, a repository's own configuration), `pip` (`bin_env`) and `archive`.
const CONTAINED_MODULES: [&str; 15] = [
    "alternatives",
    "cmd",
    "cp",
    "cron",
    "disk",
    "file",
    "group",
    "pkg",
    "ps",
    "service",
    "status",
    "sysctl",
    "system",
    "timezone",
    "user",
];

/// Reading functions that may download the indexes of packages first.
const REFRESHING: [&str; 5] =
    ["pkg.available_version", "pkg.latest_version", "pkg.list_repo_pkgs", "pkg.list_upgrades", "pkg.upgrade_available"];

/// Whether a built-in function only reads this host, whatever its arguments are.
pub fn only_reads(function: &str) -> bool {
    let is_contained = function.split_once('.').is_some_and(|(module, _)| CONTAINED_MODULES.contains(&module))
        && !REFRESHING.contains(&function);
    modules::find(function).is_some_and(|found| found.pure || (is_contained && matches!(found.body, Body::Reads(_))))
}

/// Whether a call of `function` goes to the bridge.
pub fn is_bridged(settings: &SaltSettings, function: &str) -> bool {
    settings.bridge
        && modules::find(function).is_none()
        && !Renderer::has(function)
        && !saltern_bridge::needs_daemons(function)
        && function.split_once('.').is_some_and(|(module, _)| !CLOSED_MODULES.contains(&module))
}

/// Why shadow mode forbids a call.
pub fn shadow_refusal(settings: &SaltSettings, call: &Invocation) -> Option<String> {
    (settings.shadow && !only_looks(call)).then(|| {
        format!(
            "this minion only looks, and {} may change its host: run state.shadow, or set `shadow: false`",
            call.function
        )
    })
}

fn only_looks(call: &Invocation) -> bool {
    let Some(function) = modules::find(&call.function).filter(|_| call.nested().is_empty()) else { return false };
    let is_test = || {
        let args = function.bind(&call.arguments, &call.keywords);
        args.is_ok_and(|args| args.flag("test", false) == Ok(true))
    };
    only_reads(function.name)
        || LOOKING.iter().any(|beginning| call.function.starts_with(beginning))
        || (matches!(function.name, "state.apply" | "state.highstate" | "state.sls" | "state.sls_id" | "state.top")
            && is_test())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_for_the_module_test_reaches_no_other_function_through_the_bridge() {
        let settings = SaltSettings { bridge: true, ..SaltSettings::default() };
        assert!(is_bridged(&settings, "lvm.version"));
        assert!(!is_bridged(&settings, "test.try") && !is_bridged(&settings, "test.get_opts"));
    }
}
