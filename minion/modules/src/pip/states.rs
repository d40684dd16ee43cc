//! The `pip.*` states.

use super::functions::uninstall;
use super::requirements::{InstallRequest, specifiers};
use super::{Pip, packages_from_json, parse, version_of};
use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, StateFunction, StateResult,
    parameters,
};
use saltern_wire::{Map, Value};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction {
        name: "pip.installed",
        parameters: parameters!(
            "name, pkgs=None, pip_bin=None, requirements=None, bin_env=None, use_wheel=False, \
             no_use_wheel=False, log=None, proxy=None, timeout=None, ~repo=None, editable=None, \
             find_links=None, index_url=None, extra_index_url=None, no_index=False, mirrors=None, \
             build=None, target=None, download=None, download_cache=None, source=None, \
             upgrade=False, force_reinstall=False, ignore_installed=False, exists_action=None, \
             no_deps=False, no_install=False, no_download=False, install_options=None, \
             global_options=None, user=None, cwd=None, pre_releases=False, cert=None, \
             allow_all_external=False, allow_external=None, allow_unverified=None, \
             process_dependency_links=False, env_vars=None, use_vt=False, trusted_host=None, \
             no_cache_dir=False, cache_dir=None, no_binary=None, extra_args=None, **kwargs"
        ),
        check: installed,
        watch: None,
    },
    StateFunction {
        name: "pip.removed",
        parameters: parameters!(
            "name, requirements=None, bin_env=None, log=None, proxy=None, timeout=None, user=None, \
             cwd=None, use_vt=False"
        ),
        check: removed,
        watch: None,
    },
    StateFunction::new(
        "pip.uptodate",
        parameters!("name, bin_env=None, user=None, cwd=None, use_vt=False"),
        |host, args| CheckOutcome::or_missing_prerequisite(uptodate(host, args)),
    ),
];

const UNCHANGED: &str = "All specified packages are already installed";

/// Checks the `pip.installed` state. `name` is the package only if none of `pkgs`, `requirements`
/// and `editable` is given.
fn installed(host: &Host, args: &Args) -> CheckResult {
    let uses_name =
        ["pkgs", "requirements", "editable"].iter().all(|other| args.get(other).is_none());
    let request = InstallRequest::new(
        Pip::from_args(host, args)?,
        specifiers(args, if uses_name { "name" } else { "pkgs" })?,
        args,
    )?;

    // The packages that pip would install, or `None` if only installing can tell.
    let predicted = request.predict(host)?;
    let names = request.names()?;

    // A forced reinstall does not change any version, so report the requested packages instead.
    let reinstalled = if args.flag("force_reinstall", false)? {
        predicted.clone().unwrap_or(names.clone())
    } else {
        Vec::new()
    };

    let apply = move |host: &HostMut| {
        let [added, _removed] = request.install(host)?;
        let added = if added.is_empty() { reinstalled } else { added };
        Ok(StateResult::new(
            if added.is_empty() { UNCHANGED } else { "All packages were successfully installed" },
            changes(&added),
        ))
    };

    match predicted {
        Some(to_install) if to_install.is_empty() => CheckOutcome::in_sync(UNCHANGED),
        Some(to_install) => {
            let comment =
                format!("Python package(s) set to be installed: {}", to_install.join(", "));
            CheckOutcome::needs_change(StateResult::new(comment, changes(&to_install)), apply)
        }
        None => CheckOutcome::may_change(
            StateResult::new(format!("pip will process {}", names.join(", ")), changes(&names)),
            apply,
        ),
    }
}

/// Returns the state's changes for newly installed `packages`.
fn changes(packages: &[String]) -> Value {
    packages.iter().map(|package| (package, "Installed")).collect()
}

/// Checks the `pip.removed` state.
fn removed(host: &Host, args: &Args) -> CheckResult {
    let name = args.word("name", "._-")?;
    let args = args.clone();
    if version_of(&Pip::from_args(host, &args)?.installed(host)?, &name).is_none() {
        return CheckOutcome::in_sync("Package is not installed.");
    }

    let changes = json!({&name: "Removed"});
    CheckOutcome::needs_change(
        StateResult::new(format!("Package {name} is set to be removed"), changes.clone()),
        move |host| {
            let output = uninstall(host, std::slice::from_ref(&name), &args)?.checked()?;
            // pip does not remove a package that is outside its environment, but still exits with
            // 0.
            if version_of(&Pip::from_args(host, &args)?.installed(host)?, &name).is_some() {
                return Ok(StateResult::unchanged(output).failed());
            }
            Ok(StateResult::new("Package was successfully removed.", changes))
        },
    )
}

/// Checks the `pip.uptodate` state. The change upgrades each outdated package separately, so that
/// one failure does not hold back the others.
fn uptodate(host: &Host, args: &Args) -> CheckResult {
    let pip = Pip::from_args(host, args)?;
    let listed = parse(&host.output(&pip.command("list --outdated --format=json"))?)?;
    let outdated = packages_from_json(&listed, "/name", "/latest_version");
    if outdated.is_empty() {
        return CheckOutcome::in_sync("System is already up-to-date.");
    }

    let before = pip.installed(host)?;
    let change = move |name: &str, new: &str| {
        let old = before.get(name).map_or("", String::as_str);
        (old != new).then(|| (name.to_owned(), json!({"old": old, "new": new})))
    };
    let predicted: Map = outdated.iter().filter_map(|(name, new)| change(name, new)).collect();

    let predicted = StateResult::new("System update will be performed", predicted);
    CheckOutcome::needs_change(predicted, move |host| {
        let mut errors = Vec::new();
        for name in outdated.keys() {
            let upgrade = pip.command("install --upgrade --").arg(name);
            errors.extend(host.execute(&upgrade).err().as_ref().map(FunctionError::to_string));
        }

        let after = pip.installed(host)?;
        let changes: Map = after.iter().filter_map(|(name, new)| change(name, new)).collect();
        Ok(if errors.is_empty() {
            // Salt nests the whole result of its function `pip.upgrade` here.
            let changes = json!({"changes": changes, "result": true, "comment": ""});
            StateResult::new("Upgrade successful.", changes)
        } else {
            StateResult::new(errors.join("\n"), changes).failed()
        })
    })
}
