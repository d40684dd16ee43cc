//! The replicated record of how the cluster's time relates to the masters' clocks (ADR 114). This
//! module does no I/O.
//!
//! When the clocks are suddenly far ahead, only an operator can tell whether the cluster was off or
//! the clocks are wrong. The cluster's time never runs backwards, so it does not follow such
//! a *jump*. It continues from where it was, and this record holds the distance.
//!
//! ```text
//!                            ┌─ the clocks are corrected: the record is dropped
//!   cluster time ─── jump ───┤
//!                            └─ an admin confirms it: the cluster's time moves forward
//! ```
//!
//! Until then, every decision has to be right in both cases:
//!
//! - Whatever cannot be undone, such as a deletion or the end of a freeze, goes by the cluster's
//!   time. At least that much time has really passed.
//! - A token or a waiting job is usable only if it would also be valid after a confirmation. See
//!   [`ClusterClock::time_for`].
//!
//! Whatever is created during a jump has the same lifetime in both cases.

use saltern_wire::codec::Encoded;
use saltern_wire::{LogicalTime, cast};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The longest downtime that the cluster's time follows without a confirmation. It covers a night,
/// and is half the time for which jobs are kept by default.
pub const DOWNTIME_MAX: Duration = Duration::from_secs(12 * 3600);

/// The longest gap between two log entries that does not count as downtime. An idle leader writes
/// an entry every minute.
const GAP_MAX: Duration = Duration::from_secs(90);

/// The running time that makes up for one unit of downtime. Several jumps therefore share
/// [`DOWNTIME_MAX`], unless the cluster has run ten times as long as they have skipped.
const RUNNING_PER_DOWNTIME: u32 = 10;

/// The difference up to which two measurements of a jump count as equal.
pub const JUMP_TOLERANCE: Duration = Duration::from_secs(60);

/// The maximum number of steps in which an unconfirmed jump is recorded. Each restart can add one.
const STEPS_MAX: usize = 32;

/// The cluster's recent downtime, and the jumps of the masters' clocks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterClock {
    /// The downtime that running time had not made up for at `downtime_at`, in milliseconds.
    downtime_ms: u64,
    /// The time at which the latest downtime ended.
    downtime_at: LogicalTime,
    /// The steps in which the unconfirmed jump has grown, oldest and smallest first. It is empty if
    /// there is no such jump.
    steps: Vec<JumpStep>,
    /// The latest confirmed jump.
    confirmed: Option<ConfirmedJump>,
}

impl Encoded for ClusterClock {
    const KIND: u8 = 184;
}

/// The size of an unconfirmed jump from one point in the cluster's time on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct JumpStep {
    since: LogicalTime,
    ahead_ms: u64,
}

/// A period in which the cluster's time is now known to have been `ahead_ms` behind the real time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct ConfirmedJump {
    since: LogicalTime,
    until: LogicalTime,
    ahead_ms: u64,
}

/// The result of comparing the masters' clocks with the cluster's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockVerdict {
    /// The clocks are ahead by no more than a plausible downtime. They may also be behind.
    Plausible,
    /// The clocks are ahead by the recorded jump.
    KnownJump,
    /// The clocks are ahead by this much, which is neither plausible nor recorded.
    NewJump(Duration),
}

impl ClusterClock {
    /// Returns the size of the unconfirmed jump, or `None` if there is none.
    pub fn jump(&self) -> Option<Duration> {
        self.steps.last().map(|step| Duration::from_millis(step.ahead_ms))
    }

    /// Returns how far the cluster's time may move forward from `now` without a confirmation.
    pub fn plausible_downtime(&self, now: LogicalTime) -> Duration {
        // Otherwise an unconfirmed jump could become plausible just by waiting.
        let now = self.steps.first().map_or(now, |step| step.since.min(now));
        DOWNTIME_MAX.saturating_sub(self.downtime(now)).max(GAP_MAX)
    }

    /// Compares `clocks`, the median of the masters' clocks, with the cluster's time `now`.
    pub fn compare(&self, now: LogicalTime, clocks: LogicalTime) -> ClockVerdict {
        let ahead = clocks.since(now);
        if ahead <= self.plausible_downtime(now) {
            return ClockVerdict::Plausible;
        }

        match self.jump() {
            Some(jump) if jump.abs_diff(ahead) <= JUMP_TOLERANCE => ClockVerdict::KnownJump,
            Some(_) | None => ClockVerdict::NewJump(ahead),
        }
    }

    /// Returns the time against which to check the expiry of something that was created at
    /// `created`. This is `now`, plus as much of the unconfirmed jump as came after the creation.
    pub fn time_for(&self, created: LogicalTime, now: LogicalTime) -> LogicalTime {
        now.plus(self.jump().unwrap_or_default().saturating_sub(self.jump_at(created)))
    }

    /// Returns whether something that lives from `created` until `expires` is *suspended* at `now`:
    /// it has expired only if the unconfirmed jump is real.
    pub fn suspends(&self, created: LogicalTime, expires: LogicalTime, now: LogicalTime) -> bool {
        now < expires && self.time_for(created, now) >= expires
    }

    /// Returns the size that the unconfirmed jump had at `time`, which is zero before the jump.
    pub(crate) fn jump_at(&self, time: LogicalTime) -> Duration {
        let step = self.steps.iter().rfind(|step| step.since <= time);
        Duration::from_millis(step.map_or(0, |step| step.ahead_ms))
    }

    /// Returns when something with the timestamp `stamp` really happened. The two differ for the
    /// time between the latest confirmed jump and its confirmation.
    pub fn real_time(&self, stamp: LogicalTime) -> LogicalTime {
        match self.confirmed.filter(|jump| (jump.since..=jump.until).contains(&stamp)) {
            Some(jump) => stamp.plus(Duration::from_millis(jump.ahead_ms)),
            None => stamp,
        }
    }

    /// Returns the time that has passed between the timestamp `stamp` and `now`. A confirmed jump
    /// does not count if it came before `stamp`.
    pub fn age(&self, stamp: LogicalTime, now: LogicalTime) -> Duration {
        now.since(self.real_time(stamp))
    }

    /// Returns the latest timestamp whose [`Self::real_time`] is not after `real`.
    pub fn latest_stamp(&self, real: LogicalTime) -> LogicalTime {
        let Some(jump) = self.confirmed else { return real };
        let ahead = Duration::from_millis(jump.ahead_ms);
        if real < jump.since || real >= jump.until.plus(ahead) {
            return real;
        }

        let before_jump = jump.since.unix_micros().saturating_sub(1);
        let during_jump = real.unix_micros().saturating_sub(cast::micros(ahead));
        LogicalTime::from_unix_micros(before_jump.max(during_jump))
    }

    /// Returns whether a master read the time `stamp` before it knew of the latest confirmation.
    ///
    /// A master's time differs slightly from that of the log. Every jump is larger than the
    /// tolerance for this.
    pub(crate) fn is_before_confirmation(&self, stamp: LogicalTime) -> bool {
        self.confirmed.is_some_and(|jump| {
            stamp.plus(JUMP_TOLERANCE) < jump.until.plus(Duration::from_millis(jump.ahead_ms))
        })
    }

    /// Returns whether two consecutive log entries with these times have downtime between them.
    pub(crate) fn is_downtime(before: LogicalTime, now: LogicalTime) -> bool {
        before != LogicalTime::ZERO && now.since(before) > GAP_MAX
    }

    /// Counts the time from `before` until `now` as downtime.
    pub(crate) fn record_downtime(&mut self, before: LogicalTime, now: LogicalTime) {
        let downtime = self.downtime(before).saturating_add(now.since(before));
        self.downtime_ms = cast::millis(downtime.min(DOWNTIME_MAX));
        self.downtime_at = now;
    }

    /// Records that the clocks are `ahead` of the cluster's time from `now` on.
    pub(crate) fn record_jump(&mut self, now: LogicalTime, ahead: Duration) {
        let ahead_ms = cast::millis(ahead);

        // Clocks that were set back have never really been further ahead than they are now.
        let first_larger = self.steps.iter().find(|step| step.ahead_ms >= ahead_ms);
        let since = first_larger.map_or(now, |step| step.since);
        self.steps.retain(|step| step.ahead_ms < ahead_ms);
        self.steps.push(JumpStep { since, ahead_ms });

        // Without its step, something only expires earlier.
        if self.steps.len() > STEPS_MAX {
            self.steps.remove(1);
        }
    }

    /// Drops the unconfirmed jump, because the clocks have been corrected.
    pub(crate) fn drop_jump(&mut self) {
        self.steps.clear();
    }

    /// Marks the unconfirmed jump as confirmed at `now`, the time before the jump is added to it.
    pub(crate) fn confirm_jump(&mut self, now: LogicalTime) {
        let (Some(first), Some(last)) = (self.steps.first(), self.steps.last()) else { return };
        let confirmed = ConfirmedJump { since: first.since, until: now, ahead_ms: last.ahead_ms };
        *self = Self { confirmed: Some(confirmed), ..Self::default() };
    }

    /// Returns the downtime that running time has not made up for at `now`.
    fn downtime(&self, now: LogicalTime) -> Duration {
        let made_up = now.since(self.downtime_at) / RUNNING_PER_DOWNTIME;
        Duration::from_millis(self.downtime_ms).saturating_sub(made_up)
    }
}

/// A change to the relation between the cluster's time and the masters' clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClockCommand {
    /// Compares the masters' clocks with the time of this entry. The cluster's time follows
    /// plausible clocks, which also ends an unconfirmed jump. Any other clocks are recorded as one.
    Compare {
        /// The median of the masters' clocks when the leader stamped this entry.
        clocks: LogicalTime,
    },
    /// Moves the cluster's time forward by the unconfirmed jump. Refused unless there is a jump of
    /// the given size.
    Confirm {
        /// The size of the jump that the admin has seen, in milliseconds.
        jump_ms: u64,
    },
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-cluster-clock" => ClusterClock);

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn at(hours: u32) -> LogicalTime {
        LogicalTime::from_unix_micros(1_795_392_390_000_000).plus(HOUR * hours)
    }

    #[test]
    fn clocks_are_plausible_if_they_are_behind_or_at_most_a_night_ahead() {
        let clock = ClusterClock::default();
        assert_eq!(clock.compare(at(0), LogicalTime::ZERO), ClockVerdict::Plausible);
        assert_eq!(clock.compare(at(0), at(12)), ClockVerdict::Plausible);
        assert_eq!(clock.compare(at(0), at(13)), ClockVerdict::NewJump(HOUR * 13));
    }

    #[test]
    fn several_downtimes_share_one_limit_until_running_time_makes_up_for_them() {
        let mut clock = ClusterClock::default();
        clock.record_downtime(at(0), at(5));
        clock.record_downtime(at(5), at(10));

        assert_eq!(clock.compare(at(10), at(15)), ClockVerdict::NewJump(HOUR * 5));
        assert_eq!(clock.compare(at(40), at(45)), ClockVerdict::Plausible);
    }

    #[test]
    fn a_recorded_jump_does_not_become_plausible_by_waiting() {
        let mut clock = ClusterClock::default();
        clock.record_downtime(at(0), at(10));
        clock.record_jump(at(10), HOUR * 5);

        assert_eq!(clock.compare(at(1000), at(1005)), ClockVerdict::KnownJump);
    }

    #[test]
    fn only_the_part_of_a_jump_after_its_creation_counts_against_something() {
        let mut clock = ClusterClock::default();
        clock.record_jump(at(1), DAY * 30);
        clock.record_jump(at(3), DAY * 40);

        assert_eq!(clock.time_for(at(0), at(5)), at(5).plus(DAY * 40));
        assert_eq!(clock.time_for(at(2), at(5)), at(5).plus(DAY * 10));
        assert_eq!(clock.time_for(at(4), at(5)), at(5));
    }

    #[test]
    fn a_jump_that_shrinks_keeps_its_beginning() {
        let mut clock = ClusterClock::default();
        clock.record_jump(at(1), DAY * 365);
        clock.record_jump(at(3), DAY * 30);

        assert_eq!(clock.time_for(at(0), at(5)), at(5).plus(DAY * 30));
        assert_eq!(clock.time_for(at(2), at(5)), at(5));
    }

    #[test]
    fn a_jump_that_keeps_growing_has_a_bounded_record() {
        let mut clock = ClusterClock::default();
        (1..100).for_each(|step| clock.record_jump(at(step), DAY * step));

        assert_eq!(clock.steps.len(), STEPS_MAX);
        assert_eq!(clock.time_for(at(0), at(100)), at(100).plus(DAY * 99));
    }

    #[test]
    fn timestamps_from_during_a_confirmed_jump_count_from_their_real_time() {
        let mut clock = ClusterClock::default();
        clock.record_jump(at(10), HOUR * 100);
        clock.confirm_jump(at(20));

        assert_eq!(clock.real_time(at(15)), at(115));
        for stamp in [9, 10, 15, 20, 121].map(at) {
            for real in (0..130).map(at) {
                let is_due = clock.real_time(stamp) <= real;
                assert_eq!(stamp <= clock.latest_stamp(real), is_due, "{stamp} at {real}");
            }
        }
    }
}
