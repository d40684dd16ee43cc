//! The plans `orchestration` and `rollouts`: one failure of the leader after another.

use super::{FaultTarget, Host, NemesisAction, PlanBuilder};
use rand::RngExt;

/// The number of faults of masters for each fault of a minion. A crashed minion fails its step or
/// uses up a failure budget, so more of them would end most orchestrations and rollouts early.
const FAULTS_PER_MINION_FAULT: usize = 5;

/// The maximum time for which a minion is cut off, in milliseconds.
const LOST_MS_MAX: u64 = 20_000;

impl PlanBuilder {
    /// Schedules `faults` faults of masters, with just enough time between them for some progress.
    pub(super) fn failovers(&mut self, faults: usize) {
        for number in 1..=faults {
            self.wait(400..1_000);
            if number.is_multiple_of(3 * FAULTS_PER_MINION_FAULT) {
                self.lose_minion();
            } else if number.is_multiple_of(FAULTS_PER_MINION_FAULT) {
                self.disturb_minion();
            }

            self.depose_leader();
        }
    }

    /// Schedules a fault of the leader, or less often any fault of the plan `reactor`, and waits
    /// until it has healed.
    pub(super) fn depose_leader(&mut self) {
        match self.rng.random_range(0..8_u8) {
            0..=2 => self.fail_leader(NemesisAction::KillLeader),
            3 => self.fail_leader(NemesisAction::CutLeader),
            4 => self.fail_leader(NemesisAction::StallLeader),
            _ => self.fail_master(),
        }
    }

    /// Cuts a minion off from all masters, often for longer than a rollout waits for it.
    fn lose_minion(&mut self) {
        let number = self.random_minion();
        let (begin, end) = self.reserve(FaultTarget::Minion(number), LOST_MS_MAX);
        for master in self.shape.masters() {
            self.push(begin, NemesisAction::Cut(master, Host::Minion(number)));
            self.push(end, NemesisAction::Heal(master, Host::Minion(number)));
        }
    }
}
