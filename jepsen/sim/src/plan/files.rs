//! The plan `files`: faults of masters and their repositories while operators push files.

use super::{Act, Draft, Host};
use rand::RngExt;
use std::time::Duration;

/// The time that a master gets to fetch all revisions again. No other disk is lost meanwhile.
const REPAIR: Duration = Duration::from_secs(8);

impl Draft {
    /// Schedules `faults` faults, including lost and corrupted repositories and replaced masters.
    /// The one in the middle is a power cut of all masters.
    pub(super) fn files(&mut self, faults: usize) {
        let mut replaced = 0;
        for number in 0..faults {
            self.wait(100..1_200);
            let host = self.master();
            match self.rng.random_range(0..10_u8) {
                _ if number == faults / 2 => self.power_cut(),
                0..=2 => self.ordinary(),
                3 => self.partition(),
                4 => self.freeze(host),
                5 => self.alone(&[Act::LoseFiles(host)]),
                6 => self.alone(&[Act::PowerOff(host), Act::RotFiles(host), Act::Start(host)]),
                7 => self.alone(&[Act::PowerOff(host), Act::Wipe(host), Act::Start(host)]),
                _ => {
                    replaced = replaced % self.shape.masters + 1;
                    self.alone(&[Act::Remove(Host::Master(replaced))]);
                }
            }
        }
    }

    /// Stalls all links between `host` and the other masters for a while. The held-back messages
    /// are delivered afterwards.
    fn freeze(&mut self, host: Host) {
        self.await_mending();
        let end = self.now + self.millis(500..5_000);
        for other in self.shape.masters().filter(|other| *other != host) {
            self.push(self.now, Act::Stall(host, other));
            self.push(end, Act::Mend(host, other));
        }
        self.now = end;
    }

    /// Schedules `actions` that destroy one master's copy of the revisions, with no other fault at
    /// the same time. They run right after earlier faults have healed, so some master may still
    /// lag.
    fn alone(&mut self, actions: &[Act]) {
        self.await_mending();
        actions.iter().for_each(|act| self.push(self.now, *act));
        self.now += REPAIR;
    }

    /// Advances the plan's time until all reserved faults have ended.
    fn await_mending(&mut self) {
        self.now = self.busy.values().copied().fold(self.now, Duration::max);
    }
}
