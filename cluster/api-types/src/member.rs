//! The API types for changing the cluster's membership, transferring leadership and rotating
//! secrets.
//!
//! ```text
//!   POST /v1/cluster/members           MemberRequest     → Answer<MemberAnswer>
//!   POST /v1/cluster/transfer-leader   TransferRequest   → Answer<TransferAnswer>
//!   POST /v1/cluster/discard-row       DiscardRow        → Answer<DiscardRow>
//!   POST /v1/cluster/activate-level    LevelRequest      → Answer<LevelChange>
//!   POST /v1/cluster/rotate-secrets    {}                → Answer<SecretsView>
//!   GET  /v1/cluster/secrets                             → Answer<SecretsView>
//! ```
//!
//! A request with `dry_run` changes nothing and returns a plan. The real request then includes the
//! version of the master list that the plan was based on. If the masters have changed in the
//! meantime, the request is rejected, and the operator must review a new plan.

use saltern_wire::id::MasterId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A change to the role or status of one master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberChange {
    /// Makes the master a voter.
    Promote,
    /// Turns a voter into a learner.
    Demote,
    /// Removes the master from the cluster permanently.
    Remove,
    /// Moves the master's minions, and the leadership if it is the leader, to other masters.
    Drain,
    /// Lets a drained master accept minions again.
    Undrain,
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Promote => "promote",
            Self::Demote => "demote",
            Self::Remove => "remove",
            Self::Drain => "drain",
            Self::Undrain => "undrain",
        })
    }
}

/// A request to change the role or status of a master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberRequest {
    /// The change to make.
    pub change: MemberChange,
    /// The name or numeric id of the master to change.
    pub master: String,
    /// The generation and version of the master list that the reviewed plan was based on. The
    /// request is rejected if the list has changed since. If absent, the change applies to the
    /// current list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master_list: Option<(u64, u64)>,
    /// Whether to only return the plan, without making the change.
    #[serde(default)]
    pub dry_run: bool,
}

/// A preview of a change to a master's role or status: its steps, warnings and effect on the Raft
/// voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberPlan {
    /// The requested change.
    pub change: MemberChange,
    /// The id of the affected master, or 0 if that master does not exist or no longer exists.
    pub master: MasterId,
    /// The name of the affected master.
    pub name: String,
    /// The generation and version of the master list that this plan is based on.
    pub master_list: (u64, u64),
    /// The steps that will be performed, in order. Empty if the master is already in the requested
    /// state.
    pub steps: Vec<String>,
    /// Warnings that the operator should read before confirming.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The reason why the change is not allowed, with the relevant numbers and a suggested fix.
    /// Absent if it is allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// The names of the voters before and after the change.
    pub voters: (Vec<String>, Vec<String>),
    /// The number of voters that may fail without stopping writes, before and after the change.
    pub tolerance: (u32, u32),
}

/// The response to a request to change a master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberResponse {
    /// The plan for the change.
    pub plan: MemberPlan,
    /// Whether the change has been fully carried out.
    pub complete: bool,
    /// A human-readable description of the step that is still in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
}

/// A request to transfer the Raft leadership to another master.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferRequest {
    /// The name or numeric id of the new leader. If absent, the current leader chooses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Whether to only report which master would become the leader.
    #[serde(default)]
    pub dry_run: bool,
}

/// The result of a leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransferResponse {
    /// The name of the previous leader.
    pub from: String,
    /// The name of the new leader, or in a dry run of the master that would become the leader.
    pub to: String,
    /// Whether the leader changed.
    pub changed: bool,
    /// The time until the new leader took over, in milliseconds.
    pub took_ms: u64,
}

/// A request to activate a feature level. Versions that do not support it can no longer run
/// afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LevelRequest {
    /// The feature level to activate. Every master must support it.
    pub level: u32,
    /// Whether to only check that the level can be activated.
    #[serde(default)]
    pub dry_run: bool,
}

/// A stored row that cannot be used, as the request to discard it and as the response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiscardRow {
    /// The name of the row, as `saltern doctor` shows it.
    pub row: String,
}

/// The result of activating a feature level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LevelChange {
    /// The cluster's feature level before the request.
    pub from: u32,
    /// The requested level. It equals `from` if that level was already active.
    pub to: u32,
}

/// The rotation status of the cluster encryption key, which encrypts all secret values in the
/// cluster state. It reveals nothing about the key itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretsView {
    /// The number of the current encryption key, which increases with each rotation.
    pub epoch: u64,
    /// The value that `epoch` will have once all requested rotations are done. It is greater than
    /// `epoch` while a rotation is in progress.
    pub wanted: u64,
    /// The names of the masters that are known to have the current encryption key.
    pub holders: Vec<String>,
    /// The names of the masters that are not known to have the current encryption key yet. They
    /// request it as soon as they are reachable.
    pub missing: Vec<String>,
    /// The masters that were reported for distributing an invalid share of the CA's key.
    #[serde(default)]
    pub wrong_dealers: Vec<WrongDealer>,
}

/// A report that a master sent another master an invalid share of the CA's private key, which is
/// split among the masters. The report remains until one of the two masters is removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WrongDealer {
    /// The name of the master that sent the invalid share.
    pub dealer: String,
    /// The name of the master that detected the invalid share.
    pub witness: String,
}
