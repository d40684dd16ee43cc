//! Computes how many minions per second may attach to this master, from the cost of a handshake and
//! from whether the master keeps up. This module does no I/O.
//!
//! ```text
//!   rate = (a share of all cores ÷ the time of a handshake's cryptography) × throttle factor
//! ```
//!
//! Handshakes are measured in wall time. Only the shortest of the last few counts, because the
//! others were preempted. The throttle factor accounts for that contention. It falls by a fifth
//! whenever the sessions' runtime runs late while minions attach, or all recent minions respond
//! late. Otherwise it recovers in steps of a tenth.
//!
//! Minions respond late when too many were admitted and their hosts or links are busy, at worst
//! with each other's handshakes. Without this signal, a fleet on one host would time out and retry
//! forever.
//!
//! The rate never exceeds the limit passed to [`AttachRateEstimator::rate`], and otherwise never
//! falls below [`RATE_MIN`]. Silent peers and slow unaccepted minions cannot influence it. Accepted
//! minions that are slow on purpose cannot either, as long as one of the last [`SAMPLES_MAX`]
//! responds in time.

use saltern_consensus::mesh::presence::AttachCapacity;
use std::collections::VecDeque;
use std::time::Duration;

/// The share of all CPU cores that may be spent on handshake cryptography, in thousandths. The rest
/// of attaching (the ZMTP proxy, the session, admission and subscription) costs about twice as much
/// again, and Raft needs CPU time too.
const SHARE_THOUSANDTHS: u64 = 250;

/// The minimum number of minions per second that may open a session. Even the slowest machine can
/// manage it.
const RATE_MIN: f64 = 50.0;

/// The maximum number of minions per second that may open a session. Above it, cryptography is no
/// longer the bottleneck.
const RATE_MAX: f64 = 5_000.0;

/// The number of minions that may open a session at once, as a fraction of one second's rate. A
/// burst of this size does not delay other minions.
const BURST: f64 = 0.25;

/// The lower bound on the number of minions that may open a session at once, so that a small fleet
/// never has to queue.
const BURST_MIN: f64 = 128.0;

/// The timer lateness at which the sessions' runtime counts as overloaded. It is a twentieth of the
/// handshake timeout. Raft's heartbeats run on another runtime and are not affected.
pub(super) const OVERLOAD_LATENESS: Duration = Duration::from_millis(250);

/// The handshake response time at which a minion counts as overloaded. It is more than twice the
/// longest network round trip.
const SLOW_RESPONSE: Duration = Duration::from_millis(750);

/// The number of consecutive load checks without a handshake after which earlier response times are
/// discarded.
const IDLE_CHECKS_MAX: u32 = 10;

/// The lowest factor to which overload can reduce the rate of new sessions. Even then, thousands of
/// minions reconnect within tens of seconds.
const THROTTLE_MIN: f64 = 0.05;

/// The number of recent handshakes whose cost and response time are retained.
const SAMPLES_MAX: usize = 16;

/// An estimator of the rate at which minions may attach, based on recent handshakes and on load.
#[derive(Debug, Clone)]
pub struct AttachRateEstimator {
    cores: u64,
    /// The time that the cryptography of each recent handshake took on this master.
    costs: VecDeque<Duration>,
    /// The time that each recent accepted minion took to respond during its handshake.
    response_times: VecDeque<Duration>,
    /// The factor by which overload reduces the rate, between [`THROTTLE_MIN`] and 1.
    throttle: f64,
    /// The number of handshakes since the last load check.
    handshakes_since_check: u32,
    /// The number of load checks since the last handshake.
    idle_checks: u32,
}

impl AttachRateEstimator {
    /// Creates an estimator for a machine with `cores` CPU cores. `cost` is the time of a trial
    /// handshake at start-up.
    pub fn new(cost: Duration, cores: usize) -> Self {
        let cores = u64::try_from(cores.max(1)).unwrap_or(1);
        Self {
            cores,
            costs: VecDeque::from([cost]),
            response_times: VecDeque::new(),
            throttle: 1.0,
            handshakes_since_check: 0,
            idle_checks: 0,
        }
    }

    /// Records the time `cost` of a handshake's cryptography, and the time that the minion took to
    /// respond. `response_time` must be `None` for an unaccepted minion, because any peer can
    /// generate a key.
    pub fn record_handshake(&mut self, cost: Duration, response_time: Option<Duration>) {
        self.handshakes_since_check = self.handshakes_since_check.saturating_add(1);
        for (samples, newest) in
            [(&mut self.costs, Some(cost)), (&mut self.response_times, response_time)]
        {
            let Some(newest) = newest else { continue };
            if samples.len() >= SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back(newest);
        }
    }

    /// Performs a load check, given how `late` a timer of the sessions' runtime fired. Lowers the
    /// rate if the master or the minions are overloaded while handshakes take place, and raises it
    /// if neither is.
    pub fn handle_lateness(&mut self, late: Duration) {
        let handshakes = std::mem::take(&mut self.handshakes_since_check);
        self.idle_checks = if handshakes > 0 { 0 } else { self.idle_checks.saturating_add(1) };
        if self.idle_checks >= IDLE_CHECKS_MAX {
            self.response_times.clear();
        }

        let minions_are_slow = self.response_times.len() >= SAMPLES_MAX
            && self.response_times.iter().all(|response_time| *response_time >= SLOW_RESPONSE);
        if late < OVERLOAD_LATENESS && !minions_are_slow {
            self.throttle = (self.throttle * 1.1).min(1.0);
        } else if handshakes > 0 {
            self.throttle = (self.throttle * 0.8).max(THROTTLE_MIN);
        }
    }

    /// Returns whether there has been no handshake for a while and the rate has fully recovered.
    pub fn is_idle(&self) -> bool {
        self.idle_checks >= IDLE_CHECKS_MAX && self.throttle >= 1.0
    }

    /// Returns the estimated cost of a handshake, which is the shortest of the recent measurements.
    pub fn cost(&self) -> Duration {
        self.costs.iter().min().copied().unwrap_or_default()
    }

    /// Returns the number of minions per second that may open a session, and the burst size.
    /// `limit` is the operator's maximum rate, where 0 means unlimited.
    pub fn rate(&self, limit: u32) -> (f64, f64) {
        let share = Duration::from_millis(SHARE_THOUSANDTHS * self.cores);
        let measured = share.as_secs_f64() / self.cost().as_secs_f64().max(1e-6);
        let rate = (measured.min(RATE_MAX) * self.throttle).max(RATE_MIN);
        if limit == 0 {
            return (rate, (rate * BURST).max(BURST_MIN));
        }

        let rate = rate.min(f64::from(limit));
        (rate, (rate * BURST).max(BURST_MIN.min(f64::from(limit))))
    }
}

/// Returns the period over which `minions` that have lost their master should spread their first
/// attempts to attach elsewhere.
///
/// `capacity` is the total rate and burst of the other masters. The period is zero if all minions
/// fit into the burst. It never exceeds `longest`, and the attach queue defers any excess.
pub fn reconnect_window(minions: u64, capacity: AttachCapacity, longest: Duration) -> Duration {
    let beyond_burst = minions.saturating_sub(capacity.burst.into());
    let window =
        Duration::from_millis(beyond_burst.saturating_mul(1000) / u64::from(capacity.rate.max(1)));
    window.min(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: Duration = Duration::from_micros(250);

    fn rate(pace: &AttachRateEstimator) -> u64 {
        pace.rate(0).0 as u64
    }

    #[test]
    fn the_rate_follows_from_what_a_handshake_costs() {
        let mut pace = AttachRateEstimator::new(COST, 2);
        assert_eq!(
            rate(&pace),
            2000,
            "half a second of a core, at a quarter of a millisecond each"
        );

        (0..15).for_each(|_| pace.record_handshake(COST * 4, Some(COST)));
        assert_eq!(rate(&pace), 2000, "only the fastest recent handshake counts");
        pace.record_handshake(COST * 4, Some(COST));
        assert_eq!(rate(&pace), 500, "all recent handshakes cost four times as much");

        (0..200).for_each(|_| pace.record_handshake(Duration::from_secs(1), Some(COST)));
        assert_eq!(rate(&pace), 50, "the rate has a minimum");
        assert_eq!(rate(&AttachRateEstimator::new(Duration::ZERO, 64)), 5000, "and a maximum");
    }

    #[test]
    fn a_master_that_runs_late_takes_on_fewer_until_it_keeps_up() {
        let mut pace = AttachRateEstimator::new(COST, 2);
        for _ in 0..3 {
            pace.record_handshake(COST, Some(COST));
            pace.handle_lateness(OVERLOAD_LATENESS);
        }

        assert_eq!(rate(&pace), 1024);
        pace.handle_lateness(OVERLOAD_LATENESS);
        assert_eq!(rate(&pace), 1024, "no minion attached: it is late for another reason");

        (0..20).for_each(|_| pace.handle_lateness(Duration::ZERO));
        assert_eq!(rate(&pace), 2000);
        for _ in 0..100 {
            pace.record_handshake(COST, Some(COST));
            pace.handle_lateness(OVERLOAD_LATENESS);
        }

        assert_eq!(rate(&pace), 100, "a twentieth at the least");
    }

    #[test]
    fn rate_falls_only_if_all_recent_minions_respond_slowly() {
        let mut pace = AttachRateEstimator::new(COST, 2);
        let on_time = Duration::ZERO;

        // Records handshakes with these response times, runs a load check, and returns the rate.
        let mut rate_after = |response_times: &[Duration]| {
            response_times
                .iter()
                .for_each(|response_times| pace.record_handshake(COST, Some(*response_times)));
            pace.handle_lateness(on_time);
            rate(&pace)
        };

        let mut mixed = [SLOW_RESPONSE; SAMPLES_MAX];
        assert_eq!(rate_after(&mixed[1..]), 2000, "too few to tell");
        assert_eq!(rate_after(&mixed), 1600);
        assert_eq!(rate_after(&[]), 1600, "no minion finished: no reason to let in more");

        mixed[3] = COST;
        assert_eq!(rate_after(&mixed), 1760, "only some minions answer late");
        assert_eq!(rate_after(&[SLOW_RESPONSE; SAMPLES_MAX]), 1408);

        let after = (0..20).map(|_| rate_after(&[])).last();
        assert_eq!(after, Some(2000), "old response times are discarded");
    }

    #[test]
    fn reconnect_window_is_the_time_other_masters_need_to_admit_the_minions() {
        let capacity = AttachCapacity { rate: 1000, burst: 500, ..AttachCapacity::default() };
        let longest = Duration::from_secs(30);
        let window = |minions| reconnect_window(minions, capacity, longest).as_millis();
        assert_eq!(
            [0, 300, 500, 2_000, 6_000].map(window),
            [0, 0, 0, 1_500, 5_500],
            "nothing for a small fleet"
        );
        assert_eq!(window(10_000_000), 30_000);
        assert_eq!(
            reconnect_window(100, AttachCapacity::default(), longest),
            longest,
            "no master that could take them is known"
        );
        assert_eq!(
            reconnect_window(6_000, capacity, Duration::from_secs(2)).as_millis(),
            2_000,
            "as an operator limits it"
        );
        assert_eq!(reconnect_window(6_000, capacity, Duration::ZERO), Duration::ZERO);
    }

    #[test]
    fn an_operator_may_set_a_limit() {
        let pace = AttachRateEstimator::new(COST, 2);
        assert_eq!(pace.rate(0), (2000.0, 500.0));
        assert_eq!(pace.rate(600), (600.0, 150.0));
        assert_eq!(pace.rate(20), (20.0, 20.0));
        assert_eq!(pace.rate(9999), (2000.0, 500.0));
    }
}
