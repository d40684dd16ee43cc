//! Holds, which keep the package manager from changing a package: the states `pkg.held` and
//! `pkg.unheld`, and the functions `pkg.hold` and `pkg.unhold`.
//!
//! Only zypper can limit a hold to some versions. The other package managers hold the installed
//! version, and as in Salt, a requested version makes no difference to them.

use super::install::package_names;
use super::provider;
use super::requested::{RequestedPackage, VersionRequest};
use super::version::VersionScheme;
use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, FunctionResult, Host, HostMut, StateResult,
};
use saltern_wire::{Map, Value};
use serde_json::json;

/// The holds that a state or function has to change.
#[derive(Default)]
struct HoldPlan {
    /// The names of the packages to release.
    to_release: Vec<String>,
    /// The packages to hold afterwards, each with its version or an empty string.
    to_hold: Vec<(String, String)>,
}

impl HoldPlan {
    /// Plans to hold the packages in `args`. A hold for other versions is replaced.
    fn for_holding(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let holds = provider(host)?.holds(host)?;
        let requested = requested_holds(host, args)?;

        let mut plan = Self::default();
        for (name, version) in &requested {
            match holds.get(name) {
                Some(current) if current == version => continue,
                Some(_) => plan.to_release.push(name.clone()),
                None => {}
            }
            plan.to_hold.push((name.clone(), version.clone()));
        }

        if args.flag("replace", false)? {
            let is_other = |held: &String| requested.iter().all(|(name, _)| name != held);
            plan.to_release.extend(holds.into_keys().filter(is_other));
        }
        Ok(plan)
    }

    /// Plans to release the packages in `args`. A hold for some versions is released only if the
    /// same versions are requested, or if none are and `any_version` is set.
    fn for_releasing(host: &Host, args: &Args, any_version: bool) -> Result<Self, FunctionError> {
        let mut holds = provider(host)?.holds(host)?;
        if !args.flag("all", false)? {
            let requested = requested_holds(host, args)?;
            holds.retain(|held, current| {
                requested.iter().any(|(name, version)| {
                    name == held
                        && (current.is_empty()
                            || version == &*current
                            || (any_version && version.is_empty()))
                })
            });
        }
        Ok(Self { to_release: holds.into_keys().collect(), to_hold: Vec::new() })
    }

    /// Returns the result for each package that this plan changes, in the form of `pkg.hold`.
    fn results(&self, host: &Host) -> Result<Map, FunctionError> {
        let released = self.to_release.iter().map(|name| (name, false));
        let held = self.to_hold.iter().map(|(name, _)| (name, true));

        let mut results = Map::new();
        for (name, held) in released.chain(held) {
            let description = if held { "now being held" } else { "no longer being held" };
            results.insert(name.clone(), result(name, &hold_change(host, held)?, description));
        }
        Ok(results)
    }

    fn execute(&self, host: &HostMut) -> Result<(), FunctionError> {
        let provider = provider(host)?;
        if !self.to_release.is_empty() {
            provider.hold(host, &self.to_release, false)?;
        }

        let locks: Vec<String> =
            self.to_hold.iter().map(|(name, version)| lock_argument(name, version)).collect();
        if locks.is_empty() { Ok(()) } else { provider.hold(host, &locks, true) }
    }

    /// Returns the check result of a state that executes this plan.
    fn into_outcome(self, host: &Host) -> CheckResult {
        let changes = self.results(host)?;
        if changes.is_empty() {
            return CheckOutcome::in_sync("No changes made");
        }

        let mut predicted = Vec::new();
        let mut applied = Vec::new();
        for name in changes.keys() {
            if self.to_hold.iter().any(|(held, _)| held == name) {
                predicted.push(format!("The following package would be held: {name}"));
                applied.push(format!("Package {name} is now being held"));
            } else {
                predicted.push(format!("The following package would be unheld: {name}"));
                applied.push(format!("Package {name} is no longer being held."));
            }
        }

        let predicted = StateResult::new(predicted.join("\n"), changes.clone());
        CheckOutcome::needs_change(predicted, move |host| {
            self.execute(host)?;
            Ok(StateResult::new(applied.join("\n"), changes))
        })
    }
}

/// Checks the `pkg.held` state.
pub(super) fn held(host: &Host, args: &Args) -> CheckResult {
    HoldPlan::for_holding(host, args)?.into_outcome(host)
}

/// Checks the `pkg.unheld` state.
pub(super) fn unheld(host: &Host, args: &Args) -> CheckResult {
    let any_version = false;
    HoldPlan::for_releasing(host, args, any_version)?.into_outcome(host)
}

/// Implements `pkg.hold`, or `pkg.unhold` if `held` is false. Returns a result like that of a state
/// for each package.
pub(super) fn set_held(host: &HostMut, args: &Args, held: bool) -> FunctionResult {
    let (plan, unchanged) = if held {
        (HoldPlan::for_holding(host, args)?, "already set to be held")
    } else {
        let any_version = true;
        (HoldPlan::for_releasing(host, args, any_version)?, "already set not to be held")
    };
    plan.execute(host)?;

    let mut results = plan.results(host)?;
    for name in package_names(&RequestedPackage::read(host, args)?) {
        let unchanged = result(&name, &json!({}), unchanged);
        results.entry(name).or_insert(unchanged);
    }
    Ok(Value::Object(results).into())
}

/// Returns the change that Salt reports when a package is put on hold, or released if `held` is
/// false.
pub(super) fn hold_change(host: &Host, held: bool) -> Result<Value, FunctionError> {
    let released = if provider(host)?.scheme() == VersionScheme::Debian { "install" } else { "" };
    let [old, new] = if held { [released, "hold"] } else { ["hold", released] };
    Ok(json!({"old": old, "new": new}))
}

/// Returns the argument that names a hold to the package manager, such as `curl` or `curl>=8`.
pub(super) fn lock_argument(name: &str, version: &str) -> String {
    let has_operator = version.is_empty() || version.starts_with(['<', '>', '!']);
    format!("{name}{}{version}", if has_operator { "" } else { "=" })
}

/// Returns the packages in `args`, each with the version to which its hold is limited, or with an
/// empty string.
fn requested_holds(host: &Host, args: &Args) -> Result<Vec<(String, String)>, FunctionError> {
    let has_versions = provider(host)?.has_versioned_holds();
    let mut holds = Vec::new();
    for RequestedPackage { name, version } in RequestedPackage::read(host, args)? {
        let version = match version {
            VersionRequest::Within(constraint) if has_versions => {
                constraint.written.replace(' ', "").trim_start_matches('=').to_owned()
            }
            VersionRequest::Within(_)
            | VersionRequest::Any
            | VersionRequest::Latest
            | VersionRequest::File(_) => String::new(),
        };
        holds.push((name, version));
    }
    Ok(holds)
}

/// Returns the result for one package, whose comment is "Package NAME is DESCRIPTION."
fn result(name: &str, changes: &Value, description: &str) -> Value {
    json!({
        "name": name,
        "changes": changes,
        "result": true,
        "comment": format!("Package {name} is {description}."),
    })
}
