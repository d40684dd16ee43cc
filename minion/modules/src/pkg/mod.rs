//! The `pkg.*` and `pkgrepo.*` functions and states, which manage packages and their repositories.
//!
//! A state or function parses the requested packages, plans the installation, and runs it through
//! the provider for the host's `os_family` grain: apt, dnf, zypper or pacman.
//!
//! The package database is read once, and read again only after a change to the host. The reported
//! changes are the difference between two readings, so they are accurate even if the package
//! manager failed halfway.
//!
//! A state run refreshes the repository indexes once, when it first needs them. The indexes count
//! as a cache, not as part of the host's state. A check that needs the latest version therefore
//! refreshes them, as Salt's `test=True` does.

mod apt;
mod apt_policy;
mod apt_updates;
mod dnf;
mod dnf_output;
mod dnf_updates;
mod downloaded;
mod functions;
mod group;
mod hold;
mod info;
mod install;
mod kernel;
mod limits;
mod pacman;
mod patched;
mod provider;
mod refresh_record;
pub(crate) mod repo;
mod report;
mod requested;
mod rpm;
mod rpm_updates;
mod states;
mod update_provider;
mod version;
mod zypper;
mod zypper_updates;

pub(crate) use functions::FUNCTIONS;
pub(crate) use limits::LIMITS;
pub use report::package_watch_paths;
pub(crate) use states::STATES;

use crate::{Args, FunctionError, Host};
use provider::{AvailableVersions, Inventory, PackageProvider, Versions};
use requested::{RequestedPackage, VersionRequest};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use version::VersionScheme;

/// Whether the current state run has refreshed the repository indexes.
#[derive(Default)]
struct IndexesRefreshed(Cell<bool>);

/// Returns the package manager of the `os_family` grain `family`, or `None` if it is not built in.
fn provider_of(family: &str) -> Option<&'static dyn PackageProvider> {
    match family {
        "Debian" => Some(&apt::Apt),
        "RedHat" => Some(&dnf::Dnf),
        "Suse" => Some(&zypper::Zypper),
        "Arch" => Some(&pacman::Pacman),
        _ => None,
    }
}

/// Returns the package manager for the host's `os_family` grain. Fails if the family is not
/// supported.
fn provider(host: &Host) -> Result<&'static dyn PackageProvider, FunctionError> {
    let family = host.grain("os_family").unwrap_or_default();
    provider_of(family).ok_or_else(|| {
        FunctionError::Failed(format!(
            "cannot manage packages on os_family {family:?}: only Debian, RedHat, Suse and Arch \
             are supported; run the package manager with cmd.run"
        ))
    })
}

/// Returns the content of the package database. It is cached until the host is changed.
fn inventory(host: &Host) -> Result<Rc<Inventory>, FunctionError> {
    host.cached(|| provider(host)?.inventory(host))
}

/// Returns the versions that the repositories have for each of `names`. Unknown packages are left
/// out.
fn available_versions(
    host: &Host,
    names: &[String],
    args: &Args,
) -> Result<BTreeMap<String, AvailableVersions>, FunctionError> {
    if names.is_empty() {
        Ok(BTreeMap::new())
    } else {
        provider(host)?.available_versions(host, names, args)
    }
}

/// Refreshes the repository indexes, and records that the current run has done so.
fn refresh(host: &Host, args: &Args) -> Result<Value, FunctionError> {
    provider(host)?.refresh(host, args).inspect(|_| host.run_data::<IndexesRefreshed>().0.set(true))
}

/// Refreshes the repository indexes if the `refresh` argument is true. `default` applies if the
/// argument is absent.
fn refresh_if(host: &Host, args: &Args, default: bool) -> Result<(), FunctionError> {
    if args.flag("refresh", default)? { refresh(host, args).map(drop) } else { Ok(()) }
}

/// Refreshes the repository indexes unless the current run already has. An explicit `refresh`
/// argument overrides this.
fn refresh_once(host: &Host, args: &Args) -> Result<(), FunctionError> {
    refresh_if(host, args, !host.run_data::<IndexesRefreshed>().0.get())
}

/// Returns whether `version` is newer than each of the comma-separated versions in `installed`.
fn is_newer_than_all(scheme: VersionScheme, version: &str, installed: &str) -> bool {
    installed.split(',').all(|current| scheme.compare(version, current, false).is_gt())
}

/// Returns the names to pass to the package manager in order to remove the packages requested in
/// `args`. Packages that are not installed are left out. If `purge` is set, packages that have only
/// configuration files left are included.
fn packages_to_remove(host: &Host, args: &Args, purge: bool) -> Result<Vec<String>, FunctionError> {
    let requested = RequestedPackage::read_distinct(host, args)?;
    let inventory = inventory(host)?;
    let scheme = provider(host)?.scheme();
    let mut names = Vec::new();
    for RequestedPackage { name, version } in requested {
        let residual = inventory.residual.get(&name).filter(|_| purge);
        let Some(current) =
            inventory.installed.get(&name).or(inventory.unfinished.get(&name)).or(residual)
        else {
            continue;
        };
        let VersionRequest::Within(constraint) = version else {
            names.push(name);
            continue;
        };

        // If several versions are installed, as with kernels, remove only those that match.
        let matching =
            current.split(',').filter(|version| constraint.allows(scheme, version, false));
        names.extend(matching.map(|version| {
            if version == current { name.clone() } else { format!("{name}-{version}") }
        }));
    }

    names.sort();
    Ok(names)
}

/// Runs `work` and compares the package database before and after. Returns the old and new version
/// of each changed package, together with the result of `work`.
///
/// The changes are returned even if `work` failed. The outer error means that the database could
/// not be read.
fn track_changes(
    host: &Host,
    work: impl FnOnce() -> Result<(), FunctionError>,
) -> Result<(Map, Result<(), FunctionError>), FunctionError> {
    let before = inventory(host)?;
    let outcome = work();

    let after = inventory(host)?;
    let mut changes = difference(&before.installed, &after.installed);

    // Also report the packages that were half installed or had only configuration files left, and
    // that are now gone.
    for (old, new) in [(&before.residual, &after.residual), (&before.unfinished, &after.unfinished)]
    {
        for (name, change) in
            difference(old, new).into_iter().filter(|(_, change)| change["new"] == "")
        {
            changes.entry(name).or_insert(change);
        }
    }
    Ok((changes, outcome))
}

/// Returns `{"old": …, "new": …}` for each package whose version differs between `old` and `new`.
fn difference(old: &Versions, new: &Versions) -> Map {
    let changed = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
    changed
        .map(|name| {
            (name.clone(), json!({"old": version_of(old, name), "new": version_of(new, name)}))
        })
        .collect()
}

/// Returns the version of the package `name`, or an empty string if it is absent, as Salt reports
/// it.
fn version_of<'a>(versions: &'a Versions, name: &str) -> &'a str {
    versions.get(name).map_or("", String::as_str)
}

/// Converts the `changes` of a purge to Salt's form. With apt, it separates the packages that were
/// `installed` from those that had been `removed` except for their configuration files. `before` is
/// the package database before the purge.
fn purge_changes(host: &Host, before: &Inventory, changes: Value) -> Result<Value, FunctionError> {
    let Value::Object(changes) = changes else { return Ok(changes) };
    if changes.is_empty() || provider(host)?.scheme() != VersionScheme::Debian {
        return Ok(changes.into());
    }

    let (removed, installed): (Map, Map) =
        changes.into_iter().partition(|(name, _)| before.residual.contains_key(name));
    Ok(json!({"removed": removed, "installed": installed}))
}
