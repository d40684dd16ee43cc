//! Tracks the signs of life of one attached master, and decides when the master counts as gone.
//! This module does no I/O.
//!
//! An idle minion hardly speaks, because every message costs its master far more than the broadcast
//! of a keepalive does (ADR 152). It relies on keepalives, and pings at once only if it has a
//! reason for doubt:
//!
//! ```text
//!   reason                                            the master is gone unless …
//!   nothing has arrived since a keepalive was due     anything arrives within the ping timeout
//!   … and the standby master has answered a ping      anything arrives within a third of that
//!   other masters report the master as down           a pong or keepalive arrives within a second
//!   a keepalive says that a job waits for the minion  the session carries something in time
//! ```
//!
//! One report of no quorum is a reason for a ping too, because the loss may have been too short
//! for the master to announce its end. The minion acts only on a second report.
//!
//! A routine ping keeps each session open through NAT and proxies, and measures the round trip. Its
//! answer may take a minute while keepalives arrive, so a master that is only slow keeps its
//! minions.
//!
//! A long message on a slow link delays pongs and keepalives, both on its own connection and on
//! every other connection that shares the link. While such a message is making progress, the link
//! counts as *congested*, and the minion waits a little longer for signs of life.
//!
//! The master likewise counts each chunk of a long message as a sign of life, so a slow link does
//! not make a session time out (ADR 56).

use super::STABLE_SESSION_AGE;
use super::candidates::ROUND_TRIPS_MAX;
use saltern_wire::fanout::Keepalive;
use std::time::Duration;

/// The minimum time for which a minion stays with a master that has no quorum. A Raft election
/// takes much less.
pub const NO_QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// The period over which minions spread their departures from a master that has no quorum.
pub const NO_QUORUM_SPREAD: Duration = Duration::from_secs(5);

/// The time after a report of no quorum from which another report confirms it. An earlier one may
/// be about the same short loss.
const NO_QUORUM_CONFIRM_AFTER: Duration = Duration::from_secs(3);

/// The time that the minion allows for the ping that confirms a report of no quorum. The ping goes
/// out this long before the minion would leave, so that it does not delay the departure.
const NO_QUORUM_PING_LEAD: Duration = Duration::from_secs(2);

/// The time within which a master must report the status of the minion's key. The master either
/// responds from memory, or first proposes the new key to the Raft log.
pub(super) const KEY_STATUS_WITHIN: Duration = Duration::from_secs(15);

/// The time within which a master must grant an accepted minion access to its broadcasts. It allows
/// for many other minions that are connecting too.
pub(super) const GRANT_WITHIN: Duration = Duration::from_secs(12);

/// The time that a minion has to subscribe to its master's broadcasts, once the master has granted
/// it access. It allows for an attempt that times out at a busy master, which then sends the
/// broadcasts through the session.
pub(super) const SUBSCRIBE_WITHIN: Duration = Duration::from_secs(12);

/// The longest reconnect window that the minion obeys. A master announces this window so that its
/// minions do not all reconnect at once when it fails.
pub(super) const RECONNECT_WINDOW_MAX: Duration = Duration::from_secs(30);

/// The longest time for which an overloaded master's minions open no standby sessions. They fail
/// back only through those, so an overload that their own number causes would otherwise never end.
const STANDBY_DEFERRAL_MAX: Duration = Duration::from_secs(300);

/// The delay of a periodic liveness check beyond which the minion assumes that its own process was
/// paused, and does not count the delay against the master.
const OWN_LATENESS_MAX: Duration = Duration::from_millis(1_500);

/// The time that a master has to answer a ping after other masters have reported it as down.
///
/// It covers several of the longest round trips between regions, plus slack for a busy machine. If
/// it is too short, minions merely switch masters and lose nothing.
const SUSPECT_PONG_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The share (numerator, denominator) of the ping timeout that a silent master has left once the
/// standby master has answered. That answer shows that this host and its network are not the cause.
const OUTPACED_SHARE: (u32, u32) = (1, 3);

/// The interval of keepalives that is assumed until one has arrived. It is the masters' default.
const KEEPALIVE_INTERVAL_DEFAULT: Duration = Duration::from_secs(5);

/// The time by which a keepalive may be late before the minion pings.
const KEEPALIVE_SLACK: Duration = Duration::from_millis(500);

/// The time for which a ping may go unanswered in a session that is silent, while nothing else
/// speaks against its master. The kernel closes a broken connection sooner, unless a proxy hides
/// it.
const SLOW_PONG_TIMEOUT: Duration = Duration::from_secs(60);

/// The times before a session's first ping and between its first two. The choice of a master needs
/// three round trips, and should not wait minutes for them.
const FIRST_PING_INTERVALS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(6)];

/// The time that a message must take to arrive for the link to count as congested.
const SLOW_MESSAGE: Duration = Duration::from_millis(100);

/// The maximum time that a slow download or upload adds to the wait for a sign of life from a
/// master. Without a limit, a download from one master could hide the failure of another connection
/// forever.
const CONGESTION_GRACE_MAX: Duration = Duration::from_secs(20);

/// The intervals and timeouts by which a minion judges whether its master is alive.
#[derive(Debug, Clone, Copy)]
pub struct LivenessTimeouts {
    /// The time between two routine pings.
    pub ping_interval: Duration,
    /// A random part of `ping_interval`, which precedes every eighth ping. Minions that have
    /// attached together would otherwise keep pinging together.
    pub ping_phase: Duration,
    /// The time for which a silent master may leave a ping unanswered.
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

/// The reason why a master has to answer a ping by a deadline of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Doubt {
    /// Other masters report the master as down.
    ReportedDown,
    /// The master is silent, and the standby master is not.
    Outpaced,
    /// The session has been on standby, so its master may have failed unnoticed.
    Promoted,
    /// The master waits in vain for this minion to accept a job, so the session may be broken.
    JobOverdue,
}

impl Doubt {
    /// Returns the reason for leaving a master that has not dispelled this doubt.
    fn reason(self) -> &'static str {
        match self {
            Self::ReportedDown => "the master was reported as down and did not respond to a ping",
            Self::Outpaced => "the master has not responded, but the standby master has",
            Self::Promoted => "the standby master did not respond to a ping",
            Self::JobOverdue => "the master has a job for this minion, but the session is silent",
        }
    }
}

/// What a new session still waits for before it can receive jobs, in the order of the steps.
#[derive(Debug, Clone, Copy)]
enum SetupStep {
    /// The master says whether the minion's key is accepted.
    KeyStatus,
    /// The master sends the address and the key for its broadcasts.
    Grant,
    /// The minion subscribes to those broadcasts.
    Subscription,
}

impl SetupStep {
    /// Returns the reason for leaving a master that has missed the deadline for this step.
    fn reason(self) -> &'static str {
        match self {
            Self::KeyStatus => "the master did not send the status of this minion's key in time",
            Self::Grant => "the master did not send the key for its job broadcasts in time",
            Self::Subscription => "timed out subscribing to the master's job broadcasts",
        }
    }
}

/// A ping that the master has to answer by a deadline.
#[derive(Debug, Clone, Copy)]
struct RequiredPong {
    /// The lowest sequence number that counts as an answer.
    sequence: u64,
    due: Duration,
    /// The time that is left after anything else has arrived on the session, such as a download
    /// that holds the pong up.
    grace: Duration,
    doubt: Doubt,
}

/// A period in which every report of a master has said that it has no quorum.
#[derive(Debug, Clone, Copy)]
struct QuorumLoss {
    /// The time of the first report, or of the last [`LivenessAction::NoQuorum`].
    since: Duration,
    /// Whether the master has repeated the report after [`NO_QUORUM_CONFIRM_AFTER`].
    is_confirmed: bool,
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
    required_pong: Option<RequiredPong>,
    /// The period over which this master's minions spread their reconnects if it fails, from its
    /// last keepalive.
    reconnect_window: Duration,
    /// The time since which every keepalive has said that the master is overloaded.
    overloaded_since: Option<Duration>,
    /// Whether the last keepalive said that no other master has room for a standby session.
    are_standbys_full: bool,
    /// Whether the minion has been subscribed to the master's broadcasts in this session.
    is_subscribed: bool,
    /// The time of the last sign of life, on the session or on the fan-out.
    heard_at: Duration,
    /// The master's interval of keepalives, or `None` on a standby session, which gets none.
    keepalive_interval: Option<Duration>,
    /// The time since which the minion has been waiting for a pong without any other message on the
    /// session. `None` if no ping is outstanding.
    waiting_since: Option<Duration>,
    /// The time of the next routine ping.
    next_ping: Duration,
    /// The deadline for the next keepalive, and the timeout from which it was computed. `None` if
    /// no keepalives are expected.
    keepalive_due: Option<(Duration, Duration)>,
    quorum_loss: Option<QuorumLoss>,
    /// The deadline for the next step of setting up the session, and that step.
    setup_deadline: Option<(Duration, SetupStep)>,
    /// Whether the session has already been reported as stable.
    stable: bool,
    /// The arrival time of the first chunk of the message that is still being received.
    receiving_since: Option<Duration>,
    /// The time at which the link was last seen to be congested.
    congested_at: Option<Duration>,
}

impl Vitals {
    /// Starts tracking a primary session that was opened at `now`.
    pub fn new(timeouts: LivenessTimeouts, now: Duration) -> Self {
        Self {
            timeouts,
            attached_at: now,
            sequence: 0,
            pinged_at: Duration::ZERO,
            required_pong: None,
            reconnect_window: Duration::ZERO,
            overloaded_since: None,
            are_standbys_full: false,
            is_subscribed: false,
            heard_at: now,
            keepalive_interval: Some(KEEPALIVE_INTERVAL_DEFAULT),
            waiting_since: None,
            next_ping: now + FIRST_PING_INTERVALS[0].min(timeouts.ping_interval),
            keepalive_due: None,
            quorum_loss: None,
            setup_deadline: Some((now + KEY_STATUS_WITHIN, SetupStep::KeyStatus)),
            stable: false,
            receiving_since: None,
            congested_at: None,
        }
    }

    /// Starts tracking a standby session that was opened at `now`. Its silence is normal.
    pub fn of_standby(timeouts: LivenessTimeouts, now: Duration) -> Self {
        Self { keepalive_interval: None, ..Self::new(timeouts, now) }
    }

    /// Returns the time at which the session was opened.
    pub fn attached_at(&self) -> Duration {
        self.attached_at
    }

    /// Records that a message has arrived on the session. This shows that the master is alive, even
    /// if its pong is still far back in a long queue.
    pub fn handle_session_message(&mut self, now: Duration) {
        self.heard_at = self.heard_at.max(now);
        self.receiving_since = None;
        self.waiting_since = self.waiting_since.map(|_| now);
        if let Some(required) = &mut self.required_pong {
            required.due = required.due.max(now + required.grace);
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
        self.heard_at = now;
        self.required_pong.take_if(|required| required.doubt == Doubt::Outpaced);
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

    /// Returns the time from which the master counts as silent, because a keepalive is late and
    /// nothing else has arrived. Returns `None` for a standby session.
    fn silent_from(&self) -> Option<Duration> {
        let quiet_max = self.keepalive_interval? + KEEPALIVE_SLACK;
        Some(self.heard_at + quiet_max.min(self.timeouts.ping_interval))
    }

    /// Returns the deadline for a pong that the minion has been waiting for since the time `since`.
    fn pong_due(&self, since: Duration) -> Duration {
        // A master that is busy admitting minions has no keepalives with which to reassure them.
        let least = if self.is_subscribed { Duration::ZERO } else { GRANT_WITHIN };
        let timeout = self.timeouts.ping_timeout.max(least);
        let if_slow = since + SLOW_PONG_TIMEOUT.max(timeout);
        let if_silent = self.silent_from().map(|silent_from| silent_from.max(since) + timeout);
        self.with_grace(if_silent.unwrap_or(if_slow).min(if_slow), timeout)
    }

    /// Returns the time of the next ping: the routine one, one to a master that has gone silent, or
    /// one that asks about the quorum.
    fn ping_due(&self) -> Duration {
        let silent_from = self.silent_from().filter(|_| self.waiting_since.is_none());
        let extra_pings = [silent_from, self.quorum_ping_due()];
        extra_pings.into_iter().flatten().fold(self.next_ping, Duration::min)
    }

    /// Returns the time of the one ping that checks an unconfirmed report of no quorum. Returns
    /// `None` if there is no such report, or if that ping has been sent.
    fn quorum_ping_due(&self) -> Option<Duration> {
        let loss = self.quorum_loss.filter(|loss| !loss.is_confirmed)?;
        let delay = self.timeouts.no_quorum.saturating_sub(NO_QUORUM_PING_LEAD);
        let due = loss.since + delay.max(NO_QUORUM_CONFIRM_AFTER);
        (self.pinged_at < due).then_some(due)
    }

    /// Returns whether the next ping goes out at a random time. A ping in a batch measures the
    /// batch too, so one in each series of remembered round trips stays out of them.
    fn is_next_ping_solitary(&self) -> bool {
        self.sequence % ROUND_TRIPS_MAX as u64 == 2
    }

    /// Returns the time from the latest ping to the next routine one.
    fn next_ping_interval(&self) -> Duration {
        let interval = match self.sequence {
            0 | 1 => FIRST_PING_INTERVALS[1],
            _ if self.is_next_ping_solitary() => {
                FIRST_PING_INTERVALS[1].max(self.timeouts.ping_phase)
            }
            _ => self.timeouts.ping_interval,
        };
        interval.min(self.timeouts.ping_interval)
    }

    /// Sends the next routine ping now if it is due before the keepalive that follows in
    /// `interval`.
    ///
    /// All minions of a master get its keepalive at once, so their pings arrive in batches. A batch
    /// costs a master a fraction of what it costs to wake for each ping.
    pub fn align_ping(&mut self, interval: Duration, now: Duration) {
        let is_due = self.next_ping <= now + interval && now >= self.pinged_at + interval;
        if is_due && !self.is_next_ping_solitary() {
            self.next_ping = self.next_ping.min(now);
        }
    }

    /// Records the master's pong for the ping `sequence`, and whether the master has a `quorum`.
    ///
    /// Returns the round-trip time if the pong answers the latest ping and was not delayed by
    /// congestion.
    pub fn handle_pong(&mut self, sequence: u64, quorum: bool, now: Duration) -> Option<Duration> {
        self.handle_quorum(quorum, now);
        self.handle_session_message(now);

        // Sequence 0 is an unsolicited pong. It only reports the quorum and shows that the master
        // is alive.
        if sequence == 0 {
            return None;
        }

        // A pong for an older ping restarts the timeout, because later pings may still be in
        // transit on a slow link.
        self.waiting_since = (sequence < self.sequence).then_some(now);
        self.required_pong.take_if(|required| sequence >= required.sequence);
        let was_delayed = self.congested_at.is_some_and(|congested| congested >= self.pinged_at);
        (sequence == self.sequence && !was_delayed).then(|| now.saturating_sub(self.pinged_at))
    }

    /// Records that other masters report this master as down. The next poll then pings it.
    ///
    /// The master counts as gone if it has not answered within `slot`, the delay assigned to this
    /// minion's switch. It always gets at least [`SUSPECT_PONG_TIMEOUT`].
    pub fn handle_reported_down(&mut self, slot: Duration, now: Duration) {
        self.require_pong(Doubt::ReportedDown, now + slot.max(SUSPECT_PONG_TIMEOUT), now);
    }

    /// Records that the master waits for this minion to accept a job. The next poll then pings it,
    /// and keepalives do not count as an answer.
    pub fn handle_job_overdue(&mut self, now: Duration) {
        self.require_pong(Doubt::JobOverdue, now + self.timeouts.ping_timeout, now);
    }

    /// Returns whether a keepalive is late, and nothing else has arrived.
    pub fn is_silent(&self, now: Duration) -> bool {
        self.silent_from().is_some_and(|silent_from| now >= silent_from)
    }

    /// Makes the next poll ping the master.
    pub fn ping_now(&mut self, now: Duration) {
        self.next_ping = now;
    }

    /// Records that the standby master has answered a ping. If this master is silent, and has not
    /// announced an overload, it has little time left.
    pub fn handle_standby_pong(&mut self, now: Duration) {
        let timeout = self.timeouts.ping_timeout;
        let is_waiting = self.waiting_since.is_some() && self.required_pong.is_none();
        if is_waiting && self.is_silent(now) && self.is_subscribed && !self.is_overloaded() {
            self.required_pong = Some(RequiredPong {
                sequence: self.sequence,
                due: now + timeout * OUTPACED_SHARE.0 / OUTPACED_SHARE.1,
                grace: timeout,
                doubt: Doubt::Outpaced,
            });
        }
    }

    /// Returns whether the standby master has reported this master as down, or has answered while
    /// this one was silent, and this master has not refuted that since.
    ///
    /// If so, the standby master has not failed together with this one. A routine pong does not
    /// show that, because it may have been sent just before both failed.
    pub fn is_outlived_by_standby(&self) -> bool {
        self.required_pong.is_some_and(|required| match required.doubt {
            Doubt::ReportedDown | Doubt::Outpaced => true,
            Doubt::Promoted | Doubt::JobOverdue => false,
        })
    }

    /// Records that this standby session has become the primary session.
    ///
    /// The session was pinged only rarely, so the master must now answer a ping in time. It gets
    /// the extra time `crowd`, in which it admits the other minions that switch with this one. The
    /// grant for its fan-out must also arrive in time.
    ///
    /// A master that `is_known_alive` can only be busy, so it has as long for the pong as for the
    /// grant.
    pub fn handle_promoted(&mut self, crowd: Duration, is_known_alive: bool, now: Duration) {
        self.heard_at = now + crowd;
        self.keepalive_interval = Some(KEEPALIVE_INTERVAL_DEFAULT);
        self.setup_deadline = Some((now + crowd + GRANT_WITHIN, SetupStep::Grant));

        let least = if is_known_alive { GRANT_WITHIN } else { Duration::ZERO };
        let timeout = self.timeouts.ping_timeout.max(least);
        self.require_pong(Doubt::Promoted, now + crowd + timeout, now);
    }

    /// Makes the next poll ping the master, which has to answer by `due`. Does nothing if an answer
    /// is already required by then.
    fn require_pong(&mut self, doubt: Doubt, due: Duration, now: Duration) {
        if self.required_pong.is_none_or(|required| due < required.due) {
            let is_reported = doubt == Doubt::ReportedDown;
            let grace = if is_reported { SUSPECT_PONG_TIMEOUT } else { self.timeouts.ping_timeout };
            self.required_pong =
                Some(RequiredPong { sequence: self.sequence + 1, due, grace, doubt });
            self.next_ping = now;
        }
    }

    /// Returns whether the master's last keepalive said that it is overloaded.
    pub fn is_overloaded(&self) -> bool {
        self.overloaded_since.is_some()
    }

    /// Returns whether the minion should put off dialling for a standby session, because other
    /// minions may still be waiting for their first session.
    pub fn should_defer_standby(&self, now: Duration) -> bool {
        self.overloaded_since.is_some_and(|since| now < since + STANDBY_DEFERRAL_MAX)
    }

    /// Returns whether the master's last keepalive said that no other master has room for a standby
    /// session.
    pub fn are_standbys_full(&self) -> bool {
        self.are_standbys_full
    }

    /// Returns the period over which this master's minions spread their reconnects if it is lost.
    /// The period is zero in a small fleet.
    pub fn reconnect_window(&self) -> Duration {
        self.reconnect_window
    }

    /// Returns whether the master has a quorum, according to its last pong or keepalive. Returns
    /// `true` if it has not reported yet.
    pub fn has_quorum(&self) -> bool {
        self.quorum_loss.is_none()
    }

    /// Records that the master has reported whether the minion's key is `accepted`. If it is, and
    /// the minion is not yet subscribed to the fan-out, starts the deadline for the grant.
    pub fn handle_key_status(&mut self, accepted: bool, now: Duration) {
        let must_subscribe = accepted && self.keepalive_due.is_none();
        self.setup_deadline = must_subscribe.then_some((now + GRANT_WITHIN, SetupStep::Grant));
    }

    /// Records that the master has granted access to its fan-out. If the minion was waiting for
    /// that, starts the deadline for subscribing.
    pub fn handle_grant(&mut self, now: Duration) {
        if let Some((due, SetupStep::Grant)) = self.setup_deadline {
            self.setup_deadline = Some((due.max(now + SUBSCRIBE_WITHIN), SetupStep::Subscription));
        }
    }

    /// Records that the subscription to the fan-out is open, so keepalives are expected from now
    /// on.
    pub fn handle_subscribed(&mut self, now: Duration) {
        self.is_subscribed = true;
        self.heard_at = now;
        self.setup_deadline = None;
        self.keepalive_due =
            Some((now + self.timeouts.keepalive_silence_max, self.timeouts.keepalive_silence_max));
    }

    /// Records an authenticated keepalive. Restarts the keepalive timeout, and stores what the
    /// keepalive says about the master.
    pub fn handle_keepalive(&mut self, keepalive: &Keepalive, now: Duration) {
        let interval = Duration::from_millis(keepalive.next_ms);
        self.heard_at = now;
        self.keepalive_interval = Some(interval);
        self.align_ping(interval, now);

        // A master that can send but not receive has no quorum.
        if keepalive.quorum {
            self.required_pong.take_if(|required| required.doubt != Doubt::JobOverdue);
        }

        // Allow three intervals, but at least a second, because a busy master's timer may be that
        // late.
        let timeout = interval.saturating_mul(3).max(Duration::from_secs(1));
        let timeout = timeout.min(self.timeouts.keepalive_silence_max);
        self.keepalive_due = Some((now + timeout, timeout));

        self.reconnect_window =
            Duration::from_millis(keepalive.reconnect_window_ms).min(RECONNECT_WINDOW_MAX);
        self.overloaded_since =
            keepalive.is_overloaded.then(|| self.overloaded_since.unwrap_or(now));
        self.are_standbys_full = keepalive.are_standbys_full;
        self.handle_quorum(keepalive.quorum, now);
    }

    /// Stops waiting for the next keepalive. This is for keepalives that come through the session,
    /// where they may queue behind a download. Pings already show whether the session is alive.
    pub fn waive_keepalive(&mut self) {
        self.keepalive_due = None;
    }

    fn handle_quorum(&mut self, quorum: bool, now: Duration) {
        if quorum {
            self.quorum_loss = None;
            return;
        }

        let loss = self.quorum_loss.get_or_insert(QuorumLoss { since: now, is_confirmed: false });
        loss.is_confirmed |= now >= loss.since + NO_QUORUM_CONFIRM_AFTER;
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
                now.saturating_sub(since.min(self.heard_at)).as_millis()
            ));
        }
        if let Some(required) = self.required_pong
            && now >= self.with_grace(required.due, required.grace)
        {
            return LivenessAction::Gone(required.doubt.reason().to_owned());
        }
        if let Some((due, timeout)) = self.keepalive_due
            && now >= self.with_grace(due, timeout)
        {
            return LivenessAction::Gone(format!(
                "the master has sent no keepalive for {} ms",
                timeout.as_millis()
            ));
        }

        // The session must be set up in time.
        if let Some((due, step)) = self.setup_deadline
            && now >= self.with_grace(due, self.timeouts.ping_timeout)
        {
            return LivenessAction::Gone(step.reason().to_owned());
        }

        if now >= self.ping_due() {
            self.waiting_since = self.waiting_since.or(Some(now));
            self.sequence += 1;
            self.pinged_at = now;
            self.next_ping = now + self.next_ping_interval();
            return LivenessAction::Ping(self.sequence);
        }

        // The master is alive, but it may have been without a quorum for too long.
        match self.quorum_loss {
            Some(QuorumLoss { since, is_confirmed: true })
                if now.saturating_sub(since) >= self.timeouts.no_quorum =>
            {
                // Restart the timer, so that this is reported again after another timeout.
                self.quorum_loss = Some(QuorumLoss { since: now, is_confirmed: true });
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

        self.heard_at += late;
        self.waiting_since = self.waiting_since.map(|since| since + late);
        self.keepalive_due = self.keepalive_due.map(|(due, timeout)| (due + late, timeout));
        self.setup_deadline = self.setup_deadline.map(|(due, step)| (due + late, step));
        if let Some(required) = &mut self.required_pong {
            required.due += late;
        }
    }

    /// Returns the earliest time at which a ping must be sent or a sign of life is overdue. Right
    /// after a poll, this time is in the future.
    fn next_liveness_deadline(&self) -> Duration {
        let mut due = self.ping_due();
        if let Some(since) = self.waiting_since {
            due = due.min(self.pong_due(since));
        }
        if let Some((keepalive_due, timeout)) = self.keepalive_due {
            due = due.min(self.with_grace(keepalive_due, timeout));
        }
        if let Some((setup_due, _)) = self.setup_deadline {
            due = due.min(self.with_grace(setup_due, self.timeouts.ping_timeout));
        }
        if let Some(required) = self.required_pong {
            due = due.min(self.with_grace(required.due, required.grace));
        }

        due
    }

    /// Returns the time at which the tracker should next be polled.
    pub fn deadline(&self) -> Duration {
        let mut deadline = self.next_liveness_deadline();
        if let Some(QuorumLoss { since, is_confirmed: true }) = self.quorum_loss {
            deadline = deadline.min(since + self.timeouts.no_quorum);
        }
        if !self.stable {
            deadline = deadline.min(self.attached_at + STABLE_SESSION_AGE);
        }
        deadline
    }
}
