//! The plan `batches`: faults between the offer of a batched job and its start.

use super::{Host, NemesisAction, PlanBuilder};
use rand::RngExt;
use saltern_model::batch::OFFER_CUTOFF_MS;
use std::time::Duration;

/// The number of faults in one round of the plan for batched jobs: a one-way cut, a killed leader,
/// and two restarts of minions.
const FAULTS_PER_ROUND: usize = 4;

impl PlanBuilder {
    /// Schedules rounds in which one minion is cut off from all masters, in one direction, for
    /// longer than the masters reserve its turn (slot) in a batched job. Each round also kills the
    /// leader and restarts two minions.
    pub(super) fn batches(&mut self, faults: usize) {
        for round in 0..faults.div_ceil(FAULTS_PER_ROUND) {
            self.wait(200..1_000);
            let minion = Host::Minion(self.random_minion());
            let healed_at =
                self.now + self.random_millis(OFFER_CUTOFF_MS + 2_000..OFFER_CUTOFF_MS + 5_000);

            // Even rounds drop the minion's claims of its slot. Odd rounds drop the masters'
            // replies.
            for master in self.shape.masters() {
                let (from, to) =
                    if round.is_multiple_of(2) { (minion, master) } else { (master, minion) };
                self.push(self.now, NemesisAction::CutOneWay(from, to));
                self.push(healed_at, NemesisAction::Heal(from, to));
            }

            self.wait(2_000..6_000);
            let down_ms = self.rng.random_range(200..2_000);
            self.push(self.now, NemesisAction::KillLeader(down_ms));

            // The first restart finds unanswered claims in the journal. The second one hits any
            // minion at any step.
            self.now = healed_at;
            self.restart(minion);
            self.wait(500..2_000);
            let any = Host::Minion(self.random_minion());
            self.restart(any);
        }
    }

    /// Kills `minion` now and starts it 200 ms later.
    fn restart(&mut self, minion: Host) {
        self.push(self.now, NemesisAction::Kill(minion));
        self.now += Duration::from_millis(200);
        self.push(self.now, NemesisAction::Start(minion));
    }
}
