//! The plan `classic`: kills, power cuts and broken links. Stored regression seeds depend on it, so
//! do not change which random numbers it draws, or their order.

use super::{FaultTarget, Host, NemesisAction, PlanBuilder};
use rand::RngExt;
use std::time::Duration;

impl PlanBuilder {
    /// Schedules `faults` faults in which a machine goes down or a link breaks. The one in the
    /// middle is a power cut of all masters.
    pub(super) fn classic(&mut self, faults: usize) {
        for number in 0..faults {
            self.now += Duration::from_millis(self.rng.random_range(100..1_200));
            if number == faults / 2 {
                self.power_cut();
            } else {
                self.basic_fault();
            }
        }
    }

    /// Schedules one basic fault: a master or a minion goes down, or a link breaks between two
    /// masters or between a master and a minion.
    pub(super) fn basic_fault(&mut self) {
        match self.rng.random_range(0..10_u8) {
            // A master goes down. `reserve` returns a span of time in which its target has no other
            // fault. Its number bounds the length of the span, in milliseconds.
            0..=2 => {
                let host = self.random_master();
                let (begin, end) = self.reserve(FaultTarget::Masters, 4_000);
                let down = self.kill_or_power_off(host);
                self.push(begin, down);
                self.push(end, NemesisAction::Start(host));
            }

            // A minion goes down.
            3..=4 => {
                let number = self.random_minion();
                let (begin, end) = self.reserve(FaultTarget::Minion(number), 3_000);
                let down = self.kill_or_power_off(Host::Minion(number));
                self.push(begin, down);
                self.push(end, NemesisAction::Start(Host::Minion(number)));
            }

            // The link between two different masters breaks.
            5..=7 if self.shape.masters > 1 => {
                let a = self.random_master();
                let b = loop {
                    let b = self.random_master();
                    if b != a {
                        break b;
                    }
                };
                self.link_fault(a, b);
            }

            // The link between a master and a minion breaks.
            _ => {
                let a = self.random_master();
                let b = Host::Minion(self.random_minion());
                self.link_fault(a, b);
            }
        }
    }

    /// Schedules a cut, a stall or a one-way cut of the link between `a` and `b`, and its healing.
    fn link_fault(&mut self, a: Host, b: Host) {
        let (begin, end) = self.reserve(FaultTarget::Link(a.min(b), a.max(b)), 6_000);
        let action = match self.rng.random_range(0..4_u8) {
            0 | 1 => NemesisAction::Cut(a, b),
            2 => NemesisAction::Stall(a, b),
            _ => NemesisAction::CutOneWay(a, b),
        };
        self.push(begin, action);
        self.push(end, NemesisAction::Heal(a, b));
    }

    /// Schedules a simultaneous power loss of all masters, which then restart one by one.
    pub(super) fn power_cut(&mut self) {
        let begin =
            self.now.max(self.busy_until.get(&FaultTarget::Masters).copied().unwrap_or_default());
        let mut last = begin;
        for host in self.shape.masters() {
            let end = begin + Duration::from_millis(self.rng.random_range(200..3_000));
            self.push(begin, NemesisAction::PowerOff(host));
            self.push(end, NemesisAction::Start(host));
            last = last.max(end);
        }
        self.busy_until.insert(FaultTarget::Masters, last + Duration::from_millis(1));
    }
}
