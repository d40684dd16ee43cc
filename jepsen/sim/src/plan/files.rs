//! The plan `files`: faults of masters and their repositories while operators push files.

use super::{Host, NemesisAction, PlanBuilder};
use rand::RngExt;
use std::time::Duration;

/// The time that a master gets to fetch all pushed files again after losing them. No other disk is
/// lost meanwhile.
const REPAIR: Duration = Duration::from_secs(8);

impl PlanBuilder {
    /// Schedules `faults` faults, including lost and corrupted repositories and replaced masters.
    /// The one in the middle is a power cut of all masters.
    pub(super) fn files(&mut self, faults: usize) {
        let mut replaced = 0;
        for number in 0..faults {
            self.wait(100..1_200);
            let host = self.random_master();
            match self.rng.random_range(0..10_u8) {
                _ if number == faults / 2 => self.power_cut(),
                0..=2 => self.basic_fault(),
                3 => self.partition(),
                4 => self.freeze(host),
                5 => self.run_exclusively(&[NemesisAction::LoseFiles(host)]),
                6 => self.run_exclusively(&[
                    NemesisAction::PowerOff(host),
                    NemesisAction::RotFiles(host),
                    NemesisAction::Start(host),
                ]),
                7 => self.run_exclusively(&[
                    NemesisAction::PowerOff(host),
                    NemesisAction::Wipe(host),
                    NemesisAction::Start(host),
                ]),
                _ => {
                    replaced = replaced % self.shape.masters + 1;
                    self.run_exclusively(&[NemesisAction::Remove(Host::Master(replaced))]);
                }
            }
        }
    }

    /// Stalls all links between `host` and the other masters for a while. The held-back messages
    /// are delivered afterwards.
    fn freeze(&mut self, host: Host) {
        self.wait_until_healed();
        let end = self.now + self.random_millis(500..5_000);
        for other in self.shape.masters().filter(|other| *other != host) {
            self.push(self.now, NemesisAction::Stall(host, other));
            self.push(end, NemesisAction::Heal(host, other));
        }
        self.now = end;
    }

    /// Schedules `actions` that destroy one master's copy of the pushed files, with no other fault
    /// at the same time. They run right after earlier faults have healed, so some master may still
    /// lag.
    fn run_exclusively(&mut self, actions: &[NemesisAction]) {
        self.wait_until_healed();
        actions.iter().for_each(|action| self.push(self.now, *action));
        self.now += REPAIR;
    }

    /// Advances the plan's time until all reserved faults have ended.
    fn wait_until_healed(&mut self) {
        self.now = self.busy_until.values().copied().fold(self.now, Duration::max);
    }
}
