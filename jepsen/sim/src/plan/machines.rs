//! The plan `machines`: leaders and cloud minions fail while operators create and destroy machines.

use super::{FaultTarget, Host, NemesisAction, PlanBuilder};
use rand::RngExt;

/// The number of faults of masters between two blackouts. An operation that waits for a lagging
/// listing goes on only after the next one.
const FAULTS_PER_BLACKOUT: usize = 5;

impl PlanBuilder {
    /// Schedules `faults` faults of masters, most of which depose the leader. Each is preceded by a
    /// fault of a cloud minion, which may still last.
    pub(super) fn machines(&mut self, faults: usize) {
        for number in 1..=faults {
            self.wait(500..1_200);
            if self.rng.random_bool(0.5) {
                self.disturb_minion();
            } else {
                self.restart_minion();
            }

            self.wait(0..400);
            self.depose_leader();
            if number.is_multiple_of(FAULTS_PER_BLACKOUT) {
                self.wait(500..1_200);
                self.push(self.now, NemesisAction::Blackout);
                self.wait(1_000..2_000);
            }
        }
    }

    /// Takes a minion down for a moment.
    fn restart_minion(&mut self) {
        let number = self.random_minion();
        let minion = Host::Minion(number);
        let (begin, end) = self.reserve(FaultTarget::Minion(number), 400);
        let down = self.kill_or_power_off(minion);
        self.push(begin, down);
        self.push(end, NemesisAction::Start(minion));
    }
}
