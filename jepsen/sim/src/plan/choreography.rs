//! Plans that repeat a short fault sequence which has broken other systems. Each plan has only one
//! kind of fault, so a violation points to its cause.

use super::{FaultTarget, Host, NemesisAction, PlanBuilder};
use rand::RngExt;
use std::time::Duration;

impl PlanBuilder {
    /// Schedules repeated power cuts of all masters, after which they restart one by one.
    pub(super) fn power(&mut self, faults: usize) {
        for _ in 0..faults.div_ceil(3) {
            self.now = self
                .now
                .max(self.busy_until.get(&FaultTarget::Masters).copied().unwrap_or_default());
            self.wait(700..2_500);
            self.power_cut();
        }
    }

    /// Schedules rounds that test whether a master remembers its vote.
    ///
    /// Two masters are cut off from each other. The third is killed repeatedly, and also as soon as
    /// it has voted for one of them. After its restart it must not follow the other one as if it
    /// had never voted.
    pub(super) fn elections(&mut self, faults: usize) {
        for _ in 0..faults.div_ceil(4) {
            self.wait(1_000..2_000);
            let voter = self.rng.random_range(0..3_u8);

            // Cut the two candidates apart, and keep restarting the third master.
            let [voter, a, b] = [0, 1, 2].map(|offset| Host::Master((voter + offset) % 3 + 1));
            self.push(self.now, NemesisAction::Cut(a, b));
            self.push(self.now, NemesisAction::KillVoter(voter, 3_000));
            let mut at = self.now + self.random_millis(100..400);
            for _ in 0..6 {
                self.push(at, NemesisAction::Kill(voter));
                self.push(at + Duration::from_millis(1), NemesisAction::Start(voter));
                at += self.random_millis(250..500);
            }

            self.now += Duration::from_millis(3_200);
            self.push(self.now, NemesisAction::Heal(a, b));
        }
    }

    /// Schedules rounds in which the master that votes for a new leader loses power at once. After
    /// its restart it reaches the old leader before the new one.
    pub(super) fn votes(&mut self, faults: usize) {
        for _ in 0..faults.div_ceil(4) {
            self.wait(1_000..2_000);
            self.push(self.now, NemesisAction::VoteTrap);
            // Allow time for an election, and twice the time that one of the two leaders needs to
            // acknowledge a write.
            self.now += Duration::from_millis(9_000);
        }
    }

    /// Schedules faults that kill the leader, or cut it off from the other masters but not from its
    /// minions.
    pub(super) fn leaders(&mut self, faults: usize) {
        for _ in 0..faults {
            self.wait(300..1_500);
            let ms = self.rng.random_range(300..2_000_u16);
            let action = if self.rng.random_bool(0.5) {
                NemesisAction::KillLeader(ms)
            } else {
                NemesisAction::CutLeader(ms)
            };
            self.push(self.now, action);
            self.now += Duration::from_millis(u64::from(ms) + 1);
        }
    }

    /// Schedules the rejection of an attached minion's key. Repeated leader faults follow, while
    /// the masters have to close the minion's sessions.
    pub(super) fn revocations(&mut self, faults: usize) {
        if let Some(minion) = self.shape.rejected_minion() {
            self.push(self.now, NemesisAction::Reject(minion));
        }
        self.leaders(faults);
    }

    /// Schedules frequent power losses of minions, so that they hit running jobs.
    pub(super) fn minion_power(&mut self, faults: usize) {
        for _ in 0..faults * 2 {
            self.wait(50..500);
            let number = self.random_minion();
            let (begin, end) = self.reserve(FaultTarget::Minion(number), 800);
            self.push(begin, NemesisAction::PowerOff(Host::Minion(number)));
            self.push(end, NemesisAction::Start(Host::Minion(number)));
        }
    }

    /// Schedules jumps of wall clocks by up to a minute, mostly on minions. At the end, one master
    /// is restarted.
    pub(super) fn clocks(&mut self, faults: usize) {
        for _ in 0..faults {
            self.wait(300..1_500);
            let host = if self.rng.random_bool(0.8) {
                Host::Minion(self.random_minion())
            } else {
                self.random_master()
            };
            let ms = self.rng.random_range(-60_000..60_000);
            self.push(self.now, NemesisAction::StepClock(host, ms));
        }

        self.now += Duration::from_secs(2);
        let host = self.random_master();
        self.push(self.now, NemesisAction::Kill(host));
        self.push(self.now + Duration::from_secs(1), NemesisAction::Start(host));
    }

    /// Schedules rounds in which a master stays down until the others have purged the log entries
    /// that it lacks. It then receives a snapshot, and loses power soon after.
    pub(super) fn snapshots(&mut self, faults: usize) {
        for _ in 0..faults.div_ceil(4) {
            self.wait(300..900);
            let host = self.random_master();
            self.push(self.now, NemesisAction::Kill(host));
            self.wait(4_000..7_000);
            self.push(self.now, NemesisAction::Start(host));
            self.wait(400..2_500);
            self.push(self.now, NemesisAction::PowerOff(host));
            self.wait(200..800);
            self.push(self.now, NemesisAction::Start(host));
            self.now += Duration::from_millis(1_500);
        }
    }

    /// Schedules rounds in which one master is rolled back to a twelve-second-old copy of its disk.
    ///
    /// A second master still has the entries that the first acknowledged since the copy. The third
    /// stays up, or goes down, or has missed those entries and may still consider itself the
    /// leader.
    pub(super) fn rollbacks(&mut self, faults: usize) {
        for _ in 0..faults.div_ceil(4) {
            self.wait(500..1_500);
            let first = self.rng.random_range(0..3_u8);
            let [rolled_back, second, third] =
                [0, 1, 2].map(|offset| Host::Master((first + offset) % 3 + 1));

            // Choose what happens to the other masters when the copy is made, when the rolled-back
            // master restarts, and a few seconds after that.
            let (at_copy, at_restart, after_restart) = match self.rng.random_range(0..5_u8) {
                // The third master stays up.
                0 => (vec![], vec![], vec![]),
                // The third master is down while the rolled-back one restarts.
                1 => (vec![], vec![NemesisAction::Kill(third)], vec![NemesisAction::Start(third)]),
                // The third master misses the entries, and at first reaches only the rolled-back
                // one.
                2 => (
                    vec![NemesisAction::Cut(third, rolled_back), NemesisAction::Cut(third, second)],
                    vec![NemesisAction::Heal(third, rolled_back)],
                    vec![NemesisAction::Heal(third, second)],
                ),
                // The third master is down and misses the entries. Then all three start together.
                _ => (
                    vec![NemesisAction::Kill(third)],
                    vec![
                        NemesisAction::Kill(second),
                        NemesisAction::Start(second),
                        NemesisAction::Start(third),
                    ],
                    vec![],
                ),
            };

            self.push(self.now, NemesisAction::CopyDisk(rolled_back));
            at_copy.into_iter().for_each(|action| self.push(self.now, action));
            self.now += Duration::from_secs(12);
            self.push(self.now, NemesisAction::Kill(rolled_back));
            self.push(self.now, NemesisAction::RestoreDisk(rolled_back));

            // Wait long enough for an election, so that the master that goes down next is not the
            // only one with the acknowledged entries.
            self.wait(1_500..2_000);
            at_restart.into_iter().for_each(|action| self.push(self.now, action));
            self.push(self.now, NemesisAction::Start(rolled_back));
            self.wait(3_000..4_000);
            after_restart.into_iter().for_each(|action| self.push(self.now, action));
            self.now += Duration::from_secs(2);
        }
    }

    /// Schedules rounds that test whether acknowledged entries survive a damaged disk.
    ///
    /// One master lags while the other two commit entries. Then `damage` hits the disk of one of
    /// those two, and the other loses power. The lagging and the damaged master must not form a
    /// majority that drops the entries.
    pub(super) fn damaged_majorities(&mut self, faults: usize, damage: fn(Host) -> NemesisAction) {
        for _ in 0..faults.div_ceil(4) {
            self.wait(1_500..2_500);
            let lagging = self.rng.random_range(0..3_u8);
            let [lagging, damaged, dying] =
                [0, 1, 2].map(|offset| Host::Master((lagging + offset) % 3 + 1));
            for other in [damaged, dying] {
                self.push(self.now, NemesisAction::Cut(lagging, other));
            }

            self.wait(800..1_500);
            self.push(self.now, NemesisAction::PowerOff(damaged));
            self.push(self.now, damage(damaged));
            self.push(self.now, NemesisAction::PowerOff(dying));
            for other in [damaged, dying] {
                self.push(self.now, NemesisAction::Heal(lagging, other));
            }

            self.push(self.now, NemesisAction::Start(damaged));
            self.wait(2_000..3_500);
            self.push(self.now, NemesisAction::Start(dying));

            // The damaged master needs this long until it votes under its new id.
            self.now += Duration::from_secs(4);
        }
    }
}
