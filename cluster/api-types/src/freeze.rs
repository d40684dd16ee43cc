//! The requests that freeze and unfreeze minions.

use saltern_wire::target::Target;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to stop state runs on minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FreezeRequest {
    /// The minions to freeze. The target is resolved once, and includes offline minions.
    pub target: Target,
    /// The reason, as one line of at most 256 bytes.
    pub reason: String,
    /// The duration of the freeze, in milliseconds. Without it, the freeze lasts until it is
    /// lifted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u64>,
    /// Whether to stop only automatic runs, and not those that operators start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub automatic: bool,
}

/// A request to lift freezes from minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnfreezeRequest {
    /// The minions to unfreeze.
    pub target: Target,
    /// Whether to lift other operators' freezes, too.
    #[serde(default)]
    pub force: bool,
}
