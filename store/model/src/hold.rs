//! The [hold](saltern_wire::hold) of a rollout, with the minions that it covers.

use crate::freeze::name_some;
use saltern_wire::MinionId;
use saltern_wire::hold::Hold;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A hold with the minions that it covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HoldView {
    /// The hold.
    #[serde(flatten)]
    pub hold: Hold,
    /// The time since the hold began, in milliseconds of cluster time.
    pub age_ms: u64,
    /// The ids of the held minions, sorted.
    pub minions: Vec<MinionId>,
}

impl fmt::Display for HoldView {
    /// Formats the hold as `web-1 is held by rollout 20270301020000000001 of alice`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.minions.len() == 1 { "is" } else { "are" };
        write!(out, "{} {verb} {}", name_some(&self.minions), self.hold)
    }
}
