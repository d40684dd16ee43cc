//! Decides which calls go to the bridge, and which calls shadow mode allows.
//!
//! The bridge passes functions that are not built in to stock Salt. In shadow mode, a stock
//! salt-minion manages the host and this minion must not change it. Both rules apply to jobs and to
//! calls from the command line.

use crate::settings::SaltSettings;
use saltern_modules::{Args, Invocation};
use saltern_wire::catalog::{self, Flag};

/// The modules whose functions are never passed to stock Salt. In Salt, these modules have further
/// functions that can run any state or function, or reveal the pillar. A permission such as
/// `state.*` is not meant to allow that.
const NEVER_BRIDGED_MODULES: [&str; 6] = ["state", "pillar", "config", "cp", "test", "__filter__"];

/// Returns whether a call of `function` is passed to stock Salt through the bridge.
///
/// The bridge must be enabled. The function must not be built in, must not need Salt's daemons, and
/// must not belong to a sensitive module such as `state` or `pillar`.
pub fn is_bridged(settings: &SaltSettings, function: &str) -> bool {
    settings.bridge
        && catalog::find(function).is_none()
        && !saltern_bridge::needs_daemons(function)
        && function
            .split_once('.')
            .is_some_and(|(module, _)| !NEVER_BRIDGED_MODULES.contains(&module))
}

/// Returns whether stock Salt may run a call of the built-in `function` that reaches one of its limits.
///
/// Shadow mode allows a function because its built-in version changes nothing, which says nothing about Salt's version.
pub fn may_fall_back_on_salt(settings: &SaltSettings, function: &str) -> bool {
    !settings.shadow
        && !saltern_bridge::needs_daemons(function)
        && function
            .split_once('.')
            .is_some_and(|(module, _)| !NEVER_BRIDGED_MODULES.contains(&module))
}

/// Returns the error message if shadow mode, which forbids changes to the host, rejects `call`.
/// Returns `None` if the call may run.
pub fn shadow_refusal(settings: &SaltSettings, call: &Invocation) -> Option<String> {
    (settings.shadow && !is_allowed_in_shadow(call)).then(|| {
        format!(
            "cannot run {}: it could change the host, and this minion is in read-only shadow \
             mode; run state.shadow instead, or set `shadow: false`",
            call.function
        )
    })
}

/// Returns whether a minion in shadow mode, which must not change its host, may run `call`.
pub(crate) fn is_allowed_in_shadow(call: &Invocation) -> bool {
    let Some(entry) = catalog::find(&call.function) else { return false };

    // Reject a call whose arguments contain another call. That may be any command, and `test=True`
    // does not stop it.
    if !call.nested().is_empty() {
        return false;
    }

    let is_dry_run = || {
        let args = Args::bind(entry.parameters, &call.arguments, &call.keywords);
        args.is_ok_and(|args| args.flag("test", false) == Ok(true))
    };
    entry.has(Flag::AllowedInShadow) || (entry.has(Flag::AllowedInShadowWithTest) && is_dry_run())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_for_the_module_test_reaches_no_other_function_through_the_bridge() {
        let settings = SaltSettings { bridge: true, ..SaltSettings::default() };
        assert!(is_bridged(&settings, "lvm.version"));
        assert!(!is_bridged(&settings, "test.try") && !is_bridged(&settings, "test.opts_pkg"));
    }

    #[test]
    fn shadow_mode_allows_reads_and_dry_runs_of_built_in_functions() {
        for (function, words, expected) in [
            ("file.read", "/etc/hosts", true),
            ("state.test", "web", true),
            ("state.apply", "web test=True", true),
            ("state.apply", "web", false),
            ("state.test", "web pillar={}", false),
            ("git.status", "/srv", false),
            ("pillar.custom", "", false),
            ("saltutil.custom", "", false),
        ] {
            let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
            let call = Invocation::from_words(function, &words).expect("a call");

            assert_eq!(is_allowed_in_shadow(&call), expected, "{function} {words:?}");
        }
    }
}
