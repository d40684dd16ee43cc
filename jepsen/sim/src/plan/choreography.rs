//! Short fault sequences that broke other systems, repeated. Each plan has one sort of fault, so a
//! finding points to its cause.

use super::{Act, Draft, Host, Subject};
use rand::RngExt;
use std::time::Duration;

impl Draft {
    /// All masters lose power under load and come back one by one, over and over.
    pub(super) fn power(&mut self, faults: usize) {
        for _ in 0..faults.div_ceil(3) {
            self.now = self.now.max(self.busy.get(&Subject::Masters).copied().unwrap_or_default());
            self.wait(700..2_500);
            self.power_cut();
        }
    }

    /// Two masters do not hear each other, and the third is killed over and over, and as soon as it
    /// has given its vote to one of them: back again, it must not follow the other one as if it had
    /// not.
    pub(super) fn elections(&mut self, faults: usize) {
        for _ in 0..faults.div_ceil(4) {
            self.wait(1_000..2_000);
            let voter = self.rng.random_range(0..3_u8);
            let [voter, a, b] = [0, 1, 2].map(|place| Host::Master((voter + place) % 3 + 1));
            self.push(self.now, Act::Cut(a, b));
            self.push(self.now, Act::KillVoter(voter, 3_000));
            let mut at = self.now + self.millis(100..400);
            for _ in 0..6 {
                self.push(at, Act::Kill(voter));
                self.push(at + Duration::from_millis(1), Act::Start(voter));
                at += self.millis(250..500);
            }

            self.now += Duration::from_millis(3_200);
            self.push(self.now, Act::Mend(a, b));
        }
    }

    /// The master that votes for a new leader loses power at once, and hears of the old one before
    /// it hears of the new one.
    pub(super) fn votes(&mut self, faults: usize) {
        for _ in 0..faults.div_ceil(4) {
            self.wait(1_000..2_000);
            self.push(self.now, Act::Trigger);
            // An election, and twice the time in which one of the two leaders acknowledges
            // something.
            self.now += Duration::from_millis(9_000);
        }
    }

    /// The leader is killed, or cut off from the other masters while minions still hear it.
    pub(super) fn leaders(&mut self, faults: usize) {
        for _ in 0..faults {
            self.wait(300..1_500);
            let ms = self.rng.random_range(300..2_000_u16);
            let act =
                if self.rng.random_bool(0.5) { Act::KillLeader(ms) } else { Act::CutLeader(ms) };
            self.push(self.now, act);
            self.now += Duration::from_millis(u64::from(ms) + 1);
        }
    }

    /// A key is rejected while its minion is attached, and the masters that have to end its
    /// sessions are struck over and over.
    pub(super) fn revocations(&mut self, faults: usize) {
        if let Some(minion) = self.shape.stranger() {
            self.push(self.now, Act::Reject(minion));
        }
        self.leaders(faults);
    }

    /// Minions lose power in the middle of jobs, often.
    pub(super) fn minion_power(&mut self, faults: usize) {
        for _ in 0..faults * 2 {
            self.wait(50..500);
            let number = self.minion();
            let (begin, end) = self.hold(Subject::Minion(number), 800);
            self.push(begin, Act::PowerOff(Host::Minion(number)));
            self.push(end, Act::Start(Host::Minion(number)));
        }
    }

    /// Clocks step, those of minions most of all.
    pub(super) fn clocks(&mut self, faults: usize) {
        for _ in 0..faults {
            self.wait(300..1_500);
            let host =
                if self.rng.random_bool(0.8) { Host::Minion(self.minion()) } else { self.master() };
            let ms = self.rng.random_range(-60_000..60_000);
            self.push(self.now, Act::StepClock(host, ms));
        }

        self.now += Duration::from_secs(2);
        let host = self.master();
        self.push(self.now, Act::Kill(host));
        self.push(self.now + Duration::from_secs(1), Act::Start(host));
    }

    /// A master is down until the others have purged what it lacks, is sent a snapshot, and loses
    /// power soon after.
    pub(super) fn snapshots(&mut self, faults: usize) {
        for _ in 0..faults.div_ceil(4) {
            self.wait(300..900);
            let host = self.master();
            self.push(self.now, Act::Kill(host));
            self.wait(4_000..7_000);
            self.push(self.now, Act::Start(host));
            self.wait(400..2_500);
            self.push(self.now, Act::PowerOff(host));
            self.wait(200..800);
            self.push(self.now, Act::Start(host));
            self.now += Duration::from_millis(1_500);
        }
    }

    /// A master is put back to a copy of twelve seconds ago. A second one remembers what it
    /// acknowledged since; the third is there, or goes away, or has missed all that and may take
    /// itself for the leader still.
    pub(super) fn rollbacks(&mut self, faults: usize) {
        for _ in 0..faults.div_ceil(4) {
            self.wait(500..1_500);
            let first = self.rng.random_range(0..3_u8);
            let [copied, second, third] =
                [0, 1, 2].map(|place| Host::Master((first + place) % 3 + 1));
            let (at_copy, at_return, later) = match self.rng.random_range(0..5_u8) {
                0 => (vec![], vec![], vec![]),
                1 => (vec![], vec![Act::Kill(third)], vec![Act::Start(third)]),
                2 => (
                    vec![Act::Cut(third, copied), Act::Cut(third, second)],
                    vec![Act::Mend(third, copied)],
                    vec![Act::Mend(third, second)],
                ),
                _ => (
                    vec![Act::Kill(third)],
                    vec![Act::Kill(second), Act::Start(second), Act::Start(third)],
                    vec![],
                ),
            };

            self.push(self.now, Act::CopyDisk(copied));
            at_copy.into_iter().for_each(|act| self.push(self.now, act));
            self.now += Duration::from_secs(12);
            self.push(self.now, Act::Kill(copied));
            self.push(self.now, Act::PutBack(copied));

            // Long enough for an election: the master that goes away must not be the only one that
            // remembers.
            self.wait(1_500..2_000);
            at_return.into_iter().for_each(|act| self.push(self.now, act));
            self.push(self.now, Act::Start(copied));
            self.wait(3_000..4_000);
            later.into_iter().for_each(|act| self.push(self.now, act));
            self.now += Duration::from_secs(2);
        }
    }

    /// One master lags, another one acknowledges without it and then has its disk damaged, the
    /// third dies: the first two must not agree on less than was acknowledged.
    pub(super) fn usurpers(&mut self, faults: usize, damage: fn(Host) -> Act) {
        for _ in 0..faults.div_ceil(4) {
            self.wait(1_500..2_500);
            let lagging = self.rng.random_range(0..3_u8);
            let [lagging, damaged, dying] =
                [0, 1, 2].map(|place| Host::Master((lagging + place) % 3 + 1));
            for other in [damaged, dying] {
                self.push(self.now, Act::Cut(lagging, other));
            }

            self.wait(800..1_500);
            self.push(self.now, Act::PowerOff(damaged));
            self.push(self.now, damage(damaged));
            self.push(self.now, Act::PowerOff(dying));
            for other in [damaged, dying] {
                self.push(self.now, Act::Mend(lagging, other));
            }

            self.push(self.now, Act::Start(damaged));
            self.wait(2_000..3_500);
            self.push(self.now, Act::Start(dying));

            // It takes that long until it votes under its fresh id.
            self.now += Duration::from_secs(4);
        }
    }
}
