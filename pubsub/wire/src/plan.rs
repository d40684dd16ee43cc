//! Plans and deployments. Both are jobs, so they have the rights, the audit log and the failover of
//! jobs.
//!
//! ```text
//!   state.plan ─▶ returns: each state with its hash and its cause ─▶ state.apply_plan: the same call on the same revisions
//!   state.deploy ─▶ stays open for absent minions, until a newer deployment of the same SLS supersedes it
//! ```

use crate::function::Invocation;
use crate::{JobId, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The function that makes a plan.
pub const PLAN: &str = "state.plan";

/// The function that applies one.
pub const APPLY_PLAN: &str = "state.apply_plan";

/// The function that absent minions catch up on.
pub const DEPLOY: &str = "state.deploy";

/// The key of a state's hash in the return of a plan.
pub const HASH_KEY: &str = "__hash__";

/// The key of a state's [`Cause`] there.
pub const CAUSE_KEY: &str = "__cause__";

/// What the comment of a state begins with that its plan does not cover.
pub const REFUSED: &str = "Refused: ";

/// How long a deployment waits for a minion, in milliseconds: 90 days. A minion's journal remembers
/// each one for so long.
pub const DEPLOY_TTL_MS: u64 = 90 * 24 * 3600 * 1000;

/// Names a plan: `JID`, or `JID-MICROSECONDS` for the answers that were there so long after the job
/// was opened. The second form keeps out what a late minion answered after the operator had read
/// the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct PlanId {
    /// The job that made it.
    pub jid: JobId,
    /// Later answers are no part of it.
    pub within: Option<Duration>,
}

/// A text that names no plan.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is no id of a plan: copy it from the last line of `saltern plan`")]
pub struct PlanIdError(String);

/// Why a state would change something.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Tree, pillar or grains ask for something else than when it was last applied, or it never
    /// was.
    Intended,
    /// They ask for the same, and the host has changed.
    Drift,
    /// They ask for something else, and the file was also changed on the host.
    IntendedOverDrift,
    /// Another state sets it off.
    Triggered,
    /// It is a command that runs every time.
    Recurring,
}

/// Salt's `startup_states`: what a minion has applied to itself when it starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Startup {
    /// What the top file gives it.
    Highstate,
    /// These SLS, separated by commas.
    Sls(String),
    /// What this top file gives it.
    Top(String),
}

impl Cause {
    /// Whether the host has changed by itself.
    pub fn is_drift(self) -> bool {
        matches!(self, Self::Drift | Self::IntendedOverDrift)
    }

    /// The words for it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Intended => "intended",
            Self::Drift => "drift",
            Self::IntendedOverDrift => "intended, overwrites drift",
            Self::Triggered => "triggered",
            Self::Recurring => "runs every time",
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
        let wrong = || PlanIdError(text.chars().take(80).collect());
        let (jid, micros) =
            text.split_once('-').map_or((text, None), |(jid, micros)| (jid, Some(micros)));
        let within =
            micros.map(str::parse).transpose().map_err(|_| wrong())?.map(Duration::from_micros);
        Ok(Self { jid: jid.parse().map_err(|_| wrong())?, within })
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

/// The parameters that tell one deployment from another.
pub const DEPLOYMENT_PARAMETERS: [&str; 5] = ["mods", "exclude", "saltenv", "pillarenv", "pillar"];

/// What a deployment is of: its [`DEPLOYMENT_PARAMETERS`]. One supersedes another of the same
/// scope. `None` for other calls.
pub fn deployment_scope(call: &Invocation) -> Option<String> {
    let names = |name: &str, position: usize| -> BTreeSet<String> {
        let given = call.keywords.get(name).or(call.arguments.get(position)).unwrap_or_default();
        let items = given.as_array().map_or(std::slice::from_ref(given), Vec::as_slice);
        let split = |item: &Value| match item.as_str() {
            Some(text) => text.split(',').map(|name| name.trim().to_owned()).collect(),
            None => vec![item.to_string()],
        };
        items.iter().filter(|item| !item.is_null()).flat_map(split).collect()
    };

    let parts =
        DEPLOYMENT_PARAMETERS.into_iter().zip(0..).map(|(name, position)| names(name, position));
    (call.function == DEPLOY).then(|| serde_json::json!(parts.collect::<Vec<_>>()).to_string())
}
