//! The requests of `saltern migrate adopt`, which moves a host from its stock minion to a native
//! one.

use saltern_wire::crypto::PublicKey;
use saltern_wire::stock::MinionKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to store a native minion's key beside the key of the stock minion on its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ParkKey {
    /// The native minion's public key. That minion gets no jobs until the keys are switched.
    pub public_key: PublicKey,
}

/// A request to give a host's jobs to its other minion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SwitchMinion {
    /// The minion that gets the jobs from now on.
    pub to: MinionKind,
    /// Whether to switch even while a job is running, whose return is then lost.
    #[serde(default)]
    pub force: bool,
}
