//! The plan `wide`: whatever goes wrong with masters, links and clocks, on a cluster of any shape.
//! Seeds of it are kept, so what is drawn, and in which order, stays as it is.

use super::{Act, Draft, Host, Subject};
use rand::RngExt;
use std::time::Duration;

/// How long a master whose disk was damaged may take until it votes again; no other master goes
/// down meanwhile.
const RECOVERY: Duration = Duration::from_secs(6);

/// Sorts of faults that [`Draft::one_of_wide`] knows.
pub(super) const SORTS: u8 = 16;

impl Draft {
    pub(super) fn wide(&mut self, faults: usize) {
        let mut damaged = false;
        for number in 0..faults {
            self.wait(100..1_200);
            let sort = self.rng.random_range(0..SORTS);
            if number == faults / 2 {
                self.power_cut();
            } else {
                self.one_of_wide(sort, &mut damaged);
            }
        }
    }

    /// One fault. `damaged` says whether a master's disk was.
    pub(super) fn one_of_wide(&mut self, sort: u8, damaged: &mut bool) {
        match sort {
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
            // Two damaged disks would be too many for three masters, and one is for fewer.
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

    /// From when on all masters are up for `time`.
    pub(super) fn quiet(&mut self, time: Duration) -> Duration {
        let begin = self.now.max(self.busy.get(&Subject::Masters).copied().unwrap_or_default());
        self.busy.insert(Subject::Masters, begin + time);
        begin
    }

    /// Some masters do not hear some others, until it is mended: halves, a ring with a gap, a
    /// bridge, one alone.
    pub(super) fn partition(&mut self) {
        let all: Vec<Host> = self.shape.masters().collect();
        let middle = self.rng.random_range(0..all.len());

        let kind = self.rng.random_range(0..3_u8);
        let one_way = self.rng.random_bool(0.25);
        let end = self.now + self.millis(500..5_000);
        for (i, a) in all.iter().enumerate() {
            for (j, b) in all.iter().enumerate().skip(i + 1) {
                let cut = match kind {
                    // Halves.
                    0 => (i <= middle) != (j <= middle),
                    // One alone.
                    1 => i == middle || j == middle,
                    // A bridge: only one hears both sides.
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

    /// A link becomes slow.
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

    /// A master goes down, its disk is damaged, and it comes back.
    fn damage(&mut self) {
        let host = self.master();
        let down = self.millis(300..2_000);
        let begin = self.quiet(down + RECOVERY);
        self.push(begin, Act::PowerOff(host));
        let damage = if self.rng.random_bool(0.5) { Act::Rot(host) } else { Act::Wipe(host) };
        self.push(begin, damage);
        self.push(begin + down, Act::Start(host));
    }

    /// A disk refuses writes; the master ends of it and is started again.
    fn refusal(&mut self) {
        let host = self.master();
        let begin = self.quiet(Duration::from_secs(2));
        let refusal =
            if self.rng.random_bool(0.5) { Act::FailDisk(host) } else { Act::FillDisk(host) };
        self.push(begin, refusal);

        // Had it nothing to write, it did not notice.
        self.push(begin + Duration::from_millis(900), Act::Kill(host));
        self.push(begin + Duration::from_millis(1_000), Act::Start(host));
    }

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

    /// An operator changes what a master is for, and changes it back.
    fn members(&mut self) {
        let host = self.master();
        let (begin, end) = self.hold(Subject::Members, 4_000);
        let (to, back) = if self.rng.random_bool(0.5) || self.shape.masters < 3 {
            (Act::Drain(host), Act::Undrain(host))
        } else {
            (Act::Demote(host), Act::Promote(host))
        };
        self.push(begin, to);
        self.push(end, back);
    }
}
