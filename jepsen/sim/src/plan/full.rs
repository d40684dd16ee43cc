//! The plan `full`: the faults of `wide`, plus operator actions and failing minion disks.

use super::wide::SORTS;
use super::{Act, Draft, Host, Subject};
use rand::RngExt;
use saltern_wire::level::LEVEL;
use std::time::Duration;

/// How long a master may take to leave and to join again; no other master goes down meanwhile.
const REPLACEMENT: Duration = Duration::from_secs(8);

/// How long an upgraded master has until the next one goes down.
const CATCHING_UP: Duration = Duration::from_millis(1_500);

impl Draft {
    pub(super) fn full(&mut self, faults: usize) {
        let mut damaged = false;
        let mut upgraded = self.shape.level == LEVEL;
        for number in 0..faults {
            self.wait(100..1_200);
            match self.rng.random_range(0..SORTS + 6) {
                _ if number == faults / 2 => self.power_cut(),
                // Early, so that much happens while versions are mixed.
                _ if !upgraded && number >= faults / 4 => {
                    upgraded = true;
                    self.upgrade();
                }
                sort if sort < SORTS => self.one_of_wide(sort, &mut damaged),
                sort if sort < SORTS + 2 && self.shape.masters >= 3 => self.replacement(),
                _ => self.disk_of_minion(),
            }
        }
    }

    /// One master after the other is ended, and started again as the newest version.
    fn upgrade(&mut self) {
        let all = self.shape.masters;
        let first = self.rng.random_range(0..self.shape.masters);
        for place in 0..all {
            let host = Host::Master((first + place) % all + 1);
            let down = self.millis(200..1_500);
            let begin = self.quiet(down + CATCHING_UP);
            self.push(begin, Act::Kill(host));
            self.push(begin, Act::Upgrade(host));
            self.push(begin + down, Act::Start(host));
        }
    }

    /// An operator removes a master, and has its machine join as a new one.
    fn replacement(&mut self) {
        let host = self.master();
        let begin = self.quiet(REPLACEMENT);
        self.push(begin, Act::Remove(host));
    }

    /// The disk of a minion takes no writes for a while, or has forgotten something when the minion
    /// comes back.
    fn disk_of_minion(&mut self) {
        let number = self.minion();
        let host = Host::Minion(number);
        let (begin, end) = self.hold(Subject::Minion(number), 3_000);
        match self.rng.random_range(0..4_u8) {
            0 => {
                self.push(begin, Act::PowerOff(host));
                self.push(begin, Act::Rot(host));
                self.push(end, Act::Start(host));
            }
            sort => {
                self.push(begin, if sort == 1 { Act::FillDisk(host) } else { Act::FailDisk(host) });
                // Half of them are started while their disks take nothing.
                if self.rng.random_bool(0.5) {
                    self.push(begin + (end - begin) / 3, Act::Kill(host));
                    self.push(begin + (end - begin) / 2, Act::Start(host));
                }
                self.push(end, Act::MendDisk(host));
            }
        }
    }
}
