//! The plan `classic`: kills, power cuts and broken links. Stored regression seeds depend on it, so
//! do not change which random numbers it draws, or their order.

use super::{Act, Draft, Host, Subject};
use rand::RngExt;
use std::time::Duration;

impl Draft {
    /// Schedules `faults` basic faults. The one in the middle is a power cut of all masters.
    pub(super) fn classic(&mut self, faults: usize) {
        for number in 0..faults {
            self.now += Duration::from_millis(self.rng.random_range(100..1_200));
            if number == faults / 2 {
                self.power_cut();
            } else {
                self.ordinary();
            }
        }
    }

    /// Schedules one basic fault: a master or a minion goes down, or a link breaks between two
    /// masters or between a master and a minion.
    pub(super) fn ordinary(&mut self) {
        match self.rng.random_range(0..10_u8) {
            0..=2 => {
                let host = self.master();
                let (begin, end) = self.hold(Subject::Masters, 4_000);
                let down = self.down(host);
                self.push(begin, down);
                self.push(end, Act::Start(host));
            }
            3..=4 => {
                let number = self.minion();
                let (begin, end) = self.hold(Subject::Minion(number), 3_000);
                let down = self.down(Host::Minion(number));
                self.push(begin, down);
                self.push(end, Act::Start(Host::Minion(number)));
            }
            5..=7 if self.shape.masters > 1 => {
                let a = self.master();
                let b = loop {
                    let b = self.master();
                    if b != a {
                        break b;
                    }
                };
                self.link(a, b);
            }
            _ => {
                let a = self.master();
                let b = Host::Minion(self.minion());
                self.link(a, b);
            }
        }
    }

    /// Schedules a cut, a stall or a one-way cut of the link between `a` and `b`, and its healing.
    fn link(&mut self, a: Host, b: Host) {
        let (begin, end) = self.hold(Subject::Link(a.min(b), a.max(b)), 6_000);
        let act = match self.rng.random_range(0..4_u8) {
            0 | 1 => Act::Cut(a, b),
            2 => Act::Stall(a, b),
            _ => Act::CutOneWay(a, b),
        };
        self.push(begin, act);
        self.push(end, Act::Mend(a, b));
    }

    /// Schedules a simultaneous power loss of all masters, which then restart one by one.
    pub(super) fn power_cut(&mut self) {
        let begin = self.now.max(self.busy.get(&Subject::Masters).copied().unwrap_or_default());
        let mut last = begin;
        for host in self.shape.masters() {
            let end = begin + Duration::from_millis(self.rng.random_range(200..3_000));
            self.push(begin, Act::PowerOff(host));
            self.push(end, Act::Start(host));
            last = last.max(end);
        }
        self.busy.insert(Subject::Masters, last + Duration::from_millis(1));
    }
}
