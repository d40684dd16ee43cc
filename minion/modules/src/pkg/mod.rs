//! `pkg.*` and `pkgrepo.*`: packages and their repositories.
//!
//! ```text
//!   states, functions ─▶ wanted ─▶ install ─▶ Provider: apt | dnf | pacman, by the grain os_family
//! ```
//!
//! **Invariants.** The package database is read once, and again only after a change. Changes are
//! the difference of two readings, also where the package manager failed halfway. A run refreshes
//! the indexes once, when it first needs them.
//!
//! **Caveat.** The indexes count as a cache, not as the host's state: a look that needs the latest
//! version refreshes them, as Salt's `test=True` does.

mod apt;
mod dnf;
mod functions;
mod install;
mod pacman;
mod provider;
pub(crate) mod repo;
mod states;
mod version;
mod wanted;

pub(crate) use functions::FUNCTIONS;
pub(crate) use states::STATES;

use crate::{Args, FunctionError, Host};
use provider::{Inventory, Offer, Provider, Versions};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use version::Scheme;
use wanted::{Version, Wanted};

/// Whether this run has refreshed the indexes.
#[derive(Default)]
struct Refreshed(Cell<bool>);

fn provider(host: &Host) -> Result<&'static dyn Provider, FunctionError> {
    match host.grain("os_family").unwrap_or_default() {
        "Debian" => Ok(&apt::Apt),
        "RedHat" => Ok(&dnf::Dnf),
        "Arch" => Ok(&pacman::Pacman),
        other => Err(FunctionError::Failed(format!(
            "There is no package provider for the os_family {other:?}, only for Debian, \
             RedHat and Arch: use cmd.run"
        ))),
    }
}

fn inventory(host: &Host) -> Result<Rc<Inventory>, FunctionError> {
    host.cached(|| provider(host)?.inventory(host))
}

fn offers(
    host: &Host,
    names: &[String],
    args: &Args,
) -> Result<BTreeMap<String, Offer>, FunctionError> {
    if names.is_empty() { Ok(BTreeMap::new()) } else { provider(host)?.offers(host, names, args) }
}

fn refresh(host: &Host, args: &Args) -> Result<Value, FunctionError> {
    provider(host)?.refresh(host, args).inspect(|_| host.kept::<Refreshed>().0.set(true))
}

/// Refreshes as the argument `refresh` says, or else `default`.
fn refresh_if(host: &Host, args: &Args, default: bool) -> Result<(), FunctionError> {
    if args.flag("refresh", default)? { refresh(host, args).map(drop) } else { Ok(()) }
}

fn refresh_once(host: &Host, args: &Args) -> Result<(), FunctionError> {
    refresh_if(host, args, !host.kept::<Refreshed>().0.get())
}

/// Whether `version` is newer than each of the `installed` ones.
fn newer(scheme: Scheme, version: &str, installed: &str) -> bool {
    installed.split(',').all(|have| scheme.compare(version, have, false).is_gt())
}

/// The names in the database that removing the packages of a call concerns.
fn removable(host: &Host, args: &Args, purge: bool) -> Result<Vec<String>, FunctionError> {
    let wanted = Wanted::read(host, args)?;
    let inventory = inventory(host)?;
    let scheme = provider(host)?.scheme();
    let mut found = Vec::new();
    for Wanted { name, version } in wanted {
        let residual = inventory.residual.get(&name).filter(|_| purge);
        let Some(have) =
            inventory.installed.get(&name).or(inventory.unfinished.get(&name)).or(residual)
        else {
            continue;
        };
        let Version::Within(constraint) = version else {
            found.push(name);
            continue;
        };

        // Of several kernels, only those go that were meant.
        let meant = have.split(',').filter(|version| constraint.allows(scheme, version, false));
        found.extend(meant.map(|version| {
            if version == have { name.clone() } else { format!("{name}-{version}") }
        }));
    }

    found.sort();
    Ok(found)
}

/// Does `work`, and returns the packages that changed, with the outcome of the work.
fn observe(
    host: &Host,
    work: impl FnOnce() -> Result<(), FunctionError>,
) -> Result<(Map, Result<(), FunctionError>), FunctionError> {
    let before = inventory(host)?;
    let outcome = work();

    let after = inventory(host)?;
    let mut changes = difference(&before.installed, &after.installed);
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

fn difference(old: &Versions, new: &Versions) -> Map {
    let changed = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
    changed
        .map(|name| {
            (name.clone(), json!({"old": version_of(old, name), "new": version_of(new, name)}))
        })
        .collect()
}

/// Salt's answer for a package that is not there is an empty text.
fn version_of<'a>(versions: &'a Versions, name: &str) -> &'a str {
    versions.get(name).map_or("", String::as_str)
}

fn hold_change(held: bool) -> Value {
    if held {
        json!({"old": "install", "new": "hold"})
    } else {
        json!({"old": "hold", "new": "install"})
    }
}
