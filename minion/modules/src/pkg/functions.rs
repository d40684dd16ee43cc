//! The `pkg.*` execution functions.

use super::downloaded::list_downloaded;
use super::hold::set_held;
use super::install::InstallPlan;
use super::requested::{RequestedPackage, VersionRequest, package_name};
use super::{
    available_versions, inventory, is_newer_than_all, packages_to_remove, provider, purge_changes,
    refresh, refresh_if, refresh_once, report, track_changes, version_of,
};
use crate::{Args, Function, FunctionError, FunctionOutput, FunctionResult, Host, HostMut};
use saltern_wire::target::Glob;
use saltern_wire::{Map, Value};
use serde_json::json;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("pkg.autoremove", autoremove),
    Function::reads("pkg.available_version", latest_version),
    Function::reads("pkg.file_list", file_list),
    Function::writes("pkg.hold", |host, args| set_held(host, args, true)),
    Function::reads("pkg.info_installed", info_installed),
    Function::writes("pkg.install", install),
    Function::reads("pkg.inventory", report::inventory),
    Function::reads("pkg.latest_version", latest_version),
    Function::reads("pkg.list_downloaded", list_downloaded),
    Function::reads("pkg.list_pkgs", list_pkgs),
    Function::reads("pkg.list_repo_pkgs", list_repo_pkgs),
    Function::reads("pkg.list_upgrades", list_upgrades),
    Function::reads("pkg.owner", owner),
    Function::writes("pkg.purge", |host, args| remove(host, args, true)),
    Function::reads("pkg.reboot_reasons", report::reboot_reasons),
    Function::writes("pkg.refresh_db", |host, args| Ok(refresh(host, args)?.into())),
    Function::writes("pkg.remove", |host, args| remove(host, args, false)),
    Function::writes("pkg.unhold", |host, args| set_held(host, args, false)),
    Function::writes("pkg.upgrade", upgrade),
    Function::reads("pkg.upgrade_available", upgrade_available),
    Function::reads("pkg.version", version),
    Function::reads("pkg.version_cmp", version_cmp),
    Function::reads("pkg.which", which),
];

/// Returns the value alone if `results` has exactly one entry, and otherwise the whole map. Salt's
/// `pkg` functions return a plain value for one package name, and a map for several.
fn one_or_all(results: Map) -> FunctionResult {
    if results.len() == 1
        && let Some(only) = results.values().next()
    {
        return Ok(only.clone().into());
    }
    Ok(Value::Object(results).into())
}

/// Returns the positional arguments as validated package names.
fn packages(args: &Args) -> Result<Vec<String>, FunctionError> {
    args.rest_texts()?.iter().map(|name| Ok(package_name(name)?)).collect()
}

/// Runs `work` and returns the packages that it changed.
///
/// If `work` fails after changing something, returns the changes and the error with retcode 1. If
/// it fails without changes, fails with its error.
fn transaction(host: &HostMut, work: impl FnOnce() -> Result<(), FunctionError>) -> FunctionResult {
    match track_changes(host, work)? {
        (changes, Ok(())) => Ok(Value::Object(changes).into()),
        (changes, Err(failure)) if changes.is_empty() => Err(failure),
        (changes, Err(failure)) => Ok(FunctionOutput {
            value: json!({"changes": changes, "errors": [failure.to_string()]}),
            retcode: 1,
        }),
    }
}

/// Implements `pkg.version`, which returns the installed version of each named package. If any name
/// has a `*`, the result is always a map.
fn version(host: &Host, args: &Args) -> FunctionResult {
    let names = args.rest_texts()?;
    let inventory = inventory(host)?;
    let mut results = Map::new();
    for name in &names {
        if name.contains('*') {
            let glob = Glob::new(name);
            let matching = inventory.installed.iter().filter(|(name, _)| glob.matches(name));
            results.extend(matching.map(|(name, version)| (name.clone(), json!(version))));
        } else {
            results.insert(name.clone(), json!(version_of(&inventory.installed, name)));
        }
    }

    if names.concat().contains('*') {
        Ok(Value::Object(results).into())
    } else {
        one_or_all(results)
    }
}

/// Implements `pkg.version_cmp`, which returns -1, 0 or 1.
fn version_cmp(host: &Host, args: &Args) -> FunctionResult {
    let left = args.required_text("pkg1")?;
    let right = args.required_text("pkg2")?;
    Ok(json!(
        provider(host)?.scheme().compare(&left, &right, args.flag("ignore_epoch", false)?) as i8
    )
    .into())
}

/// Implements `pkg.list_pkgs`. With `removed`, lists the packages that have only configuration
/// files left.
fn list_pkgs(host: &Host, args: &Args) -> FunctionResult {
    let inventory = inventory(host)?;
    let as_list = args.flag("versions_as_list", false)?;
    let list =
        if args.flag("removed", false)? { &inventory.residual } else { &inventory.installed };
    let format_versions =
        |versions: &str| if as_list { versions.split(',').collect() } else { json!(versions) };
    Ok(list
        .iter()
        .map(|(name, versions)| (name, format_versions(versions)))
        .collect::<Value>()
        .into())
}

/// Returns, for each of `names`, the version that the repositories would install if it is newer
/// than the installed one. The version is an empty string otherwise.
fn newer_versions(host: &Host, names: &[String], args: &Args) -> Result<Map, FunctionError> {
    refresh_once(host, args)?;
    let offers = available_versions(host, names, args)?;
    let inventory = inventory(host)?;
    let scheme = provider(host)?.scheme();
    let result_for = |name: &String| {
        let is_newer = |offered: &&str| {
            inventory
                .installed
                .get(name)
                .is_none_or(|installed| is_newer_than_all(scheme, offered, installed))
        };
        let offered = offers.get(name).map(|offer| offer.candidate.as_str()).filter(is_newer);
        (name.clone(), json!(offered.unwrap_or_default()))
    };
    Ok(names.iter().map(result_for).collect())
}

fn latest_version(host: &Host, args: &Args) -> FunctionResult {
    one_or_all(newer_versions(host, &packages(args)?, args)?)
}

fn upgrade_available(host: &Host, args: &Args) -> FunctionResult {
    let versions = newer_versions(host, &[package_name(&args.required_text("name")?)?], args)?;
    Ok(json!(versions.values().any(|version| version != "")).into())
}

fn list_repo_pkgs(host: &Host, args: &Args) -> FunctionResult {
    let offers = available_versions(host, &packages(args)?, args)?;
    Ok(offers.into_iter().map(|(name, offer)| (name, offer.versions)).collect::<Value>().into())
}

fn list_upgrades(host: &Host, args: &Args) -> FunctionResult {
    refresh_if(host, args, true)?;
    Ok(json!(provider(host)?.upgrades(host, args.flag("dist_upgrade", true)?, args)?).into())
}

fn owner(host: &Host, args: &Args) -> FunctionResult {
    let owner = |path: String| provider(host)?.owner(host, &path).map(|owner| (path, json!(owner)));
    one_or_all(args.rest_texts()?.into_iter().map(owner).collect::<Result<_, _>>()?)
}

/// Implements `pkg.file_list`, which returns the files of the named packages, and an error message
/// for each package that could not be listed.
fn file_list(host: &Host, args: &Args) -> FunctionResult {
    let mut files = Vec::new();
    let mut errors = Vec::new();
    for name in packages(args)? {
        match provider(host)?.files(host, &name) {
            Ok(paths) => files.extend(paths.lines().map(str::to_owned)),
            Err(failure) => errors.push(failure.to_string()),
        }
    }
    Ok(json!({"errors": errors, "files": files}).into())
}

/// Implements `pkg.install`, and returns the packages that changed.
fn install(host: &HostMut, args: &Args) -> FunctionResult {
    let mut requested = RequestedPackage::read(host, args)?;
    let inventory = inventory(host)?;

    // Unlike the state, this function upgrades a package that is already installed.
    for package in
        requested.iter_mut().filter(|package| inventory.installed.contains_key(&package.name))
    {
        if matches!(package.version, VersionRequest::Any) {
            package.version = VersionRequest::Latest;
        }
    }

    refresh_if(host, args, false)?;

    // As in Salt, the function accepts a virtual package name, and only the state rejects one.
    let args = args.clone().with("resolve_capabilities", true);

    // With pacman, new indexes also mean an upgrade of the system, unless `sysupgrade` is false.
    let is_refreshed = args.flag("refresh", false)?;
    let args = &args.with_default("sysupgrade", is_refreshed);
    transaction(host, || InstallPlan::plan(host, &requested, args)?.execute(host, args))
}

fn remove(host: &HostMut, args: &Args, purge: bool) -> FunctionResult {
    let before = inventory(host)?;
    let mut output = remove_all(host, &packages_to_remove(host, args, purge)?, purge, args)?;
    if purge && output.retcode == 0 {
        output.value = purge_changes(host, &before, output.value)?;
    }
    Ok(output)
}

fn remove_all(host: &HostMut, names: &[String], purge: bool, args: &Args) -> FunctionResult {
    transaction(host, || {
        if names.is_empty() { Ok(()) } else { provider(host)?.remove(host, names, purge, args) }
    })
}

fn autoremove(host: &HostMut, args: &Args) -> FunctionResult {
    let orphans = provider(host)?.orphans(host)?;
    if args.flag("list_only", false)? {
        return Ok(json!(orphans).into());
    }
    remove_all(host, &orphans, args.flag("purge", false)?, args)
}

fn upgrade(host: &HostMut, args: &Args) -> FunctionResult {
    refresh_if(host, args, true)?;
    transaction(host, || provider(host)?.upgrade(host, args))
}

/// Implements `pkg.info_installed`.
fn info_installed(host: &Host, args: &Args) -> FunctionResult {
    Ok(Value::Object(provider(host)?.info(host, &packages(args)?, args)?).into())
}

/// Implements `pkg.which`, which returns the package that owns a file, or `false` unless the path
/// is absolute and exists.
fn which(host: &Host, args: &Args) -> FunctionResult {
    let path = args.required_text("path")?;
    if !path.starts_with('/') || host.file_type(&path)?.is_none() {
        return Ok(json!(false).into());
    }
    Ok(json!(provider(host)?.owner(host, &path)?).into())
}
