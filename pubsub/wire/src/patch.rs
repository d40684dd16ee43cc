//! Patch runs, which are plans of two built-in states instead of SLS files (ADR 150).
//!
//! `state.plan patch=security` lets each host work out its own transaction, and return it as the
//! changes of `pkg.patched`. To apply the plan, the host gets those changes back from a master. So
//! it installs the versions that the operator has seen, and no other host has a say in them.

use crate::args::{Args, ArgumentError};
use crate::function::Invocation;
use crate::plan::{APPLY_PLAN, PLAN};
use crate::{Map, Value, catalog};
use serde::{Deserialize, Serialize};
use std::str::FromStr;
use std::time::Duration;

/// The keyword argument of a plan that makes it a patch run. Its value is a [`PatchScope`].
pub const PATCH_KEYWORD: &str = "patch";

/// The keyword argument that limits a patch run to some packages: globs, separated by commas.
pub const PACKAGES_KEYWORD: &str = "packages";

/// The keyword argument of a patch run that holds its [`RebootPolicy`].
pub const REBOOT_KEYWORD: &str = "reboot";

/// The state that installs the updates.
pub const PATCHED: &str = "pkg.patched";

/// The state that reboots the host afterwards.
pub const REBOOT: &str = "system.reboot";

/// The default time that a host may take to reboot. A server's firmware alone can need ten minutes.
pub const REBOOT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(1800);

/// The longest time that a host may take to reboot. No other state run starts meanwhile.
pub const REBOOT_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);

/// The key of the timeout, in seconds, in the predicted changes of [`REBOOT`]. It is absent for
/// [`REBOOT_TIMEOUT_DEFAULT`].
pub const REBOOT_TIMEOUT_KEY: &str = "timeout";

/// The ID of both states of a patch run.
pub const STATE_ID: &str = "patch";

/// The `name` of [`PATCHED`] in a patch run.
pub const PATCHED_NAME: &str = "updates";

/// The `name` of [`REBOOT`] in a patch run.
pub const REBOOT_NAME: &str = "after the updates";

/// The tag of the result of [`REBOOT`] in a patch run.
pub const REBOOT_TAG: &str = "system_|-patch_|-after the updates_|-reboot";

/// The tag of the result of [`PATCHED`] in a patch run.
pub const PATCHED_TAG: &str = "pkg_|-patch_|-updates_|-patched";

/// The key in a plan's result of [`PATCHED`] that is `true` if the host also runs a master.
pub const RUNS_MASTER_KEY: &str = "__runs_master__";

/// The arguments of a plan that select states, and so contradict a patch run.
const SELECTING_KEYWORDS: [&str; 5] = ["mods", "exclude", "leftovers", "undo", "at"];

/// The options of a patch run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Patch {
    /// The kind of updates to install.
    pub scope: PatchScope,
    /// The globs of the packages to upgrade. The list is empty for all packages.
    pub packages: Vec<String>,
    /// The condition under which a host reboots.
    pub reboot: RebootPolicy,
}

/// The kind of updates that a patch run installs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchScope {
    /// The updates that are or include a security update.
    Security,
    /// All pending updates.
    All,
}

/// The condition under which a patch run reboots a host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RebootPolicy {
    /// No host reboots.
    #[default]
    Never,
    /// A host reboots if it needs to, also because of an earlier update.
    IfNeeded,
    /// Every host reboots.
    Always,
}

/// A host's part of a patch plan, as a master hands it back.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PlannedPatch {
    /// The changes that the plan has shown for [`PATCHED`].
    pub changes: Map,
    /// Whether the plan has shown that the host may reboot.
    pub may_reboot: bool,
    /// The rollout's maintenance window, if it has one that is closed now.
    pub closed_window: Option<String>,
    /// Whether the host runs a master, and the cluster cannot lose a voter now.
    pub endangers_quorum: bool,
}

impl Patch {
    /// Returns the patch run that `call` plans, or `None` if it is any other call.
    ///
    /// Fails as [`Self::from_args`] does.
    pub fn of(call: &Invocation) -> Result<Option<Self>, ArgumentError> {
        let names = [PATCH_KEYWORD, PACKAGES_KEYWORD, REBOOT_KEYWORD];
        if call.function != PLAN || !names.iter().any(|name| call.keywords.contains_key(*name)) {
            return Ok(None);
        }

        let parameters = catalog::parameters_of(PLAN).unwrap_or_default();
        Self::from_args(&Args::bind(parameters, &call.arguments, &call.keywords)?)
    }

    /// Reads the arguments of `state.plan` or `state.apply_plan`. Returns `None` if they do not ask
    /// for a patch run.
    ///
    /// Fails if an argument is invalid, or if it would have no effect.
    pub fn from_args(args: &Args) -> Result<Option<Self>, ArgumentError> {
        let Some(scope) = args.text(PATCH_KEYWORD)? else {
            let mut options = [PACKAGES_KEYWORD, REBOOT_KEYWORD].into_iter();
            return match options.find(|name| args.get(name).is_some()) {
                Some(name) => Err(ArgumentError(format!(
                    "argument {name} belongs to a patch run; add patch=security or patch=all"
                ))),
                None => Ok(None),
            };
        };
        if let Some(name) = SELECTING_KEYWORDS.iter().find(|name| args.non_empty(name).is_some()) {
            return Err(ArgumentError(format!("a patch run applies no SLS files; remove {name}")));
        }

        // An empty shell variable must not select all packages.
        let mut packages = Vec::new();
        if args.get(PACKAGES_KEYWORD).is_some() {
            let listed = args.texts(PACKAGES_KEYWORD)?.join(",");
            packages.extend(listed.split(',').map(|glob| glob.trim().to_owned()));
        }
        if packages.iter().any(String::is_empty) {
            let message = "the list of packages has an empty name; write it like openssl,linux-*";
            return Err(ArgumentError(message.into()));
        }

        let reboot = args.text(REBOOT_KEYWORD)?.map(|policy| policy.parse()).transpose()?;
        Ok(Some(Self { scope: scope.parse()?, packages, reboot: reboot.unwrap_or_default() }))
    }

    /// Returns the keyword arguments of `state.plan` for this patch run.
    pub fn to_keywords(&self) -> Map {
        let mut keywords = Map::from_iter([(PATCH_KEYWORD.into(), self.scope.as_str().into())]);
        if !self.packages.is_empty() {
            keywords.insert(PACKAGES_KEYWORD.into(), self.packages.join(",").into());
        }
        if self.reboot != RebootPolicy::Never {
            keywords.insert(REBOOT_KEYWORD.into(), self.reboot.as_str().into());
        }
        keywords
    }
}

impl PatchScope {
    /// Returns the value of [`PATCH_KEYWORD`].
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Security => "security",
            Self::All => "all",
        }
    }
}

impl FromStr for PatchScope {
    type Err = ArgumentError;

    fn from_str(text: &str) -> Result<Self, ArgumentError> {
        let scope = [Self::Security, Self::All].into_iter().find(|scope| scope.as_str() == text);
        scope.ok_or_else(|| {
            ArgumentError(format!("unknown kind of updates {text:?}; use security or all"))
        })
    }
}

impl RebootPolicy {
    /// Returns the value of [`REBOOT_KEYWORD`].
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::IfNeeded => "if-needed",
            Self::Always => "always",
        }
    }
}

impl FromStr for RebootPolicy {
    type Err = ArgumentError;

    fn from_str(text: &str) -> Result<Self, ArgumentError> {
        let mut policies = [Self::Never, Self::IfNeeded, Self::Always].into_iter();
        policies.find(|policy| policy.as_str() == text).ok_or_else(|| {
            ArgumentError(format!(
                "unknown value {text:?} for reboot; use never, if-needed or always"
            ))
        })
    }
}

impl PlannedPatch {
    /// Reads a host's `results` for a patch plan. Returns `None` if the plan has failed there.
    pub fn from_results(results: &Value) -> Option<Self> {
        if results.as_object()?.values().any(|entry| entry["result"] == false) {
            return None;
        }

        let changes = results[PATCHED_TAG]["changes"].as_object()?.clone();
        let may_reboot = results.get(REBOOT_TAG).is_some_and(|entry| entry["result"].is_null());
        Some(Self { changes, may_reboot, ..Self::default() })
    }
}

/// Returns whether a call of `function` with `keywords` plans or applies a patch run. This does not
/// read the catalog.
pub fn is_patch(function: &str, keywords: &Map) -> bool {
    matches!(function, PLAN | APPLY_PLAN)
        && keywords.get(PATCH_KEYWORD).is_some_and(|scope| !scope.is_null())
}

/// Returns whether a plan with `keywords` is a patch plan that allows reboots.
pub fn may_reboot(keywords: &Map) -> bool {
    let policy = keywords.get(REBOOT_KEYWORD).filter(|policy| !policy.is_null());
    is_patch(PLAN, keywords) && policy.is_some_and(|policy| policy != RebootPolicy::Never.as_str())
}

/// Returns the states for which a call of `function` with `keywords` needs a permission, because it
/// applies a patch plan. This does not read the catalog.
///
/// The state machine calls this, so a change of its result needs a new feature level.
pub(crate) fn applied_states(function: &str, keywords: &Map) -> Vec<&'static str> {
    if function != APPLY_PLAN || !is_patch(function, keywords) {
        return Vec::new();
    }
    if may_reboot(keywords) { vec![PATCHED, REBOOT] } else { vec![PATCHED] }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn plan(line: &str) -> Invocation {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Invocation::from_words(PLAN, &words).expect("a call")
    }

    #[test]
    fn the_options_survive_the_way_through_keywords() {
        let call = plan("patch=security packages=openssl,linux-* reboot=if-needed");

        let patch = Patch::of(&call).unwrap().expect("a patch run");

        assert_eq!(patch.packages, ["openssl", "linux-*"]);
        assert_eq!(patch.to_keywords(), call.keywords);
    }

    #[test]
    fn an_argument_is_obeyed_or_refused() {
        for (line, expected) in [
            ("patch=some", "use security or all"),
            ("patch=all reboot=maybe", "use never, if-needed or always"),
            ("patch=all packages=", "an empty name"),
            ("nginx patch=all", "remove mods"),
            ("patch=all undo=last", "remove undo"),
            ("reboot=always", "add patch=security"),
        ] {
            let error = Patch::of(&plan(line)).expect_err(line).0;
            assert!(error.contains(expected), "{line}: {error}");
        }
    }

    #[test]
    fn only_applying_a_patch_plan_needs_further_permissions() {
        let needed = |function: &str, line: &str| applied_states(function, &plan(line).keywords);

        assert!(needed(PLAN, "patch=all").is_empty() && needed(APPLY_PLAN, "nginx").is_empty());
        assert_eq!(needed(APPLY_PLAN, "patch=all reboot=never"), [PATCHED]);
        assert_eq!(needed(APPLY_PLAN, "patch=all reboot=if-needed"), [PATCHED, REBOOT]);
    }

    #[test]
    fn a_host_reboots_only_if_its_plan_has_shown_that() {
        let may_reboot = |result: Value| {
            let results = json!({PATCHED_TAG: {"changes": {}}, REBOOT_TAG: {"result": result}});
            PlannedPatch::from_results(&results).map(|planned| planned.may_reboot)
        };

        assert_eq!(may_reboot(Value::Null), Some(true));
        assert_eq!(may_reboot(true.into()), Some(false));
        assert_eq!(may_reboot(false.into()), None);
    }
}
