//! The plan `full`: the faults of `wide`, plus operator actions and failing minion disks.

use super::wide::WIDE_FAULT_KINDS;
use super::{FaultTarget, Host, NemesisAction, PlanBuilder};
use rand::RngExt;
use saltern_wire::feature_level::LEVEL;
use std::time::Duration;

/// The time that a master gets to leave and join again. No other master goes down meanwhile.
const REPLACEMENT: Duration = Duration::from_secs(8);

/// The time that an upgraded master gets to catch up before the next one goes down.
const CATCHING_UP: Duration = Duration::from_millis(1_500);

impl PlanBuilder {
    /// Schedules `faults` faults of all kinds, with a power cut of all masters in the middle. A
    /// cluster that starts with an old version also gets a rolling upgrade.
    pub(super) fn full(&mut self, faults: usize) {
        let mut damaged = false;
        let mut upgraded = self.shape.level == LEVEL;
        for number in 0..faults {
            self.wait(100..1_200);
            match self.rng.random_range(0..WIDE_FAULT_KINDS + 6) {
                _ if number == faults / 2 => self.power_cut(),
                // Upgrade early, so that many faults happen while the versions are mixed.
                _ if !upgraded && number >= faults / 4 => {
                    upgraded = true;
                    self.upgrade();
                }
                kind if kind < WIDE_FAULT_KINDS => self.wide_fault(kind, &mut damaged),
                kind if kind < WIDE_FAULT_KINDS + 2 && self.shape.masters >= 3 => {
                    self.replacement()
                }
                _ => self.minion_disk_fault(),
            }
        }
    }

    /// Schedules a rolling upgrade. One master after another is killed and restarted with the
    /// newest version.
    fn upgrade(&mut self) {
        let count = self.shape.masters;
        let first = self.rng.random_range(0..self.shape.masters);
        for offset in 0..count {
            let host = Host::Master((first + offset) % count + 1);
            let downtime = self.random_millis(200..1_500);
            let begin = self.reserve_masters(downtime + CATCHING_UP);
            self.push(begin, NemesisAction::Kill(host));
            self.push(begin, NemesisAction::Upgrade(host));
            self.push(begin + downtime, NemesisAction::Start(host));
        }
    }

    /// Schedules the removal of a random master, whose machine then joins as a new one.
    fn replacement(&mut self) {
        let host = self.random_master();
        let begin = self.reserve_masters(REPLACEMENT);
        self.push(begin, NemesisAction::Remove(host));
    }

    /// Schedules a disk fault on a random minion. Either a bit flips while the minion is powered
    /// off, or writes fail for a while.
    fn minion_disk_fault(&mut self) {
        let number = self.random_minion();
        let host = Host::Minion(number);
        let (begin, end) = self.reserve(FaultTarget::Minion(number), 3_000);
        match self.rng.random_range(0..4_u8) {
            0 => {
                self.push(begin, NemesisAction::PowerOff(host));
                self.push(begin, NemesisAction::Rot(host));
                self.push(end, NemesisAction::Start(host));
            }
            kind => {
                self.push(
                    begin,
                    if kind == 1 {
                        NemesisAction::FillDisk(host)
                    } else {
                        NemesisAction::FailDisk(host)
                    },
                );
                // In half of the cases, the minion is also restarted while its disk fails.
                if self.rng.random_bool(0.5) {
                    self.push(begin + (end - begin) / 3, NemesisAction::Kill(host));
                    self.push(begin + (end - begin) / 2, NemesisAction::Start(host));
                }
                self.push(end, NemesisAction::HealDisk(host));
            }
        }
    }
}
