//! The `pkg.*` states.

use super::install::{Installation, names, refresh_for};
use super::provider::Item;
use super::wanted::{Version, Wanted};
use super::{
    hold_change, inventory, observe, provider, refresh_if, refresh_once, removable, version_of,
};
use crate::{Args, Found, FunctionError, Host, HostMut, Looked, State, StateResult, parameters};
use saltern_wire::catalog::Parameter;
use saltern_wire::{Map, Value};
use serde_json::json;

/// The parameters of `pkg.removed` and `pkg.purged`.
const REMOVAL: &[Parameter] = parameters!(
    "name, version=None, pkgs=None, normalize=True, ignore_epoch=None, lock_timeout=120, **kwargs"
);

pub(crate) const STATES: &[State] = &[
    State {
        name: "pkg.installed",
        doc: "Packages are installed. A version may be exact, `1.2*`, `>=1.2,<2` or `latest`.",
        parameters: parameters!(
            "name, version=None, refresh=None, fromrepo=None, skip_verify=False, \
             skip_suggestions=False, pkgs=None, sources=None, allow_updates=False, \
             pkg_verify=False, normalize=True, ignore_epoch=None, reinstall=False, \
             update_holds=False, hold=None, install_recommends=None, only_upgrade=False, \
             debconf=None, cache_valid_time=0, lock_timeout=120, resolve_capabilities=False, \
             **kwargs"
        ),
        look: installed,
        watch: Some(installed),
    },
    State {
        name: "pkg.latest",
        doc: "Packages are installed in the latest version that the repositories have.",
        parameters: parameters!(
            "name, refresh=None, fromrepo=None, skip_verify=False, pkgs=None, watch_flags=True, \
             install_recommends=None, only_upgrade=False, cache_valid_time=0, lock_timeout=120, \
             **kwargs"
        ),
        look: latest,
        watch: Some(latest),
    },
    State {
        name: "pkg.purged",
        doc: "Packages are not installed, nor are their configuration files.",
        parameters: REMOVAL,
        look: |host, args| removed(host, args, true),
        watch: Some(|host, args| removed(host, args, true)),
    },
    State {
        name: "pkg.removed",
        doc: "Packages are not installed.",
        parameters: REMOVAL,
        look: |host, args| removed(host, args, false),
        watch: Some(|host, args| removed(host, args, false)),
    },
    State {
        name: "pkg.uptodate",
        doc: "No installed package, or none of pkgs, can be upgraded.",
        parameters: parameters!(
            "name, refresh=False, pkgs=None, dist_upgrade=False, lock_timeout=120, **kwargs"
        ),
        look: uptodate,
        watch: Some(uptodate),
    },
];

/// Checks the `pkg.installed` state. The change installs or reinstalls packages, and puts them on
/// hold or releases them if the `hold` argument is given.
fn installed(host: &Host, args: &Args) -> Looked {
    let requested = Wanted::read(host, args)?;
    if requested.is_empty() {
        return Found::as_wanted("No packages to install provided");
    }

    let is_refreshed = refresh_for(host, &requested, args)?;
    let mut plan = Installation::plan(host, &requested, args)?;

    // Find the packages whose hold status must change. Virtual packages cannot be held.
    let inventory = inventory(host)?;
    let hold = args.optional_flag("hold")?;
    let installed_packages = plan
        .present
        .iter()
        .chain(&plan.again)
        .filter(|package| inventory.installed.contains_key(&package.name));
    let hold_changes = names(
        installed_packages
            .chain(&plan.missing)
            .filter(|package| hold == Some(!inventory.held.contains(&package.name))),
    );
    if !plan.is_needed() && hold_changes.is_empty() {
        let is_pinned =
            requested.iter().any(|package| matches!(package.version, Version::Within(_)));
        let versions = if is_pinned { " and are at the desired version" } else { "" };
        return Found::as_wanted(format!("All specified packages are already installed{versions}"));
    }

    // Describe the change, for the dry run and for the real run.
    let held = hold == Some(true);
    let comment = |verb: &str| {
        sentences(&[
            (&format!("{verb} installed/updated"), listed(&plan.missing)),
            (&format!("{verb} reinstalled"), listed(&plan.again)),
            (
                &format!("{verb} {}", if held { "held" } else { "no longer held" }),
                hold_changes.join(", "),
            ),
            ("were already installed", listed(&plan.present)),
        ])
    };

    let mut predicted: Map =
        hold_changes.iter().map(|name| (name.clone(), hold_change(held))).collect();
    predicted.extend(foretell(host, &plan)?);

    let args = args.clone();
    let success_comment = comment("were");
    Found::differs(StateResult::new(comment("would be"), predicted.clone()), move |host| {
        let update_holds_if = |condition: bool| {
            if condition && !hold_changes.is_empty() {
                provider(host)?.hold(host, &hold_changes, held)
            } else {
                Ok(())
            }
        };

        let mut report = transaction(host, success_comment, || {
            if plan.is_needed() && !is_refreshed {
                refresh_once(host, &args)?;
            }

            // Release holds before installing, but set new holds only afterwards.
            update_holds_if(!held)?;
            plan.carry_out(host, &args)?;
            update_holds_if(held)
        })?;

        if let (Some(true), Value::Object(changes)) = (report.result, &mut report.changes) {
            // Holding and reinstalling do not change versions, so the comparison of the package
            // database misses them. Report the predicted changes for those packages.
            for name in names(&plan.again).iter().chain(&hold_changes) {
                changes.entry(name).or_insert_with(|| predicted[name].clone());
            }
        }

        Ok(report)
    })
}

/// Checks the `pkg.latest` state, which refreshes the indexes to find the latest versions.
fn latest(host: &Host, args: &Args) -> Looked {
    args.refuse("sources", "only a repository knows what is latest")?;
    let requested = Wanted::read(host, args)?.into_iter();
    let requested: Vec<Wanted> =
        requested.map(|package| Wanted { version: Version::Latest, ..package }).collect();
    refresh_for(host, &requested, args)?;

    let mut plan = Installation::plan(host, &requested, args)?;
    if plan.missing.is_empty() {
        return Found::as_wanted(match &requested[..] {
            [] => "No packages to install provided".into(),
            [package] => format!("Package {package} is already up-to-date"),
            _ => format!("All packages are up-to-date ({}).", listed(&requested)),
        });
    }

    let [predicted, success_comment] =
        ["would be installed/upgraded", "were successfully installed/upgraded"].map(|verb| {
            sentences(&[
                (verb, listed(&plan.missing)),
                ("were already up-to-date", listed(&plan.present)),
            ])
        });

    let args = args.clone();
    Found::differs(StateResult::new(predicted, foretell(host, &plan)?), move |host| {
        transaction(host, success_comment, || plan.carry_out(host, &args))
    })
}

/// Checks the `pkg.removed` state, or `pkg.purged` if `purge` is set. The predicted changes include
/// dependent packages that would be removed too.
fn removed(host: &Host, args: &Args, purge: bool) -> Looked {
    let names = removable(host, args, purge)?;
    let (verb, absent_comment) = if purge {
        ("purged", "None of the targeted packages are installed or partially installed")
    } else {
        ("removed", "All specified packages are already absent")
    };
    if names.is_empty() {
        return Found::as_wanted(absent_comment);
    }

    let to_remove = provider(host)?.removals(host, &names)?;
    let changes: Map =
        to_remove.iter().map(|name| (name.clone(), json!({"new": verb, "old": ""}))).collect();
    let comment = format!("The following packages will be {verb}: {}.", to_remove.join(", "));
    let args = args.clone();
    Found::differs(StateResult::new(comment, changes), move |host| {
        let success_comment = format!("All targeted packages were {verb}.");
        transaction(host, success_comment, || provider(host)?.remove(host, &names, purge, &args))
    })
}

/// Checks the `pkg.uptodate` state. The change upgrades the whole system, or only `pkgs` if that is
/// given.
fn uptodate(host: &Host, args: &Args) -> Looked {
    refresh_if(host, args, false)?;
    let selected = args.items("pkgs")?;
    let inventory = inventory(host)?;
    let args = args.clone();

    let mut upgrades = provider(host)?.upgrades(host, args.flag("dist_upgrade", false)?, &args)?;
    upgrades.retain(|name, _| selected.is_empty() || selected.contains(name));
    if upgrades.is_empty() {
        return Found::as_wanted("System is already up-to-date");
    }

    let change =
        |name: &str, new: &str| json!({"old": version_of(&inventory.installed, name), "new": new});
    let changes: Map =
        upgrades.iter().map(|(name, new)| (name.clone(), change(name, new))).collect();
    Found::differs(StateResult::new("System update will be performed", changes), move |host| {
        let items: Vec<Item> =
            upgrades.into_iter().map(|(name, version)| Item::Version(name, version)).collect();
        let provider = provider(host)?;
        transaction(host, "Upgrade ran successfully".into(), || {
            if selected.is_empty() {
                provider.upgrade(host, &args)
            } else {
                provider.install(host, &items, false, &args)
            }
        })
    })
}

/// Runs `work` and returns a state result with the packages that changed, even if `work` failed.
/// `success_comment` is the comment if it succeeded. An error in the arguments is returned as an
/// error.
fn transaction(
    host: &HostMut,
    success_comment: String,
    work: impl FnOnce() -> Result<(), FunctionError>,
) -> Result<StateResult, FunctionError> {
    match observe(host, work)? {
        (changes, Ok(())) => Ok(StateResult::new(success_comment, changes)),
        (changes, Err(FunctionError::Failed(reason))) => {
            Ok(StateResult::new(reason, changes).failed())
        }
        (_, Err(failure @ FunctionError::Arguments(_))) => Err(failure),
    }
}

/// Returns the changes that executing `plan` is expected to make, for a dry run.
fn foretell(host: &Host, plan: &Installation) -> Result<Map, FunctionError> {
    let inventory = inventory(host)?;
    let change = |name: &str, new: &str| {
        (name.to_owned(), json!({"old": version_of(&inventory.installed, name), "new": new}))
    };
    let latest = |name: &str| plan.latest.get(name).map_or("installed", |offer| &offer.candidate);
    let missing = plan.missing.iter().map(|package| change(&package.name, latest(&package.name)));
    Ok(missing
        .chain(plan.again.iter().map(|package| change(&package.name, "reinstalled")))
        .collect())
}

/// Returns `packages` as a comma-separated list.
fn listed(packages: &[Wanted]) -> String {
    packages.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Builds a state's comment from pairs of a verb phrase and a package list. Each list that is not
/// empty becomes a line of the form "The following packages …: …".
fn sentences(lists: &[(&str, String)]) -> String {
    let lists = lists.iter().filter(|(_, list)| !list.is_empty());
    lists
        .map(|(phrase, list)| format!("The following packages {phrase}: {list}"))
        .collect::<Vec<_>>()
        .join("\n")
}
