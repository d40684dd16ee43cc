//! The plan `wide`: all kinds of faults of masters, links and clocks, in a cluster of any shape.
//! Stored regression seeds depend on it, so do not change which random numbers it draws, or their
//! order.

use super::{Act, Draft, Host, Subject};
use rand::RngExt;
use std::time::Duration;

/// The time that a master with a damaged disk gets until it votes again. No other master goes down
/// meanwhile.
const RECOVERY: Duration = Duration::from_secs(6);

/// The number of values of `kind` from which [`PlanBuilder::wide_fault`] selects a fault.
pub(super) const SORTS: u8 = 16;

impl Draft {
    /// Schedules `faults` random faults. The one in the middle is a power cut of all masters.
    pub(super) fn wide(&mut self, faults: usize) {
        let mut damaged = false;
        for number in 0..faults {
            self.wait(100..1_200);
            let kind = self.rng.random_range(0..SORTS);
            if number == faults / 2 {
                self.power_cut();
            } else {
                self.one_of_wide(kind, &mut damaged);
            }
        }
    }

    /// Schedules the fault that `kind` selects. `damaged` tracks whether the plan has already
    /// damaged a master's disk, which it does at most once.
    pub(super) fn one_of_wide(&mut self, kind: u8, damaged: &mut bool) {
        match kind {
            0..=4 => self.ordinary(),
            5..=6 => self.partition(),
            7 => self.slow(),
            8 => {
                let ms = self.rng.random_range(300..3_000_u16);
                let begin = self.quiet(Duration::from_millis(u64::from(ms) + 1));
                self.push(begin, Act::KillLeader(ms));
            }
            9 => {
                let ms = self.rng.random_range(300..3_000_u16);
                self.push(self.now, Act::CutLeader(ms));
            }
            // Three masters can survive only one damaged disk, and fewer masters none.
            10 if self.shape.masters >= 3 && !*damaged => {
                *damaged = true;
                self.damage();
            }
            11 => self.refusal(),
            12..=13 => self.clock(),
            14 => self.push(self.now, Act::HandOver),
            _ => self.members(),
        }
    }

    /// Reserves the masters for the duration `time`, so that no other fault takes one down. Returns
    /// the start of that period, which is as early as possible.
    pub(super) fn quiet(&mut self, time: Duration) -> Duration {
        let begin = self.now.max(self.busy.get(&Subject::Masters).copied().unwrap_or_default());
        self.busy.insert(Subject::Masters, begin + time);
        begin
    }

    /// Schedules a partition of the masters and its healing. It splits them into two groups,
    /// isolates one master, or leaves one master as a bridge between two groups. Links that already
    /// have a fault are skipped.
    pub(super) fn partition(&mut self) {
        let all: Vec<Host> = self.shape.masters().collect();
        let middle = self.rng.random_range(0..all.len());

        let kind = self.rng.random_range(0..3_u8);
        let one_way = self.rng.random_bool(0.25);
        let end = self.now + self.millis(500..5_000);
        for (i, a) in all.iter().enumerate() {
            for (j, b) in all.iter().enumerate().skip(i + 1) {
                let cut = match kind {
                    // Two groups.
                    0 => (i <= middle) != (j <= middle),
                    // One isolated master.
                    1 => i == middle || j == middle,
                    // A bridge: only the master in the middle reaches both sides.
                    _ => i != middle && j != middle && (i < middle) != (j < middle),
                };

                let subject = Subject::Link(*a.min(b), *a.max(b));
                if !cut || self.busy.get(&subject).is_some_and(|busy| *busy > self.now) {
                    continue;
                }

                self.busy.insert(subject, end + Duration::from_millis(1));
                self.push(
                    self.now,
                    if one_way { Act::CutOneWay(*a, *b) } else { Act::Cut(*a, *b) },
                );
                self.push(end, Act::Mend(*a, *b));
            }
        }
    }

    /// Schedules a period of high latency on a random link, between two masters or between a master
    /// and a minion.
    fn slow(&mut self) {
        let a = self.master();
        let b = Host::Minion(self.minion());
        let other = self.master();
        let (a, b) = if other == a || self.rng.random_bool(0.3) {
            (a, b)
        } else {
            (a.min(other), a.max(other))
        };
        let (begin, end) = self.hold(Subject::Link(a.min(b), a.max(b)), 6_000);
        let ms = self.rng.random_range(50..400_u16);
        self.push(begin, Act::Slow(a, b, ms));
        self.push(end, Act::Mend(a, b));
    }

    /// Schedules a power loss of a random master, a corruption or erasure of its disk, and its
    /// restart.
    fn damage(&mut self) {
        let host = self.master();
        let downtime = self.millis(300..2_000);
        let begin = self.quiet(downtime + RECOVERY);
        self.push(begin, Act::PowerOff(host));
        let damage = if self.rng.random_bool(0.5) { Act::Rot(host) } else { Act::Wipe(host) };
        self.push(begin, damage);
        self.push(begin + downtime, Act::Start(host));
    }

    /// Schedules failing writes on a random master's disk. The master exits because of them and is
    /// restarted.
    fn refusal(&mut self) {
        let host = self.master();
        let begin = self.quiet(Duration::from_secs(2));
        let fault =
            if self.rng.random_bool(0.5) { Act::FailDisk(host) } else { Act::FillDisk(host) };
        self.push(begin, fault);

        // A master that had nothing to write is still running, so kill it.
        self.push(begin + Duration::from_millis(900), Act::Kill(host));
        self.push(begin + Duration::from_millis(1_000), Act::Start(host));
    }

    /// Schedules a jump of up to ten minutes, or a drift of up to 10 %, of a random machine's wall
    /// clock.
    fn clock(&mut self) {
        let host =
            if self.rng.random_bool(0.5) { Host::Minion(self.minion()) } else { self.master() };
        let act = if self.rng.random_bool(0.7) {
            Act::StepClock(host, self.rng.random_range(-600_000..600_000))
        } else {
            Act::DriftClock(host, self.rng.random_range(-100..100))
        };
        self.push(self.now, act);
    }

    /// Schedules a change of a random master's role (drain or demote), and its reversal.
    fn members(&mut self) {
        let host = self.master();
        let (begin, end) = self.hold(Subject::Members, 4_000);
        let (change, undo) = if self.rng.random_bool(0.5) || self.shape.masters < 3 {
            (Act::Drain(host), Act::Undrain(host))
        } else {
            (Act::Demote(host), Act::Promote(host))
        };
        self.push(begin, change);
        self.push(end, undo);
    }
}
