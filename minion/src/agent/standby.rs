//! The minion's standby session: a second session, with another master, that is ready to replace
//! the primary session.
//!
//! The session goes from `Waiting` through `Dialling` to `Open`. It returns to `Waiting` if it is
//! lost or refused, or if another master becomes the better choice. An open session can become the
//! primary one in two ways:
//!
//! - **Failover.** The primary session is lost, or its master is reported dead and does not answer
//!   a ping. The standby session becomes the primary one immediately.
//! - **Takeover.** A master requests a move. The second session subscribes to its master's fan-out,
//!   and only then replaces the primary session. If the new master is busy, the session waits in
//!   `Scheduled` for its time slot and dials again.
//!
//! **Invariants.** The standby session carries only pings until it is needed. A move connects
//! before it disconnects: the minion uses the old master until the new fan-out is up, and stays
//! there if that fails. When other masters report a master as dead, the minion pings it once more
//! before believing them.
//!
//! Behind a proxy, the minion cannot always predict which master an address leads to. If the wrong
//! master answers, the minion closes that session before attaching and dials again, a bounded
//! number of times ([`crate::attach::Search`]).
//!
//! The minion never opens a standby session with its primary master, under any address, or with a
//! master that is not in the master list.

use super::connection::{Connection, ConnectionEvent};
use super::core::AgentCore;
use super::incoming::{ConnectionAction, RequestedMove};
use super::run::{AgentLoop, DialError, PrimarySession, dial_master};
use crate::attach::{LivenessAction, Search, StandbyTarget, Vitals, jittered};
use crate::trust::MasterListing;
use futures::future::BoxFuture;
use saltern_pubsub::call::Session;
use saltern_wire::MasterId;
use saltern_wire::io::draw;
use saltern_wire::session::{KeyStatus, MoveReason, SessionRole, ToMaster, ToMinion};
use std::time::Duration;

/// The interval for checking whether the minion's standby session (its second one, for failover) is
/// still with the best master. Round-trip times change over minutes.
const REVIEW_EVERY: Duration = Duration::from_secs(30);

/// The least time for which a minion puts off a standby session because its master is overloaded.
/// By default, the master reports its load again in a keepalive within that time.
const OVERLOAD_PAUSE: Duration = Duration::from_secs(5);

/// The reason that is logged for closing a session whose master is missing from a newer master
/// list, which arrived on the minion's other session.
const REMOVED: &str = "the master was removed from the master list";

/// The purpose of the minion's second session, which it holds with another master than its primary
/// one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StandbyPurpose {
    /// The session is idle, and is kept ready for failover.
    Standby {
        /// Whether the minion would prefer this master to its primary one, as last reported to this
        /// master.
        preferred: bool,
    },
    /// The session is about to replace the primary session.
    Takeover {
        /// The reason for the move.
        reason: MoveReason,
        /// The time at which the takeover is abandoned if it is not complete.
        by: Duration,
    },
}

/// The status of the minion's second session, which can replace the primary session with another
/// master.
pub(super) enum Standby {
    /// There is no second session. The minion looks for a master at the time `at`. `None` means
    /// that the time is chosen once the primary session is ready.
    Waiting { at: Option<Duration> },
    /// The minion is dialling a master for the second session.
    Dialling {
        target: StandbyTarget,
        purpose: StandbyPurpose,
        attempt: BoxFuture<'static, Result<Session, DialError>>,
    },
    /// The master that the minion is moving to is busy, and has told it to dial again at the time
    /// `at`. The move must be complete by the time `by`.
    Scheduled { target: StandbyTarget, reason: MoveReason, at: Duration, by: Duration },
    /// The second session is open. `accepted` is whether its master has confirmed the minion's key.
    /// `review` is the time at which the choice of master is next checked.
    Open { connection: Box<Connection>, purpose: StandbyPurpose, accepted: bool, review: Duration },
}

impl Standby {
    /// Returns the status with no second session and no attempt scheduled.
    pub(super) fn none() -> Self {
        Self::Waiting { at: None }
    }

    /// Returns the connection of the second session if it could take over now, which means that it
    /// is open and its master has accepted the minion's key.
    pub(super) fn ready(&self) -> Option<&Connection> {
        match self {
            Self::Open { connection, accepted: true, .. } => Some(connection),
            Self::Open { .. }
            | Self::Waiting { .. }
            | Self::Dialling { .. }
            | Self::Scheduled { .. } => None,
        }
    }
}

impl AgentLoop {
    /// Does the work that is due for the minion's second session: schedules or starts dialling, or
    /// checks the health of an open session.
    ///
    /// The second session is either a standby, which idles until the primary session fails, or a
    /// takeover, which is to replace the primary session by the deadline `by`.
    pub(super) fn poll_standby(&mut self, now: Duration) {
        // Dial a busy master again when its time slot has come.
        if let Standby::Scheduled { target, reason, at, by } = &self.standby
            && now >= *at
        {
            let target = target.clone();
            let purpose = StandbyPurpose::Takeover { reason: *reason, by: *by };
            self.dial_standby(target, purpose);
            return;
        }

        // Without a working primary session, only a takeover continues.
        let Some(primary) = self.ready_primary() else {
            match &self.standby {
                // Drop a standby whose primary session is gone.
                Standby::Open { purpose: StandbyPurpose::Standby { .. }, .. } => {
                    self.standby = Standby::none()
                }
                Standby::Open { purpose: StandbyPurpose::Takeover { .. }, .. } => {
                    self.poll_open_standby(None, now)
                }
                Standby::Waiting { .. } | Standby::Dialling { .. } | Standby::Scheduled { .. } => {}
            }
            return;
        };

        let PrimarySession::Attached(connection) = &self.primary else { return };
        let are_standbys_full = connection.vitals.are_standbys_full();
        let should_defer = connection.vitals.should_defer_standby(now);

        // Schedule an attempt, dial the best other master when it is due, or maintain the open
        // session.
        match &mut self.standby {
            Standby::Waiting { at: None } => {
                let delay = self.core.standby_delay();
                self.standby = Standby::Waiting { at: Some(now + delay) };
            }
            // A refusal would cost another master a whole handshake.
            Standby::Waiting { at: Some(at) } if now >= *at && are_standbys_full => {
                *at = now + REVIEW_EVERY + jittered(REVIEW_EVERY, self.core.random());
            }
            // A review may end in a dial, and so cost the minion the session that it has.
            Standby::Waiting { at: Some(at) } | Standby::Open { review: at, .. }
                if now >= *at && should_defer =>
            {
                *at = now + OVERLOAD_PAUSE + jittered(OVERLOAD_PAUSE, self.core.random());
            }
            Standby::Waiting { at: Some(at) } if now >= *at => {
                match self.core.candidates.choose_standby(primary, self.is_pinned, now) {
                    Some(target) => {
                        let purpose = StandbyPurpose::Standby { preferred: target.preferred };
                        self.dial_standby(target, purpose);
                    }
                    None => {
                        let retry_at = self
                            .core
                            .candidates
                            .next_standby_retry(now)
                            .unwrap_or(now + REVIEW_EVERY);
                        self.standby = Standby::Waiting { at: Some(retry_at) };
                    }
                }
            }
            Standby::Waiting { at: Some(_) }
            | Standby::Dialling { .. }
            | Standby::Scheduled { .. } => {}
            Standby::Open { .. } => self.poll_open_standby(Some(primary), now),
        }
    }

    /// Returns the primary session's master if the minion should have a standby session now. That
    /// requires standby sessions to be enabled, and the primary session to be trusted, accepted and
    /// subscribed.
    fn ready_primary(&self) -> Option<MasterId> {
        let PrimarySession::Attached(connection) = &self.primary else { return None };
        let ready = self.subscribed && self.core.is_accepted() && connection.admit_by.is_none();
        (self.core.config.standby && ready).then_some(connection.certificate.master)
    }

    /// Checks the minion's open second session, and pings its master if necessary. Closes the
    /// session if the master is unhealthy or the session has not replaced the primary one by its
    /// deadline. Redials if another master has become the better choice.
    ///
    /// `primary` is the primary session's master, if that session is ready.
    fn poll_open_standby(&mut self, primary: Option<MasterId>, now: Duration) {
        let Standby::Open { connection, purpose, review, .. } = &mut self.standby else { return };
        if connection.vitals.poll_stable(now) {
            self.core.candidates.handle_stable(&connection.address);
        }

        // Check the master's signs of life.
        let mut close_reason = None;
        match connection.vitals.poll(now) {
            LivenessAction::Fine => {}
            LivenessAction::Ping(sequence) => {
                if !connection.send(ToMaster::Ping { sequence, round_trip_us: None }) {
                    close_reason = Some(
                        "the master is not reading this minion's messages fast enough".to_owned(),
                    );
                }
            }
            LivenessAction::Gone(reason) => close_reason = Some(reason),
            LivenessAction::NoQuorum(since) => {
                close_reason = Some(format!("no quorum on this master for {} s", since.as_secs()))
            }
        }

        // Enforce the deadline of a takeover, or periodically review the choice of master.
        match (purpose, primary) {
            (StandbyPurpose::Takeover { by, .. }, _) if now >= *by => {
                close_reason = Some("the move to this master timed out".to_owned())
            }
            (StandbyPurpose::Standby { preferred }, Some(primary)) if now >= *review => {
                *review = now + REVIEW_EVERY;
                match self.core.candidates.choose_standby(primary, self.is_pinned, now) {
                    // This master is still the best. Tell it if `preferred` has changed, which says
                    // whether it is better than the primary master.
                    Some(best) if best.master == connection.certificate.master => {
                        if *preferred != best.preferred {
                            *preferred = best.preferred;
                            connection.send(standby_role_message(primary, best.preferred));
                        }
                    }
                    Some(best) => {
                        tracing::info!(
                            master = %best.master,
                            "moving the standby connection (a spare one for fast failover) to a \
                             more suitable master"
                        );
                        let purpose = StandbyPurpose::Standby { preferred: best.preferred };
                        self.dial_standby(best, purpose);
                        return;
                    }
                    // No master is eligible for a standby session any more, not even this one.
                    None => {
                        close_reason =
                            Some("the master no longer accepts connections from minions".to_owned())
                    }
                }
            }
            (StandbyPurpose::Takeover { .. } | StandbyPurpose::Standby { .. }, _) => {}
        }

        if let Some(reason) = close_reason {
            self.leave_standby(&reason, Duration::ZERO, now);
        }
    }

    /// Reconsiders the standby session after a master list has arrived. Closes the session if its
    /// master was removed, and otherwise schedules a new choice of master.
    pub(super) fn review_standby(&mut self, now: Duration) {
        if let Standby::Open { connection, .. } = &self.standby
            && self.core.rules.trust.listing_of(&connection.certificate) == MasterListing::Absent
        {
            self.leave_standby(REMOVED, Duration::ZERO, now);
            return;
        }

        match &mut self.standby {
            Standby::Open { review, .. } => *review = now + self.core.standby_delay(),
            Standby::Waiting { at: at @ Some(_) } => *at = None,
            Standby::Waiting { at: None }
            | Standby::Dialling { .. }
            | Standby::Scheduled { .. } => {}
        }
    }

    /// Leaves the primary master if a master list from the standby session no longer includes it. A
    /// removed master might never send that list itself.
    fn review_primary(&mut self, now: Duration) {
        if let PrimarySession::Attached(connection) = &self.primary
            && self.core.rules.trust.listing_of(&connection.certificate) == MasterListing::Absent
        {
            self.leave(REMOVED, None, MoveReason::Lost, now);
        }
    }

    /// Returns the next time at which [`Self::poll_standby`] has work to do, if any.
    pub(super) fn standby_deadline(&self) -> Option<Duration> {
        match &self.standby {
            Standby::Waiting { at } => at.filter(|_| self.ready_primary().is_some()),
            Standby::Dialling { .. } => None,
            Standby::Scheduled { at, .. } => Some(*at),
            Standby::Open { connection, purpose, review, .. } => {
                let due = match purpose {
                    StandbyPurpose::Standby { .. } => *review,
                    StandbyPurpose::Takeover { by, .. } => *by,
                };
                Some(due.min(connection.vitals.deadline()))
            }
        }
    }

    fn dial_standby(&mut self, wanted: StandbyTarget, purpose: StandbyPurpose) {
        let attempt = dial_master(&mut self.core, &wanted.address);
        self.standby = Standby::Dialling { target: wanted, purpose, attempt };
    }

    /// Handles the result of dialling a master for the second session. Attaches if a suitable
    /// master has answered, and otherwise dials again or schedules a later attempt.
    ///
    /// The second session is either a standby, which idles until the primary session fails, or a
    /// takeover, which is to replace the primary session by the deadline `by`.
    pub(super) fn handle_standby_dialled(&mut self, result: Result<Session, DialError>) {
        let now = self.core.io.clock.monotonic();
        let Standby::Dialling { target, purpose, .. } =
            std::mem::replace(&mut self.standby, Standby::none())
        else {
            return;
        };
        let PrimarySession::Attached(primary) = &self.primary else { return };
        let primary = primary.certificate.master;

        // If the master is busy, wait for its time slot. If the address failed, try the master's
        // next address. The duration passed to `record_standby_failure` is the least time for which
        // that master is avoided.
        let session = match result {
            Ok(session) => session,
            Err(DialError::Slot(slot)) => {
                let random = self.core.random();
                let at = self.core.candidates.handle_slot(&target.address, slot, now, random);
                self.standby = match purpose {
                    StandbyPurpose::Takeover { reason, by } if at < by => {
                        Standby::Scheduled { target, reason, at, by }
                    }
                    StandbyPurpose::Takeover { .. } => {
                        tracing::info!(
                            master = %target.master,
                            "did not move to another master, which is too busy to accept this \
                             minion in time; staying with the current master"
                        );
                        Standby::Waiting { at: Some(at) }
                    }
                    StandbyPurpose::Standby { .. } => Standby::Waiting { at: Some(at) },
                };
                return;
            }
            Err(DialError::Failed(error)) => {
                tracing::debug!(
                    master = %target.address,
                    %error,
                    "cannot open a standby connection to a second master; retrying"
                );
                match self.core.candidates.handle_unanswered(&target) {
                    Some(next) => self.dial_standby(next, purpose),
                    None => self.record_standby_failure(target.master, Duration::ZERO, now),
                }
                return;
            }
        };

        let master = session.certificate.master;
        let timeouts = self.core.liveness_timeouts();
        let vitals = match purpose {
            StandbyPurpose::Standby { .. } => Vitals::of_standby(timeouts, now),
            StandbyPurpose::Takeover { .. } => Vitals::new(timeouts, now),
        };
        let mut connection = Connection::new(session, target.address.clone(), vitals, &self.tasks);
        self.core.handle_new_session(&mut connection, now);

        // Behind a load balancer, a different master may have answered. Dial again, give up, or
        // settle for that master.
        let mut purpose = purpose;
        if master != target.master {
            let is_leaving = matches!(purpose, StandbyPurpose::Takeover { .. });
            match self.core.candidates.search(&target, master, primary, is_leaving) {
                Search::Redial(next) => {
                    self.dial_standby(next, purpose);
                    return;
                }
                Search::GiveUp => {
                    let address = &target.address;
                    tracing::warn!(
                        master = %target.master,
                        %address,
                        "cannot open a standby connection (a spare one for fast failover): the \
                         master's address leads only to other masters; retrying later, check the \
                         load balancer if this persists"
                    );
                    self.record_standby_failure(target.master, REVIEW_EVERY, now);
                    return;
                }
                Search::Settle => {
                    let random = self.core.random();
                    self.core.candidates.handle_standby_failure(
                        target.master,
                        Duration::ZERO,
                        now,
                        random,
                    );

                    if let StandbyPurpose::Standby { preferred } = &mut purpose {
                        // The next review determines whether this master is better than the primary
                        // one.
                        *preferred = false;
                    }
                }
            }
        }

        // The second master must differ from the primary one, and must already be trusted.
        if master == primary || connection.admit_by.is_some() {
            tracing::warn!(
                %master,
                address = %target.address,
                "cannot open a standby connection (a spare one for fast failover): the address \
                 leads to a different master than the master list states; retrying later, check \
                 DNS and the masters' advertised addresses if this persists"
            );
            self.record_standby_failure(target.master, REVIEW_EVERY, now);
            return;
        }

        // Attach to the master, in the role that matches the session's purpose.
        let role = match purpose {
            StandbyPurpose::Standby { preferred } => SessionRole::Standby { primary, preferred },
            StandbyPurpose::Takeover { reason, .. } => SessionRole::Primary { moved: Some(reason) },
        };
        let attach = self.core.attach_message(role);
        connection.send(attach);

        let review = now + REVIEW_EVERY;
        self.standby_credit = None;
        self.standby =
            Standby::Open { connection: Box::new(connection), purpose, accepted: false, review };
    }

    /// Records that a second session with `master` has failed, and schedules the next attempt. That
    /// master is avoided for at least `retry_after`.
    fn record_standby_failure(&mut self, master: MasterId, retry_after: Duration, now: Duration) {
        let random = self.core.random();
        self.core.candidates.handle_standby_failure(master, retry_after, now, random);
        let delay = self.core.standby_delay();
        self.standby = Standby::Waiting { at: Some(now + delay) };
    }

    /// Closes the second session for the given `reason`, and avoids its master for at least
    /// `retry_after`.
    fn leave_standby(&mut self, reason: &str, retry_after: Duration, now: Duration) {
        let Standby::Open { connection, purpose, .. } =
            std::mem::replace(&mut self.standby, Standby::none())
        else {
            return;
        };
        tracing::info!(
            master = %connection.certificate.master,
            reason,
            ?purpose,
            "closed the standby connection to a second master, which was a spare for fast \
             failover; no action is needed"
        );
        self.record_standby_failure(connection.certificate.master, retry_after, now);
    }

    /// Handles one event on the second session.
    ///
    /// An idle standby session allows only housekeeping messages. A session that is taking over
    /// also accepts jobs, and becomes the primary session once it has subscribed to its master's
    /// broadcasts.
    pub(super) fn handle_standby_event(&mut self, event: ConnectionEvent) {
        let now = self.core.io.clock.monotonic();
        let Standby::Open { connection, purpose, accepted, .. } = &mut self.standby else { return };
        let takeover_reason = match purpose {
            StandbyPurpose::Takeover { reason, .. } => Some(*reason),
            StandbyPurpose::Standby { .. } => None,
        };
        let is_master_list = matches!(
            &event,
            ConnectionEvent::Session(message) if matches!(**message, ToMinion::MasterList(_))
        );
        let is_pong = matches!(
            &event,
            ConnectionEvent::Session(message) if matches!(**message, ToMinion::Pong { .. })
        );

        if is_pong && let PrimarySession::Attached(primary) = &mut self.primary {
            primary.vitals.handle_standby_pong(now);
        }

        let action = match event {
            ConnectionEvent::Session(message) => match *message {
                // This master reports that its peer, the minion's primary master, may be down.
                ToMinion::Promote { peer, slot_ms } => {
                    self.handle_promote(peer, slot_ms, now);
                    return;
                }
                ToMinion::KeyStatus(key_status) => {
                    let is_accepted = matches!(key_status, KeyStatus::Accepted { .. });
                    *accepted = is_accepted;

                    // Only a takeover subscribes to broadcasts, so only a takeover starts the
                    // deadline for the grant.
                    connection
                        .vitals
                        .handle_key_status(is_accepted && takeover_reason.is_some(), now);
                    if is_accepted {
                        ConnectionAction::Stay
                    } else {
                        ConnectionAction::Leave(
                            "this minion's key is not accepted on that master".into(),
                        )
                    }
                }

                // Housekeeping messages are handled as on the primary session.
                message @ (ToMinion::Pong { .. }
                | ToMinion::MasterList(_)
                | ToMinion::Newest(_)
                | ToMinion::Labels(_)
                | ToMinion::OtherAgent { .. }
                | ToMinion::Receiving
                | ToMinion::Probed(_)
                | ToMinion::Bye { .. }
                | ToMinion::Move { .. }) => self.core.handle_message(connection, message, now),
                ToMinion::Credit { bytes } if takeover_reason.is_some() => {
                    // Credit is permission to send that many bytes of job returns. It belongs to
                    // this session, so save it until this session is the primary one.
                    self.standby_credit = Some(bytes);
                    ConnectionAction::Stay
                }
                message @ (ToMinion::Grant(_)
                | ToMinion::Rekey(_)
                | ToMinion::Offer(_)
                | ToMinion::ReadOutput(_)
                | ToMinion::Reply { .. })
                    if takeover_reason.is_some() =>
                {
                    self.core.handle_message(connection, message, now)
                }

                ToMinion::Keepalive(_)
                | ToMinion::Credit { .. }
                | ToMinion::Grant(_)
                | ToMinion::Rekey(_)
                | ToMinion::Offer(_)
                | ToMinion::ReadOutput(_)
                | ToMinion::Reply { .. } => ConnectionAction::Leave(
                    "protocol error: the master sent a message for the primary connection on the \
                     standby connection"
                        .into(),
                ),
            },
            ConnectionEvent::Subscribed => {
                connection.vitals.handle_subscribed(now);
                self.take_over(takeover_reason.unwrap_or(MoveReason::Lost), now);
                return;
            }
            ConnectionEvent::Progress => {
                connection.vitals.handle_chunk(now);
                ConnectionAction::Stay
            }
            ConnectionEvent::Broadcast(_) => ConnectionAction::Stay,
            ConnectionEvent::Lost(cause) => ConnectionAction::Leave(cause),
        };

        match action {
            ConnectionAction::Stay => {}
            ConnectionAction::Leave(reason) => self.leave_standby(&reason, Duration::ZERO, now),
            ConnectionAction::Bye(reason, retry_after) => {
                self.leave_standby(&reason, retry_after, now)
            }
            ConnectionAction::Move(request) => self.handle_standby_move_request(request, now),
        }

        if is_master_list {
            self.review_primary(now);
        }
    }

    /// Handles a report from other masters that the master `peer` is down.
    ///
    /// If `peer` is this minion's primary master, the minion pings it once more, and switches to
    /// the standby session if there is no response. `slot_ms` is the delay in milliseconds that the
    /// standby master has assigned to this minion's switch.
    fn handle_promote(&mut self, peer: MasterId, slot_ms: u64, now: Duration) {
        let PrimarySession::Attached(primary) = &mut self.primary else { return };
        if primary.certificate.master == peer {
            tracing::info!(
                master = %peer,
                slot_ms,
                "other masters report the current master as down; pinging it once more before \
                 failing over"
            );
            primary.vitals.handle_reported_down(Duration::from_millis(slot_ms), now);
        }
    }

    /// Handles a request from the standby session's master to become the primary master.
    ///
    /// Starts the switch if the minion's key is accepted there. A failback (a return to a better
    /// master) is accepted only if the minion prefers that master.
    fn handle_standby_move_request(&mut self, request: RequestedMove, now: Duration) {
        let Standby::Open {
            connection,
            purpose: StandbyPurpose::Standby { preferred },
            accepted,
            ..
        } = &self.standby
        else {
            return;
        };

        let standby_master = connection.certificate.master;
        let is_acceptable = *preferred || request.reason != MoveReason::Failback;
        if *accepted && is_acceptable && request.to.is_none_or(|to| to == standby_master) {
            let is_known_alive = true;
            self.begin_takeover(request.reason, request.deadline, is_known_alive, now);
        }
    }

    /// Starts turning the idle standby session into the primary session. The takeover must be
    /// complete by `deadline`. The standby master `is_known_alive` if it has asked for the move.
    fn begin_takeover(
        &mut self,
        reason: MoveReason,
        deadline: Duration,
        is_known_alive: bool,
        now: Duration,
    ) {
        let Standby::Open { connection, purpose, .. } = &mut self.standby else { return };
        *purpose = StandbyPurpose::Takeover { reason, by: deadline };
        connection.vitals.handle_promoted(Duration::ZERO, is_known_alive, now);
        connection.send(ToMaster::Role(SessionRole::Primary { moved: Some(reason) }));
    }

    /// Handles a request from the primary master to move to another master. Uses the second session
    /// if it already leads there, and dials the new master otherwise.
    pub(super) fn handle_move_request(&mut self, request: RequestedMove, now: Duration) {
        let PrimarySession::Attached(primary) = &self.primary else { return };
        let primary = primary.certificate.master;
        if request.to == Some(primary) {
            return;
        }

        // If the second session is already open with a suitable master, let it take over.
        if let Standby::Open { connection, purpose, accepted: true, .. } = &self.standby
            && request.to.is_none_or(|to| to == connection.certificate.master)
        {
            if matches!(purpose, StandbyPurpose::Standby { .. }) {
                let is_known_alive = false;
                self.begin_takeover(request.reason, request.deadline, is_known_alive, now);
            }
            return;
        }

        if let Standby::Scheduled { target, reason, by, .. } = &mut self.standby
            && request.to.is_none_or(|to| to == target.master)
        {
            // The minion is already waiting for a time slot at that master. Dialling early would
            // lose its place in the queue.
            *reason = request.reason;
            *by = request.deadline;
            return;
        }

        // Otherwise, dial the requested master, or the best other one.
        let candidates = &self.core.candidates;
        let target = match request.to {
            Some(master) => candidates.required_target(master),
            None => {
                let is_pinned = false;
                candidates
                    .choose_standby(primary, is_pinned, now)
                    .or_else(|| candidates.best_other_master(primary))
            }
        };

        match target {
            Some(target) => self.dial_standby(
                target,
                StandbyPurpose::Takeover { reason: request.reason, by: request.deadline },
            ),
            None => {
                tracing::warn!(
                    to = ?request.to,
                    "cannot move to another master as requested: no other known master accepts \
                     minions; check `saltern cluster status`"
                )
            }
        }
    }

    /// Completes a move to another master: makes the second session the primary one, and closes the
    /// old primary session.
    fn take_over(&mut self, reason: MoveReason, now: Duration) {
        let Standby::Open { connection, .. } =
            std::mem::replace(&mut self.standby, Standby::none())
        else {
            return;
        };

        tracing::info!(master = %connection.certificate.master, reason = reason.name(), "moved to \
                                 another master");

        // A minion that an operator has moved stays with that master until it has to leave.
        self.is_pinned = reason == MoveReason::Asked;
        self.subscribed = true;
        self.replace_primary(connection);
        if let Some(bytes) = self.standby_credit.take() {
            self.core.handle_credit(bytes);
        }

        self.standby = Standby::Waiting { at: Some(now + self.core.standby_delay()) };
    }

    /// Makes the standby session the primary one immediately, after the primary session was lost.
    /// `reconnect_window` is the time that the other masters need for the lost master's minions.
    /// The standby master `is_known_alive` if it has spoken since the lost master failed.
    ///
    /// Returns `false` if there is no usable standby session, or if the minion's master list is not
    /// proven to be the newest.
    pub(super) fn promote(
        &mut self,
        reason: MoveReason,
        reconnect_window: Duration,
        is_known_alive: bool,
        now: Duration,
    ) -> bool {
        if self.standby.ready().is_none() || !self.core.has_newest_master_list(now) {
            return false;
        }

        let Standby::Open { mut connection, purpose, .. } =
            std::mem::replace(&mut self.standby, Standby::none())
        else {
            return false;
        };

        // Tell the master about the new role. A session that is taking over has already done so,
        // and is subscribing to the fan-out.
        if matches!(purpose, StandbyPurpose::Standby { .. }) {
            connection.vitals.handle_promoted(reconnect_window, is_known_alive, now);
            if !connection.send(ToMaster::Role(SessionRole::Primary { moved: Some(reason) })) {
                return false;
            }
        }

        tracing::info!(
            master = %connection.certificate.master,
            reason = reason.name(),
            "switched to the standby master"
        );
        self.subscribed = false;
        self.is_pinned = false;

        // Apply the credit (permission to send job returns) that arrived during the takeover.
        if let Some(bytes) = self.standby_credit.take() {
            self.core.handle_credit(bytes);
        }

        self.primary = PrimarySession::Attached(connection);
        true
    }

    /// Turns a dialling attempt for the second session, if there is one, into the attempt for the
    /// primary session. This is used when the primary session is lost.
    pub(super) fn adopt_dialling(&mut self) {
        if let Standby::Dialling { target: wanted, attempt, .. } =
            std::mem::replace(&mut self.standby, Standby::none())
        {
            self.attempts += 1;
            self.primary = PrimarySession::Dialling { address: wanted.address, attempt };
        }
    }
}

impl AgentCore {
    /// Returns a random delay before opening a standby session, between half of `standby_delay_max`
    /// and all of it.
    ///
    /// Many minions usually connect at the same time. Waiting at least half of the maximum lets
    /// those that still need a primary session go first.
    fn standby_delay(&self) -> Duration {
        let half = self.config.standby_delay_max / 2;
        half + jittered(half, self.random())
    }

    /// Returns a random number from the agent's source of entropy.
    pub(super) fn random(&self) -> u64 {
        u64::from_be_bytes(draw(self.io.entropy.as_ref()))
    }
}

/// Returns the message that tells a standby master which master is the primary one, and whether the
/// minion would prefer the standby master.
fn standby_role_message(primary: MasterId, preferred: bool) -> ToMaster {
    ToMaster::Role(SessionRole::Standby { primary, preferred })
}

/// Waits for the next event of the second session. Never returns if no such session is open or
/// being dialled.
pub(super) async fn next_standby(standby: &mut Standby) -> StandbyEvent {
    match standby {
        Standby::Waiting { .. } | Standby::Scheduled { .. } => std::future::pending().await,
        Standby::Dialling { attempt, .. } => StandbyEvent::Dialled(Box::new(attempt.await)),
        Standby::Open { connection, .. } => StandbyEvent::Connection(connection.next().await),
    }
}

/// An event of the minion's second (standby) session.
pub(super) enum StandbyEvent {
    /// The attempt to open the session has finished.
    Dialled(Box<Result<Session, DialError>>),
    /// An event has occurred on the open session.
    Connection(ConnectionEvent),
}
