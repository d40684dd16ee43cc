//! Counts what a run has exercised, so that a series of runs can show its volume.

use crate::check::occurrences_of;
use crate::check::revisions::Situations;
use crate::history::rollouts::{self, Ending};
use crate::history::{Op, Operation, Trap, machines, orchestrations};
use saltern_model::cloud::OrphanKind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::AddAssign;

/// The numbers of faults and of automated work in one or more runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The number of terms that had a leader, not counting the first of each run.
    pub leader_changes: usize,
    /// The number of times that links were cut or stalled. Links that broke together count once.
    pub partitions: usize,
    /// The number of snapshots that masters installed. Only the plans with automation record them.
    pub snapshots: usize,
    /// The number of reactions that started.
    pub reactions: usize,
    /// The number of times that [`Trap::Event`] fired.
    pub event_traps: usize,
    /// The number of times that [`Trap::Call`] fired.
    pub call_traps: usize,
    /// The number of times that [`Trap::Backlog`] fired.
    pub backlog_traps: usize,
    /// The number of occurrences of schedules that ran, counted for each minion.
    pub occurrences: usize,
    /// The number of occurrences that were skipped, counted for each minion.
    pub skips: usize,
    /// The number of times that all masters' clocks jumped.
    pub clock_jumps: usize,
    /// The number of scheduled runs, results, beacon events and returner rows that arrived.
    pub deliveries: usize,
    /// The number of beacon events that minions reported as dropped.
    pub dropped: usize,
    /// The number of orchestrations that ended.
    pub orchestrations: usize,
    /// The number of steps that those orchestrations report as succeeded.
    pub steps: usize,
    /// The number of rollouts that succeeded.
    pub rollouts_succeeded: usize,
    /// The number of rollouts that stopped.
    pub rollouts_stopped: usize,
    /// The number of minions that counted as failed in a rollout without having returned a failure.
    /// They had crashed or stopped answering.
    pub minions_lost: usize,
    /// The number of minions that were offline at their turn in a rollout.
    pub minions_absent: usize,
    /// The number of times that a minion was killed or lost power, not counting blackouts.
    pub minion_crashes: usize,
    /// The number of operations on machines that ended.
    pub machine_operations: usize,
    /// The number of instances that providers created.
    pub instances: usize,
    /// The number of those instances that enrolled.
    pub enrolled: usize,
    /// The number of machines that were reported as duplicates.
    pub duplicates: usize,
    /// The number of machines whose instances were reported as unrecorded.
    pub unrecorded: usize,
    /// The situations in which a promise about revisions was at stake.
    pub revisions: Situations,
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
        let tally = occurrences_of(history).tally();
        let dropped = |operation: &Operation| {
            if let Op::Dropped { count, .. } = operation.op { count } else { 0 }
        };

        let steps = |operation: &Operation| {
            let Op::Orchestration { fact, .. } = &operation.op else { return None };
            if let orchestrations::Fact::Ended(steps) = fact { Some(steps.len()) } else { None }
        };

        let mut volume = Self {
            leader_changes: count(|op| matches!(op, Op::Lead { .. })).saturating_sub(1),
            partitions: partitions.len(),
            snapshots: count(|op| matches!(op, Op::InstallSnapshot { .. })),
            reactions: count(|op| matches!(op, Op::React { .. })),
            event_traps: count(|op| matches!(op, Op::TrapFired { trap: Trap::Event })),
            call_traps: count(|op| matches!(op, Op::TrapFired { trap: Trap::Call })),
            backlog_traps: count(|op| matches!(op, Op::TrapFired { trap: Trap::Backlog })),
            occurrences: tally.ran,
            skips: tally.skipped,
            clock_jumps: count(
                |op| matches!(op, Op::Fault { fault } if fault.starts_with("step-master-clocks")),
            ),
            deliveries: count(|op| matches!(op, Op::Arrive { .. })),
            dropped: history.iter().map(dropped).sum(),
            orchestrations: history.iter().filter_map(steps).count(),
            steps: history.iter().filter_map(steps).sum(),
            minion_crashes: count(|op| {
                matches!(op, Op::Fault { fault }
                    if fault.starts_with("kill minion") || fault.starts_with("power off minion"))
            }),
            revisions: Situations::of(history),
            ..Self::of_rollouts(history)
        };
        volume += Self::of_machines(history);
        volume
    }

    /// Counts only the operations on machines in `history`, and their instances.
    fn of_machines(history: &[Operation]) -> Self {
        let mut volume = Self::default();
        let mut enrolled = BTreeSet::new();
        let mut orphans = BTreeSet::new();
        for operation in history {
            let Op::Machine { id, fact } = &operation.op else { continue };
            volume.instances += usize::from(matches!(fact, machines::Fact::Created { .. }));
            if *fact == machines::Fact::Enrolled {
                enrolled.insert(id);
            } else if let machines::Fact::Ended(report) = fact {
                volume.machine_operations += 1;
                orphans.extend(report.records.orphans.iter().copied());
            }
        }

        let count = |wanted| orphans.iter().filter(|(_, kind)| *kind == wanted).count();
        Self {
            enrolled: enrolled.len(),
            duplicates: count(OrphanKind::Duplicate),
            unrecorded: count(OrphanKind::Unrecorded),
            ..volume
        }
    }

    /// Counts only the rollouts in `history`, and their minions.
    fn of_rollouts(history: &[Operation]) -> Self {
        let mut volume = Self::default();
        let mut failures = BTreeSet::new();
        for operation in history {
            let Op::Rollout { name, fact } = &operation.op else { continue };
            if matches!(fact, rollouts::Fact::Finished { succeeded: false, .. }) {
                failures.insert((name, &operation.process));
            }

            let rollouts::Fact::Ended(report) = fact else { continue };
            let lost = report.failed.iter().filter(|minion| !failures.contains(&(name, *minion)));
            volume.minions_lost += lost.count();
            volume.minions_absent += report.absent.len();
            volume.rollouts_succeeded += usize::from(report.ending == Ending::Succeeded);
            volume.rollouts_stopped += usize::from(report.ending != Ending::Succeeded);
        }
        volume
    }
}

impl AddAssign for Volume {
    fn add_assign(&mut self, other: Self) {
        self.leader_changes += other.leader_changes;
        self.partitions += other.partitions;
        self.snapshots += other.snapshots;
        self.reactions += other.reactions;
        self.event_traps += other.event_traps;
        self.call_traps += other.call_traps;
        self.backlog_traps += other.backlog_traps;
        self.occurrences += other.occurrences;
        self.skips += other.skips;
        self.clock_jumps += other.clock_jumps;
        self.deliveries += other.deliveries;
        self.dropped += other.dropped;
        self.orchestrations += other.orchestrations;
        self.steps += other.steps;
        self.rollouts_succeeded += other.rollouts_succeeded;
        self.rollouts_stopped += other.rollouts_stopped;
        self.minions_lost += other.minions_lost;
        self.minions_absent += other.minions_absent;
        self.minion_crashes += other.minion_crashes;
        self.machine_operations += other.machine_operations;
        self.instances += other.instances;
        self.enrolled += other.enrolled;
        self.duplicates += other.duplicates;
        self.unrecorded += other.unrecorded;
        self.revisions += other.revisions;
    }
}

impl fmt::Display for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { leader_changes, partitions, snapshots, reactions, .. } = self;
        write!(
            f,
            "{leader_changes} leader changes, {partitions} partitions, \
             {snapshots} installed snapshots, {reactions} reactions"
        )?;

        let Self { event_traps, call_traps, backlog_traps, .. } = self;
        if event_traps + call_traps + backlog_traps > 0 {
            write!(
                f,
                ", {event_traps} traps at an event, {call_traps} at a call and {backlog_traps} at \
                 a backlog"
            )?;
        }

        let Self { occurrences, skips, clock_jumps, deliveries, dropped, .. } = self;
        if *occurrences > 0 {
            write!(
                f,
                ", {clock_jumps} clock jumps, {occurrences} scheduled runs, {skips} skipped, \
                 {deliveries} deliveries, {dropped} dropped beacon events"
            )?;
        }

        let Self { orchestrations, steps, rollouts_succeeded, rollouts_stopped, .. } = self;
        if *orchestrations > 0 {
            write!(f, ", {orchestrations} orchestrations with {steps} succeeded steps")?;
        }
        if rollouts_succeeded + rollouts_stopped > 0 {
            let Self { minions_lost, minions_absent, .. } = self;
            write!(
                f,
                ", {rollouts_succeeded} succeeded and {rollouts_stopped} stopped rollouts with \
                 {minions_lost} lost and {minions_absent} absent minions"
            )?;
        }

        let Self { minion_crashes, machine_operations, instances, enrolled, .. } = self;
        if *machine_operations > 0 {
            let Self { duplicates, unrecorded, .. } = self;
            write!(
                f,
                ", {minion_crashes} crashes of cloud minions, {machine_operations} operations on \
                 machines, {instances} instances, {enrolled} enrolled, {duplicates} reported as \
                 duplicates and {unrecorded} as unrecorded"
            )?;
        }

        if self.revisions != Situations::default() {
            write!(f, ", {}", self.revisions)?;
        }
        Ok(())
    }
}
