//! Decides which calls go to the bridge, and which calls the minion's configuration forbids.
//!
//! The bridge passes functions that are not built in to stock Salt. In shadow mode, a stock
//! salt-minion manages the host and this minion must not change it. `disable_modules` and
//! `disable_states` forbid whole modules. All rules apply to jobs and to calls from the command
//! line.

use crate::settings::SaltSettings;
use saltern_modules::{Args, Invocation, all_states};
use saltern_wire::authoriser::{self, Excess};
use saltern_wire::catalog::salt_modules::is_bridgeable;
use saltern_wire::catalog::{self, Accepts, Flag};
use saltern_wire::stock::MinionKind;

/// Returns whether a job that calls `function` may go to Python, as a custom function or as one of
/// stock Salt's. The function must not be built in, and must not need Salt's daemons.
pub fn may_need_python(function: &str) -> bool {
    catalog::find(function).is_none() && is_bridgeable(function)
}

/// Returns whether stock Salt may run `call`, which reaches a limit of its built-in function.
///
/// Shadow mode allows a function because its built-in version changes nothing, which says nothing
/// about Salt's version. In the same way, the masters have authorised the call only for the
/// built-in version. The caller is not known here, so the call must pass the further check that a
/// limited caller's job gets on its way to a stock minion.
pub fn may_fall_back_on_salt(settings: &SaltSettings, call: &Invocation) -> bool {
    !settings.shadow
        && is_bridgeable(&call.function)
        && authoriser::check_for_stock(call, false).is_ok()
}

/// Returns the error message if `disable_modules` or shadow mode rejects `call`, or `None` if the
/// call may run.
pub fn refusal(settings: &SaltSettings, call: &Invocation) -> Option<String> {
    disabled_refusal(settings, &call.function).or_else(|| shadow_refusal(settings, call))
}

/// Returns the error message if `disable_modules` forbids the execution function `function`, or
/// `None` if it does not.
pub fn disabled_refusal(settings: &SaltSettings, function: &str) -> Option<String> {
    let (module, _) = function.split_once('.')?;

    // Scripts that were written for Salt look for the first sentence.
    settings.disabled_modules.iter().any(|name| name == module).then(|| {
        format!("'{function}' is not available. The minion's `disable_modules` forbids it.")
    })
}

/// Returns the configuration key that forbids the states of `module`, or `None` if they may run.
///
/// In Salt, a state fails without its execution module. Only the states of `test` need none.
pub(crate) fn key_against_states(settings: &SaltSettings, module: &str) -> Option<&'static str> {
    let is_in = |names: &[String]| names.iter().any(|name| name == module);
    if is_in(&settings.disabled_states) {
        return Some("disable_states");
    }
    (module != "test" && is_in(&settings.disabled_modules)).then_some("disable_modules")
}

/// Returns the names in `disable_modules` and `disable_states` that match no built-in module.
/// Returns an empty list if the bridge is on, because stock Salt may have such modules.
pub fn unknown_disabled_names(settings: &SaltSettings) -> Vec<&str> {
    let is_of = |function: &str, module: &str| function.split('.').next() == Some(module);
    let has_states = |module: &str| all_states().any(|state| is_of(state.name, module));
    let has_functions = |module: &str| catalog::all().any(|entry| is_of(entry.name, module));

    let modules = settings.disabled_modules.iter().filter(|name| !has_functions(name));
    let names = modules.chain(&settings.disabled_states).map(String::as_str);
    names.filter(|name| !settings.bridge && !has_states(name)).collect()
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
        for function in ["lvm.version", "test.opts_pkg", "pillar.ext", "cp.list_minion_files"] {
            assert!(may_need_python(function), "{function}");
        }
        for function in ["test.ping", "publish.publish", "state.pkg", "__filter__.xml"] {
            assert!(!may_need_python(function), "{function}");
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
    fn a_disabled_name_that_forbids_nothing_is_found() {
        let settings = SaltSettings {
            disabled_modules: vec!["cmd".into(), "kmod".into(), "cmd.run".into()],
            disabled_states: vec!["file".into(), "disk".into()],
            ..SaltSettings::default()
        };

        assert_eq!(unknown_disabled_names(&settings), ["cmd.run", "disk"]);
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
