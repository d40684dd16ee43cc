//! The `pkg.*` states.

use super::hold::{self, hold_change};
use super::install::{InstallPlan, package_names, refresh_if_latest_requested};
use super::provider::{Holds, InstallItem, Versions};
use super::requested::{RequestedPackage, VersionRequest};
use super::version::VersionScheme;
use super::{
    downloaded, group, inventory, packages_to_remove, patched, provider, purge_changes, refresh_if,
    refresh_once, track_changes, version_of,
};
use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, StateFunction, StateResult,
    parameters,
};
use saltern_wire::catalog::Parameter;
use saltern_wire::{Map, Value};
use serde_json::json;

/// The parameters of `pkg.removed` and `pkg.purged`.
const REMOVAL: &[Parameter] = parameters!(
    "name, version=None, pkgs=None, normalize=True, ignore_epoch=None, lock_timeout=120, **kwargs"
);

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new(
        "pkg.downloaded",
        parameters!("name, version=None, pkgs=None, fromrepo=None, ignore_epoch=None, **kwargs"),
        downloaded::downloaded,
    ),
    StateFunction::new(
        "pkg.group_installed",
        parameters!("name, skip=None, include=None, **kwargs"),
        group::installed,
    ),
    StateFunction::new(
        "pkg.held",
        parameters!("name, version=None, pkgs=None, replace=False, **kwargs"),
        hold::held,
    ),
    StateFunction::new(
        "pkg.unheld",
        parameters!("name, version=None, pkgs=None, all=False, **kwargs"),
        hold::unheld,
    ),
    StateFunction {
        name: "pkg.installed",
        parameters: parameters!(
            "name, version=None, refresh=None, fromrepo=None, skip_verify=False, \
             skip_suggestions=False, pkgs=None, sources=None, allow_updates=False, \
             pkg_verify=False, normalize=True, ignore_epoch=None, reinstall=False, \
             update_holds=False, hold=None, install_recommends=None, only_upgrade=False, \
             debconf=None, cache_valid_time=0, lock_timeout=120, resolve_capabilities=False, \
             **kwargs"
        ),
        check: installed,
        watch: Some(installed),
    },
    StateFunction {
        name: "pkg.latest",
        parameters: parameters!(
            "name, refresh=None, fromrepo=None, skip_verify=False, pkgs=None, watch_flags=True, \
             install_recommends=None, only_upgrade=False, cache_valid_time=0, lock_timeout=120, \
             **kwargs"
        ),
        check: latest,
        watch: Some(latest),
    },
    StateFunction::new(
        "pkg.patched",
        parameters!(
            "name, security=False, only=None, planned=None, refresh=None, lock_timeout=120"
        ),
        patched::patched,
    ),
    StateFunction {
        name: "pkg.purged",
        parameters: REMOVAL,
        check: |host, args| removed(host, args, true),
        watch: Some(|host, args| removed(host, args, true)),
    },
    StateFunction {
        name: "pkg.removed",
        parameters: REMOVAL,
        check: |host, args| removed(host, args, false),
        watch: Some(|host, args| removed(host, args, false)),
    },
    StateFunction {
        name: "pkg.uptodate",
        parameters: parameters!(
            "name, refresh=False, pkgs=None, dist_upgrade=False, lock_timeout=120, **kwargs"
        ),
        check: uptodate,
        watch: Some(uptodate),
    },
];

/// Checks the `pkg.installed` state. The change installs or reinstalls packages, and puts them on
/// hold or releases them if the `hold` argument is given.
fn installed(host: &Host, args: &Args) -> CheckResult {
    let requested = RequestedPackage::read_distinct(host, args)?;
    if requested.is_empty() {
        return CheckOutcome::in_sync("No packages to install provided");
    }

    let is_refreshed = refresh_if_latest_requested(host, &requested, args)?;
    let mut plan = InstallPlan::plan(host, &requested, args)?;

    // Find the packages whose hold status must change, because `hold` asks for the opposite of
    // their current status. Virtual packages cannot be held.
    let inventory = inventory(host)?;
    let hold = args.optional_flag("hold")?;
    let holds = match hold {
        Some(true) => provider(host)?.holds(host)?,
        // dnf cannot list holds without its plugin `versionlock`, and then it has none.
        Some(false) => provider(host)?.holds(host).unwrap_or_default(),
        None => Holds::new(),
    };
    let installed_packages = plan
        .present
        .iter()
        .chain(&plan.to_reinstall)
        .filter(|package| inventory.installed.contains_key(&package.name));
    let hold_changes = package_names(
        installed_packages
            .chain(&plan.missing)
            .filter(|package| hold == Some(!holds.contains_key(&package.name))),
    );
    if !plan.is_needed() && hold_changes.is_empty() {
        let is_pinned =
            requested.iter().any(|package| matches!(package.version, VersionRequest::Within(_)));
        let versions = if is_pinned { " and are at the desired version" } else { "" };
        return CheckOutcome::in_sync(format!(
            "All specified packages are already installed{versions}"
        ));
    }

    // Describe the change, for the dry run and for the real run.
    let should_hold = hold == Some(true);
    let comment = |verb: &str| {
        summarize_lists(&[
            (&format!("{verb} installed/updated"), join_packages(&plan.missing)),
            (&format!("{verb} reinstalled"), join_packages(&plan.to_reinstall)),
            (
                &format!("{verb} {}", if should_hold { "held" } else { "no longer held" }),
                hold_changes.join(", "),
            ),
            ("were already installed", join_packages(&plan.present)),
        ])
    };

    let change = hold_change(host, should_hold)?;
    let mut predicted: Map =
        hold_changes.iter().map(|name| (name.clone(), change.clone())).collect();
    predicted.extend(predict_changes(host, &plan)?);

    let args = args.clone();
    let success_comment = comment("were");
    CheckOutcome::needs_change(
        StateResult::new(comment("would be"), predicted.clone()),
        move |host| {
            let update_holds_if = |condition: bool| {
                if condition && !hold_changes.is_empty() {
                    provider(host)?.hold(host, &hold_changes, should_hold)
                } else {
                    Ok(())
                }
            };

            let mut report = transaction(host, success_comment, || {
                if plan.is_needed() && !is_refreshed {
                    refresh_once(host, &args)?;
                }

                // Release holds before installing, but set new holds only afterwards.
                update_holds_if(!should_hold)?;
                plan.execute(host, &args)?;
                update_holds_if(should_hold)
            })?;

            if let (Some(true), Value::Object(changes)) = (report.result, &mut report.changes) {
                // Holding and reinstalling do not change versions, so the comparison of the package
                // database misses them. Report the predicted changes for those packages.
                for name in package_names(&plan.to_reinstall).iter().chain(&hold_changes) {
                    changes.entry(name).or_insert_with(|| predicted[name].clone());
                }
            }

            Ok(report)
        },
    )
}

/// Checks the `pkg.latest` state, which refreshes the indexes to find the latest versions.
fn latest(host: &Host, args: &Args) -> CheckResult {
    args.reject_keyword("sources", "use pkg.installed to install package files")?;
    let requested = RequestedPackage::read_distinct(host, args)?.into_iter();
    let requested: Vec<RequestedPackage> = requested
        .map(|package| RequestedPackage { version: VersionRequest::Latest, ..package })
        .collect();
    refresh_if_latest_requested(host, &requested, args)?;

    // In the plan, `missing` holds the packages that are absent or outdated.
    let mut plan = InstallPlan::plan(host, &requested, args)?;
    if plan.missing.is_empty() {
        return CheckOutcome::in_sync(match &requested[..] {
            [] => "No packages to install provided".into(),
            [package] => format!("Package {package} is already up-to-date"),
            _ => format!("All packages are up-to-date ({}).", join_packages(&requested)),
        });
    }

    let [predicted, success_comment] =
        ["would be installed/upgraded", "were successfully installed/upgraded"].map(|verb| {
            summarize_lists(&[
                (verb, join_packages(&plan.missing)),
                ("were already up-to-date", join_packages(&plan.present)),
            ])
        });

    let args = args.clone();
    CheckOutcome::needs_change(
        StateResult::new(predicted, predict_changes(host, &plan)?),
        move |host| transaction(host, success_comment, || plan.execute(host, &args)),
    )
}

/// Checks the `pkg.removed` state, or `pkg.purged` if `purge` is set. The predicted changes include
/// dependent packages that would be removed too.
fn removed(host: &Host, args: &Args, purge: bool) -> CheckResult {
    let names = packages_to_remove(host, args, purge)?;
    let (verb, absent_comment) = if purge {
        ("purged", "None of the targeted packages are installed or partially installed")
    } else {
        ("removed", "All specified packages are already absent")
    };
    if names.is_empty() {
        return CheckOutcome::in_sync(absent_comment);
    }

    let to_remove = provider(host)?.removals(host, &names)?;
    let changes: Map =
        to_remove.iter().map(|name| (name.clone(), json!({"new": verb, "old": ""}))).collect();
    let comment = format!("The following packages will be {verb}: {}.", to_remove.join(", "));
    let args = args.clone();
    CheckOutcome::needs_change(StateResult::new(comment, changes), move |host| {
        let success_comment = format!("All targeted packages were {verb}.");
        let before = inventory(host)?;
        let mut report = transaction(host, success_comment, || {
            provider(host)?.remove(host, &names, purge, &args)
        })?;
        if purge {
            report.changes = purge_changes(host, &before, report.changes)?;
        }
        Ok(report)
    })
}

/// Checks the `pkg.uptodate` state. With `pkgs`, it upgrades only if one of those packages is
/// outdated. As in Salt, the change then still upgrades the whole system, except with `dnf upgrade`
/// and `zypper update`.
fn uptodate(host: &Host, args: &Args) -> CheckResult {
    let refresh_by_default = false;
    refresh_if(host, args, refresh_by_default)?;
    let inventory = inventory(host)?;
    let is_dist_upgrade = args.flag("dist_upgrade", false)?;
    let mut upgrades = provider(host)?.upgrades(host, is_dist_upgrade, args)?;

    // An empty list selects no package. A selected package is outdated even if apt keeps it back.
    let selected = args.items("pkgs")?;
    let has_selection = !selected.is_empty() || args.get("pkgs").is_some_and(Value::is_array);
    let mut required = Versions::new();
    if has_selection {
        required = provider(host)?.upgrades(host, args.flag("dist_upgrade", true)?, args)?;
        required.retain(|name, _| selected.contains(name));
    }

    let is_limited =
        has_selection && provider(host)?.scheme() == VersionScheme::Rpm && !is_dist_upgrade;
    if is_limited || (has_selection && required.is_empty()) {
        upgrades.clear();
    }
    upgrades.extend(required.clone());
    if upgrades.is_empty() {
        return CheckOutcome::in_sync("System is already up-to-date");
    }

    let change =
        |name: &str, new: &str| json!({"old": version_of(&inventory.installed, name), "new": new});
    let changes: Map =
        upgrades.iter().map(|(name, new)| (name.clone(), change(name, new))).collect();
    let args = args.clone();
    CheckOutcome::needs_change(
        StateResult::new("System update will be performed", changes),
        move |host| {
            let items: Vec<InstallItem> = upgrades
                .into_iter()
                .map(|(name, version)| InstallItem::Version(name, version))
                .collect();
            let provider = provider(host)?;
            let report = transaction(host, "Upgrade ran successfully".into(), || {
                if is_limited {
                    let reinstall = false;
                    provider.install(host, &items, reinstall, &args)
                } else {
                    provider.upgrade(host, &args)
                }
            })?;

            required.retain(|name, _| report.changes.get(name.as_str()).is_none());
            if required.is_empty() || report.result != Some(true) {
                return Ok(report);
            }
            let names = Vec::from_iter(required.into_keys()).join(", ");
            let comment = format!("The following package(s) failed to update: {names}");
            Ok(StateResult::new(comment, report.changes).failed())
        },
    )
}

/// Runs `work`, which calls the package manager, and returns a state result that lists the packages
/// that changed. If `work` succeeds, the result's comment is `success_comment`. If it fails, the
/// result is marked as failed and has the reason as its comment.
///
/// Returns `Err` only if an argument is invalid or the package database cannot be read.
pub(super) fn transaction(
    host: &HostMut,
    success_comment: String,
    work: impl FnOnce() -> Result<(), FunctionError>,
) -> Result<StateResult, FunctionError> {
    match track_changes(host, work)? {
        (changes, Ok(())) => Ok(StateResult::new(success_comment, changes)),
        (changes, Err(FunctionError::Failed(reason))) => {
            Ok(StateResult::new(reason, changes).failed())
        }
        (_, Err(failure @ FunctionError::Arguments(_))) => Err(failure),
    }
}

/// Returns the changes that executing `plan` is expected to make, for a dry run.
fn predict_changes(host: &Host, plan: &InstallPlan) -> Result<Map, FunctionError> {
    let inventory = inventory(host)?;
    let change = |name: &str, new: &str| {
        (name.to_owned(), json!({"old": version_of(&inventory.installed, name), "new": new}))
    };
    let latest = |name: &str| plan.latest.get(name).map_or("installed", |offer| &offer.candidate);
    let missing = plan.missing.iter().map(|package| change(&package.name, latest(&package.name)));
    Ok(missing
        .chain(plan.to_reinstall.iter().map(|package| change(&package.name, "reinstalled")))
        .collect())
}

/// Returns `packages` as a comma-separated list.
fn join_packages(packages: &[RequestedPackage]) -> String {
    packages.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Builds a state's comment from pairs of a verb phrase and a package list. Each list that is not
/// empty becomes a line of the form "The following packages …: …".
fn summarize_lists(lists: &[(&str, String)]) -> String {
    let lists = lists.iter().filter(|(_, list)| !list.is_empty());
    lists
        .map(|(phrase, list)| format!("The following packages {phrase}: {list}"))
        .collect::<Vec<_>>()
        .join("\n")
}
