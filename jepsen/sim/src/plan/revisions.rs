//! The plan `revisions`: leaders and minions fail, and once all masters are lost and restored.

use super::{Host, NemesisAction, PlanBuilder};
use rand::RngExt;

/// The master from whose disk the cluster is restored.
const SURVIVOR: Host = Host::Master(1);

impl PlanBuilder {
    /// Schedules `faults` faults of masters. Up to a third of them come before a master's disk is
    /// copied, and another third between that and the restore from the copy.
    pub(super) fn revisions(&mut self, faults: usize) {
        let before_copy = self.rng.random_range(0..=faults / 3);
        let before_restore = faults / 3;

        self.wait(1_000..3_000);
        self.spaced_failovers(before_copy);
        self.push(self.now, NemesisAction::CopyDisk(SURVIVOR));
        self.spaced_failovers(before_restore);

        // Later actions wait until the other masters have joined again.
        self.wait(2_000..4_000);
        self.push(self.now, NemesisAction::RestoreCluster(SURVIVOR));
        self.wait(5_000..7_000);
        self.spaced_failovers(faults - before_copy - before_restore);
        self.wait(2_000..4_000);
        self.push(self.now, NemesisAction::HandOver);
    }

    /// Schedules `count` faults of masters, with time for a rollout between some of them. Some
    /// overlap with a fault of a minion.
    fn spaced_failovers(&mut self, count: usize) {
        for _ in 0..count {
            self.wait(800..3_000);
            if self.rng.random_bool(0.25) {
                self.disturb_minion();
            }
            self.depose_leader();
        }
    }
}
