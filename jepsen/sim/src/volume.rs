//! Counts what a run has exercised, so that a series of runs can show its volume.

use crate::history::{Op, Operation};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::AddAssign;

/// The numbers of faults and reactions in one or more runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The number of terms that had a leader, not counting the first of each run.
    pub leader_changes: usize,
    /// The number of times that links were cut or stalled. Links that broke together count once.
    pub partitions: usize,
    /// The number of snapshots that masters installed. Only the plan `reactor` records them.
    pub snapshots: usize,
    /// The number of reactions that started.
    pub reactions: usize,
}

impl Volume {
    /// Counts the faults and reactions in the `history` of one run.
    pub fn of(history: &[Operation]) -> Self {
        let count = |is_wanted: fn(&Op) -> bool| {
            history.iter().filter(|operation| is_wanted(&operation.op)).count()
        };
        let is_partition = |operation: &&Operation| {
            matches!(&operation.op, Op::Fault { fault }
                if fault.starts_with("cut") || fault.starts_with("stall"))
        };
        let partitions: BTreeSet<u64> =
            history.iter().filter(is_partition).map(|operation| operation.begun_ns).collect();

        Self {
            leader_changes: count(|op| matches!(op, Op::Lead { .. })).saturating_sub(1),
            partitions: partitions.len(),
            snapshots: count(|op| matches!(op, Op::InstallSnapshot { .. })),
            reactions: count(|op| matches!(op, Op::React { .. })),
        }
    }
}

impl AddAssign for Volume {
    fn add_assign(&mut self, other: Self) {
        self.leader_changes += other.leader_changes;
        self.partitions += other.partitions;
        self.snapshots += other.snapshots;
        self.reactions += other.reactions;
    }
}

impl fmt::Display for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { leader_changes, partitions, snapshots, reactions } = self;
        write!(
            f,
            "{leader_changes} leader changes, {partitions} partitions, \
             {snapshots} installed snapshots, {reactions} reactions"
        )
    }
}
