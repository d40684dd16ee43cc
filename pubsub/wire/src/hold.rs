//! The hold of a rollout, which keeps automatic state runs off the rollout's minions (ADR 85).
//!
//! A scheduled highstate would bring a new revision to all minions at once, whatever the rollout's
//! waves say. A rollout therefore holds its minions until it succeeds or is dismissed. Unlike a
//! freeze, a hold does not stop the runs that operators start.

use crate::freeze::name_some;
use crate::{JobId, LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A rollout's ban on automatic state runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hold {
    /// The id of the rollout.
    pub rollout: JobId,
    /// The operator who started the rollout.
    pub by: String,
    /// The cluster time at which the hold began.
    pub since: LogicalTime,
}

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

impl fmt::Display for Hold {
    /// Formats the hold as `held by rollout 20270301020000000001 of alice`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "held by rollout {} of {}", self.rollout, self.by)
    }
}

impl fmt::Display for HoldView {
    /// Formats the hold as `web-1 is held by rollout 20270301020000000001 of alice`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.minions.len() == 1 { "is" } else { "are" };
        write!(out, "{} {verb} {}", name_some(&self.minions), self.hold)
    }
}
