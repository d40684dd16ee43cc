//! The plans `reactor` and `backlog`: faults of the masters while rules react to events.

use super::{FaultTarget, Host, Moment, NemesisAction, PlanBuilder};
use rand::RngExt;
use std::ops::Range;
use std::time::Duration;

/// The duration of a fault of the leader, in milliseconds. Most are long enough for an election.
const LEADER_FAULT_MS: Range<u16> = 300..2_000;

/// The time for which a master lags, in milliseconds. The others purge the entries that it lacks.
const LAG_MS: Range<u64> = 2_500..4_000;

/// The time for which all masters are down, in milliseconds. The events are then old enough for the
/// rules to pace them.
const OUTAGE_MS: Range<u64> = 12_000..15_000;

impl PlanBuilder {
    /// Schedules `faults` faults of masters, one after another. Every other one overlaps with a
    /// fault of a minion or of its links. Three more faults follow. Two depose the leader in the
    /// middle of a reaction, and the last restarts all masters while a rule is behind.
    pub(super) fn reactor(&mut self, faults: usize) {
        for number in 0..faults {
            self.wait(600..1_500);
            if number.is_multiple_of(2) {
                self.disturb_minion();
            }

            self.fail_master();
        }

        // These come last, because their duration is not known in advance.
        self.wait(600..1_500);
        self.push(self.now, NemesisAction::StallLeaderAt(Moment::Event));
        self.push(self.now, NemesisAction::StallLeaderAt(Moment::Call));
        self.push(self.now, NemesisAction::RestartWithBacklog);
    }

    /// Schedules an outage of all masters, in which each minion stores `events` events. Two leaders
    /// then die while the rules catch up. No minion fails, so every job has to run.
    pub(super) fn backlog(&mut self, events: usize) {
        let end = self.now + self.random_millis(OUTAGE_MS);
        for host in self.shape.masters() {
            self.push(self.now, NemesisAction::Kill(host));
            self.push(end, NemesisAction::Start(host));
        }
        self.push(self.now, NemesisAction::SendEvents(events));

        self.now = end;
        for _ in 0..2 {
            self.wait(2_000..6_000);
            self.fail_leader(NemesisAction::KillLeader);
        }
    }

    /// Schedules one random fault of the leader, of another master or of all masters, and waits
    /// until it has healed.
    pub(super) fn fail_master(&mut self) {
        match self.rng.random_range(0..12_u8) {
            0..=2 => self.fail_leader(NemesisAction::KillLeader),
            3..=4 => self.fail_leader(NemesisAction::CutLeader),
            5..=6 => self.fail_leader(NemesisAction::StallLeader),
            7 => self.push(self.now, NemesisAction::HandOver),
            8..=10 => self.lag_until_snapshot(),
            _ => {
                self.power_cut();
                self.now = self.busy_until[&FaultTarget::Masters];
            }
        }
    }

    /// Schedules `fault` for the leader, and waits until it has healed.
    pub(super) fn fail_leader(&mut self, fault: fn(u16) -> NemesisAction) {
        let ms = self.rng.random_range(LEADER_FAULT_MS);
        self.push(self.now, fault(ms));
        self.now += Duration::from_millis(u64::from(ms) + 1);
    }

    /// Keeps one master down or cut off until it needs a snapshot. It may then win the election of
    /// the next fault, with events that it never saw in the log.
    fn lag_until_snapshot(&mut self) {
        let host = self.random_master();
        let end = self.now + self.random_millis(LAG_MS);
        if self.rng.random_bool(0.5) {
            let down = self.kill_or_power_off(host);
            self.push(self.now, down);
            self.push(end, NemesisAction::Start(host));
        } else {
            for other in self.shape.masters().filter(|other| *other != host) {
                self.push(self.now, NemesisAction::Cut(host, other));
                self.push(end, NemesisAction::Heal(host, other));
            }
        }
        self.now = end;
    }

    /// Takes a minion down, or drops the masters' replies to it. Either makes the minion send
    /// events again that the cluster may already have.
    pub(super) fn disturb_minion(&mut self) {
        let number = self.random_minion();
        let minion = Host::Minion(number);
        let (begin, end) = self.reserve(FaultTarget::Minion(number), 2_000);
        if self.rng.random_bool(0.5) {
            let down = self.kill_or_power_off(minion);
            self.push(begin, down);
            self.push(end, NemesisAction::Start(minion));
        } else {
            for master in self.shape.masters() {
                self.push(begin, NemesisAction::CutOneWay(master, minion));
                self.push(end, NemesisAction::Heal(master, minion));
            }
        }
    }
}
