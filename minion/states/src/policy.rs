//! Decides which calls go to the bridge, and which calls shadow mode allows.
//!
//! The bridge passes functions that are not built in to stock Salt. In shadow mode, a stock
//! salt-minion manages the host and this minion must not change it. Both rules apply to jobs and to
//! calls from the command line.

use crate::settings::SaltSettings;
use saltern_modules::{Args, Invocation};
use saltern_wire::authoriser::{self, Excess};
use saltern_wire::catalog::{self, Accepts, Flag};
use saltern_wire::stock::MinionKind;

/// Returns whether a job that calls `function` is passed to stock Salt through the bridge.
///
/// The bridge must be enabled, the function must not be built in, and Salt must be able to run it.
pub fn is_bridged(settings: &SaltSettings, function: &str) -> bool {
    settings.bridge && catalog::find(function).is_none() && can_run_in_salt(function)
}

/// Returns whether stock Salt may run `call`, which reaches a limit of its built-in function.
///
/// Shadow mode allows a function because its built-in version changes nothing, which says nothing
/// about Salt's version. In the same way, the masters have authorised the call only for the
/// built-in version. The caller is not known here, so the call must pass the further check that a
/// limited caller's job gets on its way to a stock minion.
pub fn may_fall_back_on_salt(settings: &SaltSettings, call: &Invocation) -> bool {
    !settings.shadow
        && can_run_in_salt(&call.function)
        && authoriser::check_for_stock(call, false).is_ok()
}

/// Returns whether the bridge can run `function` as a job.
///
/// Salt's `state.*` would run states outside the minion's run lock, beside another run.
/// `__filter__.*` stands for Jinja filters, which are not functions.
fn can_run_in_salt(function: &str) -> bool {
    !saltern_bridge::needs_daemons(function)
        && function
            .split_once('.')
            .is_some_and(|(module, _)| !matches!(module, "state" | "__filter__"))
}

/// Returns the error message if shadow mode, which forbids changes to the host, rejects `call`.
/// Returns `None` if the call may run.
pub fn shadow_refusal(settings: &SaltSettings, call: &Invocation) -> Option<String> {
    (settings.shadow && !is_allowed_in_shadow(call)).then(|| shadow_message(&call.function))
}

/// Returns the message with which shadow mode rejects a call of `function`.
pub(crate) fn shadow_message(function: &str) -> String {
    format!(
        "cannot run {function}: it could change the host, and this minion is in read-only shadow \
         mode; run state.shadow instead, or set `shadow: false`"
    )
}

/// Returns whether a minion in shadow mode, which must not change its host, may run `call`.
pub(crate) fn is_allowed_in_shadow(call: &Invocation) -> bool {
    let Some(entry) = catalog::find(&call.function) else { return false };

    // An undeclared argument may be any command, and `test=True` does not stop it.
    let is_undeclared = |excess: &Excess| match excess {
        Excess::Argument { name, accepts } => {
            *accepts == Accepts::Nothing && !name.starts_with("__")
        }
        Excess::Function | Excess::Custom { .. } => true,
    };
    if authoriser::excesses(&[call], MinionKind::Native).iter().flatten().any(is_undeclared) {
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
    fn a_job_reaches_every_function_of_salt_that_needs_no_daemon_and_runs_no_states() {
        let settings = SaltSettings { bridge: true, ..SaltSettings::default() };
        for function in ["lvm.version", "test.opts_pkg", "pillar.ext", "cp.list_minion_files"] {
            assert!(is_bridged(&settings, function), "{function}");
        }
        for function in ["test.ping", "publish.publish", "state.pkg", "__filter__.xml"] {
            assert!(!is_bridged(&settings, function), "{function}");
        }
    }

    #[test]
    fn a_call_falls_back_on_salt_unless_the_catalog_declares_less_for_stock_minions() {
        let settings = SaltSettings { bridge: true, ..SaltSettings::default() };
        for (function, words, expected) in [
            ("pkg.version", "vim", true),
            ("http.query", "http://a.example backend=requests", true),
            ("git.pull", "/srv/app", true),
            ("git.pull", "/srv/app opts=--upload-pack=id", false),
            ("archive.list", "/srv/a.rar", false),
        ] {
            let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
            let call = Invocation::from_words(function, &words).expect("a call");

            assert_eq!(may_fall_back_on_salt(&settings, &call), expected, "{function} {words:?}");
        }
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
