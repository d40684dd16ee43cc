//! The state `pkg.group_installed`, which installs the packages of a group of dnf or pacman.

use super::install::InstallPlan;
use super::requested::RequestedPackage;
use super::states::transaction;
use super::{inventory, provider, refresh_if};
use crate::{Args, ArgumentError, CheckOutcome, CheckResult, Host, StateResult};
use saltern_wire::Value;
use serde_json::json;

/// Checks the `pkg.group_installed` state. The change installs the group's mandatory packages, its
/// default packages except those in `skip`, and the packages in `include`.
pub(super) fn installed(host: &Host, args: &Args) -> CheckResult {
    let name = args.word("name", " .,+-_@^()/&")?;
    let Some(group) = provider(host)?.group(host, &name, args)? else {
        return CheckOutcome::missing_prerequisite(format!("Group '{name}' not found"));
    };

    let skipped = args.texts("skip")?;
    if let Some(package) = group.mandatory.iter().find(|package| skipped.contains(package)) {
        return Err(ArgumentError(format!(
            "package {package} is mandatory in the group {name}; remove it from skip"
        ))
        .into());
    }

    let inventory = inventory(host)?;
    let is_installed = |package: &String| inventory.installed.contains_key(package);
    let is_partial =
        [&group.mandatory, &group.default, &group.optional].into_iter().flatten().any(is_installed);

    let mut missing = [group.mandatory, group.default].concat();
    missing.retain(|package| !skipped.contains(package));
    missing.extend(args.texts("include")?);
    missing.retain(|package| !is_installed(package));
    missing.sort();
    missing.dedup();
    if missing.is_empty() {
        return CheckOutcome::in_sync(format!("Group '{name}' is already installed"));
    }

    let (predicted, applied) = if is_partial {
        ("is partially installed and will be updated", "was updated")
    } else {
        ("will be installed", "was installed")
    };
    let changes: Value =
        missing.iter().map(|package| (package, json!({"old": "", "new": "installed"}))).collect();

    // A group may list a name that another package provides.
    let args = args.clone().with("pkgs", missing).with("resolve_capabilities", true);
    let mut plan = InstallPlan::for_missing(RequestedPackage::read(host, &args)?);
    let predicted = StateResult::new(format!("Group '{name}' {predicted}"), changes);
    CheckOutcome::needs_change(predicted, move |host| {
        refresh_if(host, &args, false)?;
        transaction(host, format!("Group '{name}' {applied}"), || plan.execute(host, &args))
    })
}
