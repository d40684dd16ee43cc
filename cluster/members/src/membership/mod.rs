//! Changes of the cluster's membership. Operators edit the master list, which describes the desired
//! membership. The leader then changes the Raft group step by step until it matches.
//!
//! ```text
//!   operator ─▶ plan (pure) ─▶ refused, or the next version of the master list is committed
//!   leader's sweep ─▶ reconcile (pure) ─▶ one change of the Raft group ─▶ next sweep
//! ```
//!
//! * [`plan`] works out how a change affects the quorum. [`change`] commits the change and waits
//!   for the Raft group to follow.
//! * [`reconcile`] compares the Raft group with the master list and picks the next step. [`sweep`]
//!   executes that step.
//! * [`absence`] tracks how long each voter has been unreachable.
//! * [`progress`] logs how far a joining master has caught up.
//! * [`removed`] stops a removed master from starting, once the group no longer needs its vote.
//! * [`wiped`] keeps out a master that returns under its old id with an empty disk.
//! * [`secrets`] gives the remaining masters a new state secret after a removal.
//! * [`drain`] lets a master leave without interrupting service.
//!
//! Only the leader changes Raft's membership, one step at a time. No step leaves fewer reachable
//! voters than a majority. Every step is safe to repeat, and the next leader finishes a step that
//! was interrupted.
//!
//! A master list can only be replaced by its next version (a compare-and-set). If two operators
//! make a change at the same time, one succeeds and the other gets a conflict.
//!
//! This module never promotes a master automatically that an operator has demoted, and never counts
//! on an unreachable master.

use saltern_consensus::handle::Consensus;

pub mod absence;
pub mod change;
pub mod drain;
pub mod plan;
pub mod progress;
pub mod reconcile;
pub mod removed;
pub mod secrets;
mod share_retries;
pub mod sweep;
pub mod wiped;

pub use saltern_consensus::handle::LAG_MAX;

/// Returns whether this master is the leader and has had recent contact with a majority.
pub fn is_active_leader(consensus: &Consensus) -> bool {
    let quorum = consensus.quorum();
    quorum.fresh && quorum.leader == Some(consensus.id())
}

/// Formats a number of minions, such as `1 minion` or `3 minions`.
fn minion_count(count: u64) -> String {
    if count == 1 { "1 minion".into() } else { format!("{count} minions") }
}

#[cfg(test)]
mod tests;
