//! How many minions a second this master takes on: from what a handshake costs it, and from whether
//! it keeps up. Pure.
//!
//! ```text
//!   rate = a share of all cores ÷ what a handshake's cryptography takes × ease
//!   ease   falls by a fifth whenever the sessions' runtime runs late while minions attach, or all of them answer late; it comes
//!          back in steps of a tenth
//! ```
//!
//! Handshakes are measured in wall time, and the shortest of the newest few counts: the others were
//! preempted. The factor `ease` accounts for that contention.
//!
//! Minions answer late when too many were let in: their hosts or the links to them are busy, with
//! each other's handshakes in the worst case. Without that sign a fleet behind one host would try,
//! run out of time and try again, for ever.
//!
//! **Invariants.** The rate never leaves what [`Pace::rate`] is given as its highest, and never
//! falls below [`RATE_MIN`]. Peers that say nothing have no influence on it, nor have strangers
//! that answer late; accepted minions that do so on purpose have none while one of the newest
//! [`COSTS_KEPT`] does not.

use saltern_consensus::mesh::presence::AttachRoom;
use std::collections::VecDeque;
use std::time::Duration;

/// Part of all cores that goes into the cryptography of handshakes, in thousandths. The rest of
/// what attaching costs (the ZMTP proxy, the session, its seat, its subscription) is about twice as
/// much again, and the group has to live beside it.
const SHARE_THOUSANDTHS: u64 = 250;

/// Least rate, a second: what the slowest machine does.
const RATE_MIN: f64 = 50.0;

/// Highest rate, a second: beyond it, other things than cryptography decide.
const RATE_MAX: f64 = 5_000.0;

/// Part of a second's rate that may enter at once: a burst of that size delays no other minion.
const BURST: f64 = 0.25;

/// Least burst: a small fleet never meets a queue.
const BURST_MIN: f64 = 128.0;

/// Lateness that means that there is too much to do: a twentieth of the time that a handshake has.
/// Heartbeats run elsewhere.
const LATE: Duration = Duration::from_millis(250);

/// A minion's answer that takes so long means the same: the longest round trip takes less than half
/// of it.
const ANSWERED_LATE: Duration = Duration::from_millis(750);

/// Looks without a handshake after which the answers before them say nothing any more.
const IDLE_LOOKS_MAX: u32 = 10;

/// What is left of the rate at the least, however late it is: thousands still come back in tens of
/// seconds.
const EASE_MIN: f64 = 0.05;

/// Handshakes of which the shortest counts.
const COSTS_KEPT: usize = 16;

/// The rate and what it comes from.
#[derive(Debug, Clone)]
pub struct Pace {
    cores: u64,
    /// What the newest handshakes took.
    costs: VecDeque<Duration>,
    /// How long the newest minions took to answer.
    waits: VecDeque<Duration>,
    /// What is left of the rate that follows from it, [`EASE_MIN`] to 1.
    ease: f64,
    /// Handshakes since the last look at the lateness.
    worked: u32,
    /// Looks since the last handshake.
    idle: u32,
}

impl Pace {
    /// `cost` is what a handshake took when it was tried at the start, and `cores` how many there
    /// are.
    pub fn new(cost: Duration, cores: usize) -> Self {
        let cores = u64::try_from(cores.max(1)).unwrap_or(1);
        Self {
            cores,
            costs: VecDeque::from([cost]),
            waits: VecDeque::new(),
            ease: 1.0,
            worked: 0,
            idle: 0,
        }
    }

    /// Records how long a handshake's cryptography took, and how long an accepted minion took to
    /// answer. The delays of strangers are ignored: any peer can make a key.
    pub fn handle_worked(&mut self, took: Duration, waited: Option<Duration>) {
        self.worked = self.worked.saturating_add(1);
        for (kept, newest) in [(&mut self.costs, Some(took)), (&mut self.waits, waited)] {
            let Some(newest) = newest else { continue };
            if kept.len() >= COSTS_KEPT {
                kept.pop_front();
            }
            kept.push_back(newest);
        }
    }

    /// A timer of the sessions' runtime rang so late.
    pub fn handle_lateness(&mut self, late: Duration) {
        let worked = std::mem::take(&mut self.worked);
        self.idle = if worked > 0 { 0 } else { self.idle.saturating_add(1) };
        if self.idle >= IDLE_LOOKS_MAX {
            self.waits.clear();
        }

        let is_slow = self.waits.len() >= COSTS_KEPT
            && self.waits.iter().all(|waited| *waited >= ANSWERED_LATE);
        if late < LATE && !is_slow {
            self.ease = (self.ease * 1.1).min(1.0);
        } else if worked > 0 {
            self.ease = (self.ease * 0.8).max(EASE_MIN);
        }
    }

    /// Whether there has been no handshake for a while, and the rate has recovered from the last
    /// ones.
    pub fn is_idle(&self) -> bool {
        self.idle >= IDLE_LOOKS_MAX && self.ease >= 1.0
    }

    /// What a handshake takes at present.
    pub fn cost(&self) -> Duration {
        self.costs.iter().min().copied().unwrap_or_default()
    }

    /// How many a second, and how many at once. `highest` is what an operator allows, 0 for as many
    /// as go.
    pub fn rate(&self, highest: u32) -> (f64, f64) {
        let share = Duration::from_millis(SHARE_THOUSANDTHS * self.cores);
        let measured = share.as_secs_f64() / self.cost().as_secs_f64().max(1e-6);
        let rate = (measured.min(RATE_MAX) * self.ease).max(RATE_MIN);
        if highest == 0 {
            return (rate, (rate * BURST).max(BURST_MIN));
        }

        let rate = rate.min(f64::from(highest));
        (rate, (rate * BURST).max(BURST_MIN.min(f64::from(highest))))
    }
}

/// Over how long `minions` that lost their master spread their first attempts at others, which have
/// so much `room` together. Nothing for those that may come at once, and never more than `longest`:
/// behind it, slots do the rest.
pub fn reconnect_window(minions: u64, room: AttachRoom, longest: Duration) -> Duration {
    let behind = minions.saturating_sub(room.burst.into());
    let window = Duration::from_millis(behind.saturating_mul(1000) / u64::from(room.rate.max(1)));
    window.min(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: Duration = Duration::from_micros(250);

    fn rate(pace: &Pace) -> u64 {
        pace.rate(0).0 as u64
    }

    #[test]
    fn the_rate_follows_from_what_a_handshake_costs() {
        let mut pace = Pace::new(COST, 2);
        assert_eq!(
            rate(&pace),
            2000,
            "half a second of a core, at a quarter of a millisecond each"
        );

        (0..15).for_each(|_| pace.handle_worked(COST * 4, Some(COST)));
        assert_eq!(rate(&pace), 2000, "they were interrupted");
        pace.handle_worked(COST * 4, Some(COST));
        assert_eq!(rate(&pace), 500, "four times as dear");

        (0..200).for_each(|_| pace.handle_worked(Duration::from_secs(1), Some(COST)));
        assert_eq!(rate(&pace), 50, "never nothing");
        assert_eq!(rate(&Pace::new(Duration::ZERO, 64)), 5000, "never everything");
    }

    #[test]
    fn a_master_that_runs_late_takes_on_fewer_until_it_keeps_up() {
        let mut pace = Pace::new(COST, 2);
        for _ in 0..3 {
            pace.handle_worked(COST, Some(COST));
            pace.handle_lateness(LATE);
        }

        assert_eq!(rate(&pace), 1024);
        pace.handle_lateness(LATE);
        assert_eq!(rate(&pace), 1024, "no minion attached: it is late for another reason");

        (0..20).for_each(|_| pace.handle_lateness(Duration::ZERO));
        assert_eq!(rate(&pace), 2000);
        for _ in 0..100 {
            pace.handle_worked(COST, Some(COST));
            pace.handle_lateness(LATE);
        }

        assert_eq!(rate(&pace), 100, "a twentieth at the least");
    }

    #[test]
    fn a_fleet_that_answers_late_is_let_in_more_slowly_and_one_slow_minion_changes_nothing() {
        let mut pace = Pace::new(COST, 2);
        let on_time = Duration::ZERO;
        let mut look = |waited: &[Duration]| {
            waited.iter().for_each(|waited| pace.handle_worked(COST, Some(*waited)));
            pace.handle_lateness(on_time);
            rate(&pace)
        };
        let mut mixed = [ANSWERED_LATE; COSTS_KEPT];
        assert_eq!(look(&mixed[1..]), 2000, "too few to tell");
        assert_eq!(look(&mixed), 1600);
        assert_eq!(look(&[]), 1600, "no minion finished: no reason to let in more");

        mixed[3] = COST;
        assert_eq!(look(&mixed), 1760, "only some minions answer late");
        assert_eq!(look(&[ANSWERED_LATE; COSTS_KEPT]), 1408);

        let after = (0..20).map(|_| look(&[])).last();
        assert_eq!(after, Some(2000), "what was long ago says nothing");
    }

    #[test]
    fn minions_spread_over_as_long_as_the_others_take_for_them() {
        let room = AttachRoom { rate: 1000, burst: 500 };
        let longest = Duration::from_secs(30);
        let window = |minions| reconnect_window(minions, room, longest).as_millis();
        assert_eq!(
            [0, 300, 500, 2_000, 6_000].map(window),
            [0, 0, 0, 1_500, 5_500],
            "nothing for a small fleet"
        );
        assert_eq!(window(10_000_000), 30_000);
        assert_eq!(
            reconnect_window(100, AttachRoom::default(), longest),
            longest,
            "no master that could take them is known"
        );
        assert_eq!(
            reconnect_window(6_000, room, Duration::from_secs(2)).as_millis(),
            2_000,
            "as an operator limits it"
        );
        assert_eq!(reconnect_window(6_000, room, Duration::ZERO), Duration::ZERO);
    }

    #[test]
    fn an_operator_may_set_a_limit() {
        let pace = Pace::new(COST, 2);
        assert_eq!(pace.rate(0), (2000.0, 500.0));
        assert_eq!(pace.rate(600), (600.0, 150.0));
        assert_eq!(pace.rate(20), (20.0, 20.0));
        assert_eq!(pace.rate(9999), (2000.0, 500.0));
    }
}
