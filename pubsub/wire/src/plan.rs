//! Plans and deployments. Both are jobs, so permissions, the audit log and failover apply to them
//! as to any other job.
//!
//! A plan is a dry run. `state.plan` returns a hash and a [`ChangeCause`] for each state, and
//! `state.apply_plan` later makes the same call on the same revisions of the files.
//!
//! A deployment (`state.deploy`) is a state run that stays open for offline minions, until a newer
//! deployment of the same SLS supersedes it.

use crate::build_table::assert_outside_state_machine;
use crate::function::Invocation;
use crate::health_check::HEALTH_KEYWORD;
use crate::sensitive::Sensitive;
use crate::{JobId, Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The name of the function that creates a plan: a dry run of states that can be applied later.
pub const PLAN: &str = "state.plan";

/// The keyword argument of `state.plan` that selects an earlier revision of the state tree.
pub const AT_KEYWORD: &str = "at";

/// The keyword argument of `state.plan` that selects staged revisions. Its value lists environments
/// as `TREE/NAME` or as [`OWN_ENVIRONMENTS`], separated by commas. The master replaces it with
/// those that have a staged revision, and removes it if none has.
pub const STAGED_KEYWORD: &str = "staged";

/// The word in the value of [`STAGED_KEYWORD`] for the plan's `saltenv` and `pillarenv`, or `base`.
pub const OWN_ENVIRONMENTS: &str = "own";

/// The name of the function that applies a plan created by `state.plan`.
pub const APPLY_PLAN: &str = "state.apply_plan";

/// The reason why a plan no longer applies to one of its minions, with the remedy.
pub const KEY_CHANGED_SINCE_PLAN: &str = "its key was deleted, rejected or accepted again after \
     the plan was made; once it has an accepted key, make a new plan with `saltern plan`";

/// The reason why a plan cannot be applied to a minion that has no part in it, with the remedy.
pub const NOT_IN_PLAN: &str = "the plan has no states for this minion, because the minion was \
     offline or failed during planning, the host has been adopted or given back since, or the plan \
     has expired; make a new plan with `saltern plan`";

/// The name of the function that starts a deployment: a state run that offline minions catch up on
/// when they reconnect.
pub const DEPLOY: &str = "state.deploy";

/// The JSON key that marks the return of `state.apply_plan` from a minion that had already applied
/// the plan. Its value is the id of the job that did so.
pub const APPLIED_BY_KEY: &str = "__applied_by__";

/// The JSON key that holds a Salt state's hash in the return of `state.plan` (a dry run that can be
/// applied later).
pub const HASH_KEY: &str = "__hash__";

/// The key that holds a state's [`ChangeCause`] in the return of `state.plan`.
pub const CAUSE_KEY: &str = "__cause__";

/// The key under which one result of `state.plan` lists the minion's leftovers, if the call asks
/// for them and there are any.
pub const LEFTOVERS_KEY: &str = "__leftovers__";

/// The key under which the first state of a return lists the warnings that a summary shows: those
/// about the whole run, and those of single states with their file and line.
pub const RUN_WARNINGS_KEY: &str = "__run_warnings__";

/// The key that marks a state in the return of `state.plan` that cannot succeed as it is written,
/// for example because its source is missing. Its value is `true`.
pub const FAULTY_KEY: &str = "__faulty__";

/// The key that marks the first state in the return of `state.plan` if the minion is in test mode
/// or shadow mode, and so would refuse to apply the plan. Its value is `true`.
pub const DRY_RUN_ONLY_KEY: &str = "__dry_run_only__";

/// The key that marks a state in the return of `state.apply_plan` that was not applied because the
/// plan does not allow its change. Its value is `true`. Other states do not have the key.
pub const REFUSED_KEY: &str = "__refused__";

/// The time that a deployment (a `state.deploy` job) waits for an offline minion, in milliseconds
/// (90 days). A minion's on-disk record of accepted jobs retains each deployment for the same time.
pub const DEPLOY_TTL_MS: u64 = 90 * 24 * 3600 * 1000;

/// The id of a plan, written as `JID` or `JID-MICROSECONDS`. The second form includes only the
/// returns that arrived within that many microseconds after the job was opened. This excludes
/// changes that a late minion reported after the operator had reviewed the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct PlanId {
    /// The `state.plan` job that created the plan.
    pub jid: JobId,
    /// The cutoff, measured from the opening of the job. Later returns are not part of the plan.
    pub within: Option<Duration>,
}

/// The error for a string that is not a valid [`PlanId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid plan id {0:?}; copy it from the last line of the output of `saltern plan`")]
pub struct PlanIdError(String);

/// The reason why a state would make a change.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ChangeCause {
    /// The state tree, pillar or grains define the state differently than when it was last applied,
    /// or the state has never been applied.
    Intended,
    /// The state's definition is unchanged, but the host has changed.
    Drift,
    /// The state's definition has changed, and the file was also modified on the host.
    IntendedOverDrift,
    /// Another state triggers this state.
    Triggered,
    /// The state is a command that runs every time.
    Recurring,
    /// An earlier run made a change, and this state, which it triggered, failed or never ran.
    Owed,
    /// The state would change a stock minion, which cannot tell an intended change from drift.
    IntendedOrDrift,
}

/// The internal keyword argument that marks the job of a minion's [`StartupStates`].
pub const STARTUP_KEYWORD: &str = "__startup__";

/// The user of the job of a minion's [`StartupStates`].
pub const STARTUP_USER: &str = "startup_states";

/// Salt's `startup_states`: the states that are applied to a minion when it starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartupStates {
    /// The states that the top file assigns to the minion.
    Highstate,
    /// The states in this comma-separated list of SLS names.
    Sls(String),
    /// The states that the named top file assigns to the minion.
    Top(String),
}

impl StartupStates {
    /// Returns the call that applies these states. It waits for another state run to end.
    pub fn into_call(self) -> Invocation {
        let (function, names) = match self {
            Self::Highstate => ("state.highstate", None),
            Self::Sls(names) => ("state.sls", Some(names)),
            Self::Top(file) => ("state.top", Some(file)),
        };
        let keywords = ["queue", STARTUP_KEYWORD].map(|name| (name.to_owned(), Value::Bool(true)));
        Invocation {
            function: function.into(),
            arguments: names.into_iter().map(Value::String).collect(),
            keywords: keywords.into_iter().collect(),
        }
    }
}

impl ChangeCause {
    /// Returns the cause that one `entry` of a state return names. Only a plan's entries name one.
    pub fn of(entry: &Value) -> Option<Self> {
        Self::deserialize(entry.get(CAUSE_KEY)?).ok()
    }

    /// Returns the cause to report if a state of `module` would change a stock minion. Returns
    /// `None` for `cmd` and `module`, whose states may report a change in every run, so that their
    /// host would always count as drifted.
    pub fn on_stock_minion(module: &str) -> Option<Self> {
        (!matches!(module, "cmd" | "module")).then_some(Self::IntendedOrDrift)
    }

    /// Returns whether the host was changed outside of Saltern since the state was last applied, or
    /// still lacks a reaction to what was applied. A change that may be drift counts as drift.
    pub fn is_drift(self) -> bool {
        matches!(self, Self::Drift | Self::IntendedOverDrift | Self::Owed | Self::IntendedOrDrift)
    }

    /// Returns a short description of the cause for operators.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Intended => "intended",
            Self::Drift => "drift",
            Self::IntendedOverDrift => "intended, overwrites drift",
            Self::Triggered => "triggered",
            Self::Recurring => "runs every time",
            Self::Owed => "owed",
            Self::IntendedOrDrift => "intended or drift",
        }
    }
}

impl fmt::Display for PlanId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.jid)?;
        self.within.map_or(Ok(()), |within| write!(out, "-{}", within.as_micros()))
    }
}

impl FromStr for PlanId {
    type Err = PlanIdError;

    fn from_str(text: &str) -> Result<Self, PlanIdError> {
        let invalid = || PlanIdError(text.chars().take(80).collect());
        let (jid, within) = match text.split_once('-') {
            Some((jid, micros)) => {
                let micros = micros.parse().map_err(|_| invalid())?;
                (jid, Some(Duration::from_micros(micros)))
            }
            None => (text, None),
        };
        Ok(Self { jid: jid.parse().map_err(|_| invalid())?, within })
    }
}

impl TryFrom<String> for PlanId {
    type Error = PlanIdError;

    fn try_from(text: String) -> Result<Self, PlanIdError> {
        text.parse()
    }
}

impl From<PlanId> for String {
    fn from(id: PlanId) -> Self {
        id.to_string()
    }
}

/// Returns the result for a plan that the job `by` has already applied on a host.
///
/// The result is a success, so that a plan can be applied to a few hosts first and then to all.
pub fn already_applied(plan: PlanId, by: JobId) -> Value {
    let comment = format!("Job {by} has already applied this plan on this minion");
    let entry = json!({
        "name": plan,
        "changes": {},
        "result": true,
        "comment": comment,
        "__id__": "plan",
        "__run_num__": 0,
        APPLIED_BY_KEY: by,
    });
    json!({ format!("state_|-plan_|-{plan}_|-apply_plan"): entry })
}

/// The parameters of `state.deploy` that determine its scope, in positional order. A deployment
/// supersedes an earlier one that has the same values for them.
pub const DEPLOYMENT_PARAMETERS: [&str; 5] = ["mods", "exclude", "saltenv", "pillarenv", "pillar"];

/// Returns a canonical string of the [`DEPLOYMENT_PARAMETERS`] of a `state.deploy` call, or `None`
/// for any other function. A deployment supersedes an earlier one with the same string.
pub fn deployment_scope(call: &Invocation) -> Option<String> {
    assert_outside_state_machine("the parameters of a deployment");

    let names = |name: &str, position: usize| {
        name_set(call.keywords.get(name).or(call.arguments.get(position)).unwrap_or_default())
    };

    let parts =
        DEPLOYMENT_PARAMETERS.into_iter().zip(0..).map(|(name, position)| names(name, position));
    (call.function == DEPLOY).then(|| json!(parts.collect::<Vec<_>>()).to_string())
}

/// Normalizes an argument to a sorted set, whether it is a list or a comma-separated string.
pub fn name_set(given: &Value) -> BTreeSet<String> {
    if let Some(sealed) = Sensitive::of(given) {
        return BTreeSet::from([sealed.identity().to_owned()]);
    }

    let items = given.as_array().map_or(std::slice::from_ref(given), Vec::as_slice);
    let split = |item: &Value| match item.as_str() {
        Some(text) => text.split(',').map(|name| name.trim().to_owned()).collect(),
        None => vec![item.to_string()],
    };
    items.iter().filter(|item| !item.is_null()).flat_map(split).collect()
}

/// A file, package or service that an earlier run managed, that is still on the host, and that the
/// state tree no longer mentions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Leftover {
    /// The kind of the resource.
    pub kind: ResourceKind,
    /// The path of the file, or the name of the package or service.
    pub name: String,
    /// The SLS that last managed the resource.
    pub sls: String,
}

/// The kind of a resource that states manage.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ResourceKind {
    /// A file, directory or link.
    File,
    /// An installed package.
    Package,
    /// A service that is running or enabled.
    Service,
}

impl ResourceKind {
    /// Returns the word for this kind of resource.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Package => "package",
            Self::Service => "service",
        }
    }
}

/// Returns whether a call of `function` with `keywords` makes a plan, applies one or rolls one
/// back. A stock minion is sent no other state run while it has such a job. Its requests for files
/// do not name their job, so one run could be served the other's revisions (ADR 139).
///
/// The state machine calls this, so a change of its result needs a new feature level.
pub fn needs_exact_revisions(function: &str, keywords: &Map) -> bool {
    matches!(function, PLAN | APPLY_PLAN)
        || (function == "state.apply" && keywords.contains_key(HEALTH_KEYWORD))
}
