//! Tracks the signs of life of one attached master, and decides when the master counts as gone.
//! This module does no I/O.
//!
//! A long message on a slow link delays pongs and keepalives, both on its own connection and on
//! every other connection that shares the link. While such a message is making progress, the link
//! counts as *congested*, and the minion waits a little longer for signs of life.
//!
//! The master likewise counts each chunk of a long message as a sign of life, so a slow link does
//! not make a session time out (ADR 56).

use super::STABLE_SESSION_AGE;
use saltern_wire::fanout::Keepalive;
use std::time::Duration;

/// The minimum time for which a minion stays with a master that has no quorum. A Raft election
/// takes much less.
pub const NO_QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// The period over which minions spread their departures from a master that has no quorum.
pub const NO_QUORUM_SPREAD: Duration = Duration::from_secs(5);

/// The time within which a master must report the status of the minion's key. The master either
/// responds from memory, or first proposes the new key to the Raft log.
pub(super) const KEY_STATUS_WITHIN: Duration = Duration::from_secs(15);

/// The time within which an accepted minion must be subscribed to its master's broadcasts. It
/// allows for receiving the keys and opening a new connection while many other minions are
/// connecting too.
pub(super) const SUBSCRIBE_WITHIN: Duration = Duration::from_secs(12);

/// The longest reconnect window that the minion obeys. A master announces this window so that its
/// minions do not all reconnect at once when it fails.
pub(super) const RECONNECT_WINDOW_MAX: Duration = Duration::from_secs(30);

/// The delay of a periodic liveness check beyond which the minion assumes that its own process was
/// paused, and does not count the delay against the master.
const OWN_LATENESS_MAX: Duration = Duration::from_millis(1_500);

/// The time that a master has to answer a ping after other masters have reported it as down.
///
/// It covers several of the longest round trips between regions, plus slack for a busy machine. If
/// it is too short, minions merely switch masters and lose nothing.
const SUSPECT_PONG_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The fraction (numerator, denominator) to which the ping timeout is reduced while a standby
/// session is ready. Wrongly giving up on the master costs nothing then.
const TIMEOUT_FRACTION_WITH_STANDBY: (u32, u32) = (2, 3);

/// The factor by which the ping interval of a standby session is longer than normal. The session is
/// checked again when it is needed.
const STANDBY_PING_FACTOR: u32 = 5;

/// The factor by which the ping interval may grow while other messages from the master show that it
/// is alive.
const BUSY_PING_FACTOR: u32 = 4;

/// The longest time to which the interval between pings is stretched. A master drops a session that
/// is silent for 20 s.
const STRETCHED_PING_INTERVAL_MAX: Duration = Duration::from_secs(15);

/// The maximum number of ping intervals between two pings while keepalives arrive.
///
/// A keepalive shows that the master is alive, so it postpones the next ping. Pings are still
/// needed, because keepalives are broadcast on a different connection than the session.
const KEEPALIVE_PING_FACTOR: u32 = 2;

/// The time that a message must take to arrive for the link to count as congested.
const SLOW_MESSAGE: Duration = Duration::from_millis(100);

/// The maximum time that a slow download or upload adds to the wait for a sign of life from a
/// master. Without a limit, a download from one master could hide the failure of another connection
/// forever.
const CONGESTION_GRACE_MAX: Duration = Duration::from_secs(20);

/// The intervals and timeouts by which a minion judges whether its master is alive.
#[derive(Debug, Clone, Copy)]
pub struct LivenessTimeouts {
    /// The normal time between two pings.
    pub ping_interval: Duration,
    /// The time from the start of a session, or from a sign of life, until the next ping. It is
    /// `ping_interval` minus this minion's random jitter, because all minions of a master receive
    /// its keepalives at the same moment.
    ///
    /// A primary session has no jitter in `ping_interval`. With the defaults, a second ping would
    /// otherwise fit between two keepalives. Pings are a master's largest cost for an idle minion.
    pub ping_delay: Duration,
    /// The time after which the master counts as gone if a ping is unanswered and nothing else has
    /// arrived on the session.
    pub ping_timeout: Duration,
    /// The longest time without a broadcast before the master counts as gone. The limit is lower if
    /// three of the master's announced keepalive intervals are shorter.
    pub keepalive_silence_max: Duration,
    /// The time for which the minion stays with a master that has no quorum: [`NO_QUORUM_TIMEOUT`]
    /// plus this minion's random jitter.
    pub no_quorum: Duration,
}

/// The action that a master's signs of life call for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LivenessAction {
    /// Nothing needs to be done.
    Fine,
    /// Send a ping with this sequence number.
    Ping(u64),
    /// Leave the master, for the given reason.
    Gone(String),
    /// Leave the master if there is a better one, because it has had no quorum for this long.
    NoQuorum(Duration),
}

impl LivenessTimeouts {
    /// Returns the timeouts for a standby session, which is pinged less often. Such a session gets
    /// no keepalives, so all of its intervals have the jitter.
    pub fn for_standby(self) -> Self {
        let stretched = (self.ping_delay * STANDBY_PING_FACTOR).min(STRETCHED_PING_INTERVAL_MAX);
        let interval = stretched.max(self.ping_delay);
        Self { ping_interval: interval, ping_delay: interval, ..self }
    }
}

/// The tracker of one attached master's signs of life: pongs, keepalives and its quorum. It decides
/// when to ping the master and when to give up on it.
#[derive(Debug, Clone)]
pub struct Vitals {
    timeouts: LivenessTimeouts,
    /// The time at which the session was opened.
    attached_at: Duration,
    /// The sequence number of the latest ping.
    sequence: u64,
    /// The time at which the latest ping was sent.
    pinged_at: Duration,
    /// The lowest ping sequence number that the master must answer, and the deadline for that. Set
    /// when the master has been reported as down, or has just become the primary master.
    required_pong: Option<(u64, Duration)>,
    /// The period over which this master's minions spread their reconnects if it fails, from its
    /// last keepalive.
    reconnect_window: Duration,
    /// Whether a standby session is ready, which shortens the ping timeout.
    has_standby: bool,
    /// The time since which the minion has been waiting for a pong without any other message on the
    /// session. `None` if no ping is outstanding.
    waiting_since: Option<Duration>,
    next_ping: Duration,
    /// The deadline for the next keepalive, and the timeout from which it was computed. `None` if
    /// no keepalives are expected.
    keepalive_due: Option<(Duration, Duration)>,
    no_quorum_since: Option<Duration>,
    /// The deadline for the next step of setting up the session (the key status or the
    /// subscription), and the reason to give if the master misses it.
    setup_deadline: Option<(Duration, &'static str)>,
    /// Whether the session has already been reported as stable.
    stable: bool,
    /// The arrival time of the first chunk of the message that is still being received.
    receiving_since: Option<Duration>,
    /// The time at which the link was last seen to be congested.
    congested_at: Option<Duration>,
}

impl Vitals {
    /// Starts tracking a session that was opened at `now`.
    pub fn new(timeouts: LivenessTimeouts, now: Duration) -> Self {
        Self {
            timeouts,
            attached_at: now,
            sequence: 0,
            pinged_at: Duration::ZERO,
            required_pong: None,
            has_standby: false,
            reconnect_window: Duration::ZERO,
            waiting_since: None,
            next_ping: now + timeouts.ping_delay,
            keepalive_due: None,
            no_quorum_since: None,
            setup_deadline: Some((
                now + KEY_STATUS_WITHIN,
                "the master did not send the status of this minion's key in time",
            )),
            stable: false,
            receiving_since: None,
            congested_at: None,
        }
    }

    /// Returns the time at which the session was opened.
    pub fn attached_at(&self) -> Duration {
        self.attached_at
    }

    /// Records that a message has arrived on the session. This shows that the master is alive, even
    /// if its pong is still far back in a long queue.
    ///
    /// If a standby session is ready, this also postpones the next ping, because a busy session
    /// needs pings only to measure the round trip. Without a standby session, the minion pings at
    /// its usual rate, because it then takes longer to give up on a silent master.
    pub fn handle_session_message(&mut self, now: Duration) {
        self.receiving_since = None;
        self.waiting_since = self.waiting_since.map(|_| now);
        if self.has_standby {
            self.postpone_ping(self.timeouts.ping_delay * BUSY_PING_FACTOR, now);
        }
    }

    /// Records a chunk of a long message on the session as a sign of life. Returns whether the
    /// message is arriving so slowly that the link counts as congested.
    pub fn handle_chunk(&mut self, now: Duration) -> bool {
        let since = self.receiving_since.unwrap_or(now);
        self.handle_session_message(now);
        self.receiving_since = Some(since);
        now.saturating_sub(since) >= SLOW_MESSAGE
    }

    /// Records a broadcast job, or a part of one, as a sign of life. This restarts the keepalive
    /// timeout, because the next keepalive may be queued behind the job.
    pub fn handle_fanout_activity(&mut self, now: Duration) {
        self.keepalive_due = self.keepalive_due.map(|(_, timeout)| (now + timeout, timeout));
    }

    /// Records that a long message is making slow progress on any connection of this minion, in
    /// either direction.
    pub fn handle_congestion(&mut self, now: Duration) {
        self.congested_at = Some(now);
    }

    /// Returns the deadline `due`, postponed until `timeout` after the link was last congested. It
    /// is postponed by at most [`CONGESTION_GRACE_MAX`].
    fn with_grace(&self, due: Duration, timeout: Duration) -> Duration {
        self.congested_at
            .map_or(due, |congested| (congested + timeout).clamp(due, due + CONGESTION_GRACE_MAX))
    }

    /// Returns the deadline for a pong that the minion has been waiting for since the time `since`.
    fn pong_due(&self, since: Duration) -> Duration {
        self.with_grace(since + self.ping_timeout(), self.ping_timeout())
    }

    /// Postpones the next ping to `ping_delay` after `now`, but to no later than `gap_max` after
    /// the previous ping.
    ///
    /// Does not postpone the first ping, which measures the round trip, or a ping to a master that
    /// was reported as down.
    fn postpone_ping(&mut self, gap_max: Duration, now: Duration) {
        if self.required_pong.is_none() && self.sequence > 0 {
            let latest = self.pinged_at + gap_max.min(STRETCHED_PING_INTERVAL_MAX);
            self.next_ping = self.next_ping.max((now + self.timeouts.ping_delay).min(latest));
        }
    }

    /// Records the master's pong for the ping `sequence`, and whether the master has a `quorum`.
    ///
    /// Returns the round-trip time if the pong answers the latest ping and was not delayed by
    /// congestion.
    pub fn handle_pong(&mut self, sequence: u64, quorum: bool, now: Duration) -> Option<Duration> {
        self.handle_quorum(quorum, now);

        // Sequence 0 is an unsolicited pong. It only reports the quorum and shows that the master
        // is alive.
        if sequence == 0 {
            self.handle_session_message(now);
            return None;
        }

        // A pong for an older ping restarts the timeout, because later pings may still be in
        // transit on a slow link.
        self.waiting_since = (sequence < self.sequence).then_some(now);
        self.required_pong = self.required_pong.filter(|(required, _)| sequence < *required);
        let was_delayed = self.congested_at.is_some_and(|congested| congested >= self.pinged_at);
        (sequence == self.sequence && !was_delayed).then(|| now.saturating_sub(self.pinged_at))
    }

    /// Records that other masters report this master as down. The next poll then pings it.
    ///
    /// The master counts as gone if it has not answered within `slot`, the delay assigned to this
    /// minion's switch. It always gets at least [`SUSPECT_PONG_TIMEOUT`].
    pub fn handle_reported_down(&mut self, slot: Duration, now: Duration) {
        if self.required_pong.is_none() {
            self.required_pong = Some((self.sequence + 1, now + slot.max(SUSPECT_PONG_TIMEOUT)));
            self.next_ping = now;
        }
    }

    /// Sets whether a standby session is ready. If so, the minion gives up on a silent master
    /// sooner.
    pub fn set_has_standby(&mut self, has_standby: bool) {
        self.has_standby = has_standby;
    }

    /// Records that this standby session has become the primary session, with new `timeouts`.
    ///
    /// The session was pinged only rarely, so the master must now answer a ping promptly. The
    /// subscription to its fan-out must also succeed in time.
    pub fn handle_promoted(&mut self, timeouts: LivenessTimeouts, now: Duration) {
        self.timeouts = timeouts;
        self.setup_deadline =
            Some((now + SUBSCRIBE_WITHIN, "timed out subscribing to the master's job broadcasts"));
        self.handle_reported_down(timeouts.ping_delay, now);
    }

    /// Returns the period over which this master's minions spread their reconnects if it is lost.
    /// The period is zero in a small fleet.
    pub fn reconnect_window(&self) -> Duration {
        self.reconnect_window
    }

    /// Returns whether the master has a quorum, according to its last pong or keepalive. Returns
    /// `true` if it has not reported yet.
    pub fn has_quorum(&self) -> bool {
        self.no_quorum_since.is_none()
    }

    fn ping_timeout(&self) -> Duration {
        let timeout = self.timeouts.ping_timeout;
        if self.has_standby {
            timeout * TIMEOUT_FRACTION_WITH_STANDBY.0 / TIMEOUT_FRACTION_WITH_STANDBY.1
        } else {
            timeout
        }
    }

    /// Records that the master has reported whether the minion's key is `accepted`. If it is, and
    /// the minion is not yet subscribed to the fan-out, starts the deadline for subscribing.
    pub fn handle_key_status(&mut self, accepted: bool, now: Duration) {
        let must_subscribe = accepted && self.keepalive_due.is_none();
        self.setup_deadline = must_subscribe.then_some((
            now + SUBSCRIBE_WITHIN,
            "timed out subscribing to the master's job broadcasts",
        ));
    }

    /// Records that the subscription to the fan-out is open, so keepalives are expected from now
    /// on.
    pub fn handle_subscribed(&mut self, now: Duration) {
        self.setup_deadline = None;
        self.keepalive_due =
            Some((now + self.timeouts.keepalive_silence_max, self.timeouts.keepalive_silence_max));
    }

    /// Records an authenticated keepalive. Restarts the keepalive timeout, postpones the next ping,
    /// and stores the master's reconnect window and quorum.
    pub fn handle_keepalive(&mut self, keepalive: &Keepalive, now: Duration) {
        // Allow three intervals, but at least a second, because a busy master's timer may be that
        // late.
        let timeout =
            Duration::from_millis(keepalive.next_ms.saturating_mul(3)).max(Duration::from_secs(1));
        let timeout = timeout.min(self.timeouts.keepalive_silence_max);
        self.keepalive_due = Some((now + timeout, timeout));
        self.reconnect_window =
            Duration::from_millis(keepalive.reconnect_window_ms).min(RECONNECT_WINDOW_MAX);
        self.postpone_ping(self.timeouts.ping_interval * KEEPALIVE_PING_FACTOR, now);
        self.handle_quorum(keepalive.quorum, now);
    }

    /// Stops waiting for the next keepalive. This is for keepalives that come through the session,
    /// where they may queue behind a download. Pings already show whether the session is alive.
    pub fn waive_keepalive(&mut self) {
        self.keepalive_due = None;
    }

    fn handle_quorum(&mut self, quorum: bool, now: Duration) {
        self.no_quorum_since = if quorum { None } else { self.no_quorum_since.or(Some(now)) };
    }

    /// Returns `true` exactly once, when the session has lasted long enough to count as stable.
    pub fn poll_stable(&mut self, now: Duration) -> bool {
        let stable = now.saturating_sub(self.attached_at) >= STABLE_SESSION_AGE;
        stable && !std::mem::replace(&mut self.stable, true)
    }

    /// Checks all timeouts at `now`, and returns the action to take. If the action is a ping, it is
    /// recorded as sent.
    pub fn poll(&mut self, now: Duration) -> LivenessAction {
        // Time in which this process itself did not run must not count against the master.
        self.compensate_for_own_stall(now);

        // The master is gone if any expected sign of life is overdue.
        if let Some(since) = self.waiting_since
            && now >= self.pong_due(since)
        {
            return LivenessAction::Gone(format!(
                "the master has not responded for {} ms",
                now.saturating_sub(since).as_millis()
            ));
        }

        // A master that was reported as down must answer a ping by an earlier deadline.
        if let Some((_, due)) = self.required_pong
            && now >= self.with_grace(due, SUSPECT_PONG_TIMEOUT)
        {
            return LivenessAction::Gone(
                "the master was reported as down and did not respond to a ping".to_owned(),
            );
        }
        if let Some((due, timeout)) = self.keepalive_due
            && now >= self.with_grace(due, timeout)
        {
            return LivenessAction::Gone(format!(
                "the master has sent no keepalive for {} ms",
                timeout.as_millis()
            ));
        }

        // The session must be set up in time. `reason` describes the step that is overdue.
        if let Some((due, reason)) = self.setup_deadline
            && now >= self.with_grace(due, self.ping_timeout())
        {
            return LivenessAction::Gone(reason.to_owned());
        }

        if now >= self.next_ping {
            self.next_ping = now + self.timeouts.ping_interval;
            self.waiting_since = self.waiting_since.or(Some(now));
            self.sequence += 1;
            self.pinged_at = now;
            return LivenessAction::Ping(self.sequence);
        }

        // The master is alive, but it may have been without a quorum for too long.
        match self.no_quorum_since {
            Some(since) if now.saturating_sub(since) >= self.timeouts.no_quorum => {
                // Restart the timer, so that this is reported again after another timeout.
                self.no_quorum_since = Some(now);
                LivenessAction::NoQuorum(now.saturating_sub(since))
            }
            Some(_) | None => LivenessAction::Fine,
        }
    }

    /// Extends all deadlines if this poll is late because the minion itself was stalled, for
    /// example by a frozen process or a slow disk. The master's signs of life may be waiting unread
    /// in the minion's queues.
    fn compensate_for_own_stall(&mut self, now: Duration) {
        let late = now.saturating_sub(self.next_liveness_deadline());
        if late < OWN_LATENESS_MAX {
            return;
        }

        self.waiting_since = self.waiting_since.map(|since| since + late);
        self.keepalive_due = self.keepalive_due.map(|(due, timeout)| (due + late, timeout));
        self.setup_deadline = self.setup_deadline.map(|(due, reason)| (due + late, reason));
        self.required_pong = self.required_pong.map(|(required, due)| (required, due + late));
    }

    /// Returns the earliest time at which a ping must be sent or a sign of life is overdue. Right
    /// after a poll, this time is in the future.
    fn next_liveness_deadline(&self) -> Duration {
        let mut due = self.next_ping;
        if let Some(since) = self.waiting_since {
            due = due.min(self.pong_due(since));
        }
        if let Some((keepalive_due, timeout)) = self.keepalive_due {
            due = due.min(self.with_grace(keepalive_due, timeout));
        }
        if let Some((setup_due, _)) = self.setup_deadline {
            due = due.min(self.with_grace(setup_due, self.ping_timeout()));
        }
        if let Some((_, pong_due)) = self.required_pong {
            due = due.min(self.with_grace(pong_due, SUSPECT_PONG_TIMEOUT));
        }

        due
    }

    /// Returns the time at which the tracker should next be polled.
    pub fn deadline(&self) -> Duration {
        let mut deadline = self.next_liveness_deadline();
        if let Some(since) = self.no_quorum_since {
            deadline = deadline.min(since + self.timeouts.no_quorum);
        }
        if !self.stable {
            deadline = deadline.min(self.attached_at + STABLE_SESSION_AGE);
        }
        deadline
    }
}
