//! The plan `wide`: all kinds of faults of masters, links and clocks, in a cluster of any shape.
//! Stored regression seeds depend on it, so do not change which random numbers it draws, or their
//! order.

use super::{FaultTarget, Host, NemesisAction, PlanBuilder};
use rand::RngExt;
use std::time::Duration;

/// The time that a master with a damaged disk gets until it votes again. No other master goes down
/// meanwhile.
const RECOVERY: Duration = Duration::from_secs(6);

/// The number of values of `kind` from which [`PlanBuilder::wide_fault`] selects a fault.
pub(super) const WIDE_FAULT_KINDS: u8 = 16;

impl PlanBuilder {
    /// Schedules `faults` random faults. The one in the middle is a power cut of all masters.
    pub(super) fn wide(&mut self, faults: usize) {
        let mut damaged = false;
        for number in 0..faults {
            self.wait(100..1_200);
            let kind = self.rng.random_range(0..WIDE_FAULT_KINDS);
            if number == faults / 2 {
                self.power_cut();
            } else {
                self.wide_fault(kind, &mut damaged);
            }
        }
    }

    /// Schedules one fault of a master, a minion, a link or a clock. `kind` is a random number
    /// below [`WIDE_FAULT_KINDS`] that selects the fault. `damaged` tracks whether the plan has
    /// already damaged a master's disk, which it does at most once.
    pub(super) fn wide_fault(&mut self, kind: u8, damaged: &mut bool) {
        match kind {
            0..=4 => self.basic_fault(),
            5..=6 => self.partition(),
            7 => self.slow_link(),
            8 => {
                let ms = self.rng.random_range(300..3_000_u16);
                let begin = self.reserve_masters(Duration::from_millis(u64::from(ms) + 1));
                self.push(begin, NemesisAction::KillLeader(ms));
            }
            9 => {
                let ms = self.rng.random_range(300..3_000_u16);
                self.push(self.now, NemesisAction::CutLeader(ms));
            }
            // Three masters can survive only one damaged disk, and fewer masters none.
            10 if self.shape.masters >= 3 && !*damaged => {
                *damaged = true;
                self.damage_disk();
            }
            11 => self.failing_disk(),
            12..=13 => self.clock_fault(),
            14 => self.push(self.now, NemesisAction::HandOver),
            _ => self.role_change(),
        }
    }

    /// Reserves the masters for the duration `time`, so that no other fault takes one down. Returns
    /// the start of that period, which is as early as possible.
    pub(super) fn reserve_masters(&mut self, time: Duration) -> Duration {
        let begin =
            self.now.max(self.busy_until.get(&FaultTarget::Masters).copied().unwrap_or_default());
        self.busy_until.insert(FaultTarget::Masters, begin + time);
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
        let end = self.now + self.random_millis(500..5_000);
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

                let link = FaultTarget::Link(*a.min(b), *a.max(b));
                if !cut || self.busy_until.get(&link).is_some_and(|busy| *busy > self.now) {
                    continue;
                }

                // Reserve the link until just after it heals, so that no other fault overlaps this
                // one.
                self.busy_until.insert(link, end + Duration::from_millis(1));
                self.push(
                    self.now,
                    if one_way {
                        NemesisAction::CutOneWay(*a, *b)
                    } else {
                        NemesisAction::Cut(*a, *b)
                    },
                );
                self.push(end, NemesisAction::Heal(*a, *b));
            }
        }
    }

    /// Schedules a period of high latency on a random link, between two masters or between a master
    /// and a minion.
    fn slow_link(&mut self) {
        let a = self.random_master();
        let b = Host::Minion(self.random_minion());
        let other = self.random_master();
        let (a, b) = if other == a || self.rng.random_bool(0.3) {
            (a, b)
        } else {
            (a.min(other), a.max(other))
        };
        let (begin, end) = self.reserve(FaultTarget::Link(a.min(b), a.max(b)), 6_000);
        let ms = self.rng.random_range(50..400_u16);
        self.push(begin, NemesisAction::Slow(a, b, ms));
        self.push(end, NemesisAction::Heal(a, b));
    }

    /// Schedules a power loss of a random master, a corruption or erasure of its disk, and its
    /// restart.
    fn damage_disk(&mut self) {
        let host = self.random_master();
        let downtime = self.random_millis(300..2_000);
        let begin = self.reserve_masters(downtime + RECOVERY);
        self.push(begin, NemesisAction::PowerOff(host));
        let damage = if self.rng.random_bool(0.5) {
            NemesisAction::Rot(host)
        } else {
            NemesisAction::Wipe(host)
        };
        self.push(begin, damage);
        self.push(begin + downtime, NemesisAction::Start(host));
    }

    /// Schedules failing writes on a random master's disk. The master exits because of them and is
    /// restarted.
    fn failing_disk(&mut self) {
        let host = self.random_master();
        let begin = self.reserve_masters(Duration::from_secs(2));
        let fault = if self.rng.random_bool(0.5) {
            NemesisAction::FailDisk(host)
        } else {
            NemesisAction::FillDisk(host)
        };
        self.push(begin, fault);

        // A master that had nothing to write is still running, so kill it.
        self.push(begin + Duration::from_millis(900), NemesisAction::Kill(host));
        self.push(begin + Duration::from_millis(1_000), NemesisAction::Start(host));
    }

    /// Schedules a jump of up to ten minutes, or a drift of up to 10 %, of a random machine's wall
    /// clock.
    fn clock_fault(&mut self) {
        let host = if self.rng.random_bool(0.5) {
            Host::Minion(self.random_minion())
        } else {
            self.random_master()
        };
        let action = if self.rng.random_bool(0.7) {
            NemesisAction::StepClock(host, self.rng.random_range(-600_000..600_000))
        } else {
            NemesisAction::DriftClock(host, self.rng.random_range(-100..100))
        };
        self.push(self.now, action);
    }

    /// Schedules a change of a random master's role (drain or demote), and its reversal.
    fn role_change(&mut self) {
        let host = self.random_master();
        let (begin, end) = self.reserve(FaultTarget::Members, 4_000);
        let (change, undo) = if self.rng.random_bool(0.5) || self.shape.masters < 3 {
            (NemesisAction::Drain(host), NemesisAction::Undrain(host))
        } else {
            (NemesisAction::Demote(host), NemesisAction::Promote(host))
        };
        self.push(begin, change);
        self.push(end, undo);
    }
}
