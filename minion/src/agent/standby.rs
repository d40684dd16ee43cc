//! A minion's standby session: a second one, with another master, ready to replace the primary
//! session.
//!
//! ```text
//!   Waiting ─▶ Dialling ─▶ Open, standby ──────── primary lost, or called dead and silent ─▶ it is the primary one, at once
//!      ▲         ▲  │           │
//!      │         │  │           └─ Move ─▶ Open, takeover ─▶ its fan-out stands ─▶ it is the primary one; the old one is left
//!      │         │  └─ a move, and the master has a queue ─▶ Expected ─┐
//!      │         └────────────────────── its slot ─────────────────────┘
//!      └── lost, refused, no longer the one that is wanted
//! ```
//!
//! **Invariants.** The standby session carries only pings until it is needed. A move connects
//! before it disconnects: the minion works through the old master until the new fan-out is up, and
//! stays there if that fails. When other masters report a master as dead, the minion pings it once
//! more before believing them.
//!
//! Behind a proxy the minion cannot always tell which master an address leads to. If another master
//! answers, it closes that session before it attaches and dials again, a bounded number of times
//! ([`crate::attach::Search`]).
//!
//! **It refuses** a standby session with the primary session's master, under any address, or with a
//! master outside the master list.

use super::connection::{Connection, Event};
use super::core::Core;
use super::hear::{Fate, Wish};
use super::run::{Loop, Missed, Phase, dialling};
use crate::attach::{Pulse, Search, StandbyTarget, jittered};
use crate::trust::Place;
use futures::future::BoxFuture;
use saltern_pubsub::call::Session;
use saltern_wire::MasterId;
use saltern_wire::io::draw;
use saltern_wire::session::{KeyStatus, MoveReason, SessionRole, ToMaster, ToMinion};
use std::time::Duration;

/// How often it is looked at whether the session that waits is still with the right master: round
/// trips change in minutes.
const REVIEW_EVERY: Duration = Duration::from_secs(30);

/// Why a master is left on a master list that the other session brought.
const REMOVED: &str = "it was removed from the master list";

/// What the second session is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It waits. Whether the minion would rather work through it.
    Standby {
        /// As was last told.
        preferred: bool,
    },
    /// It is about to take over, until then at most.
    Takeover {
        /// Why.
        reason: MoveReason,
        /// Until when.
        by: Duration,
    },
}

/// Where the second session stands.
pub(super) enum Standby {
    /// There is none. When to look for one; not before there is a primary one, if never was said.
    Waiting { at: Option<Duration> },
    /// It is on its way.
    Dialling {
        wanted: StandbyTarget,
        purpose: Purpose,
        attempt: BoxFuture<'static, Result<Session, Missed>>,
    },
    /// The master that this minion is to move to has a queue, and expects it at `at`. The move is
    /// to be over at `by`.
    Expected { wanted: StandbyTarget, reason: MoveReason, at: Duration, by: Duration },
    /// It stands.
    Open { connection: Box<Connection>, purpose: Purpose, accepted: bool, review: Duration },
}

impl Standby {
    /// Nothing, and nothing planned.
    pub(super) fn none() -> Self {
        Self::Waiting { at: None }
    }

    /// The master of a standby session that could take over now.
    pub(super) fn ready(&self) -> Option<&Connection> {
        match self {
            Self::Open { connection, accepted: true, .. } => Some(connection),
            Self::Open { .. }
            | Self::Waiting { .. }
            | Self::Dialling { .. }
            | Self::Expected { .. } => None,
        }
    }
}

impl Loop {
    /// Does what is due for the second session.
    pub(super) fn poll_standby(&mut self, now: Duration) {
        let hasty = self.standby.ready().is_some();
        if let Phase::Attached(connection) = &mut self.phase {
            connection.vitals.set_hasty(hasty);
        }

        if let Standby::Expected { wanted, reason, at, by } = &self.standby
            && now >= *at
        {
            let wanted = wanted.clone();
            let purpose = Purpose::Takeover { reason: *reason, by: *by };
            return self.dial_standby(wanted, purpose);
        }

        let Some(primary) = self.ready_primary() else {
            match &self.standby {
                // Drop a standby whose primary session is gone.
                Standby::Open { purpose: Purpose::Standby { .. }, .. } => {
                    self.standby = Standby::none()
                }
                Standby::Open { purpose: Purpose::Takeover { .. }, .. } => {
                    self.poll_open(None, now)
                }
                Standby::Waiting { .. } | Standby::Dialling { .. } | Standby::Expected { .. } => {}
            }
            return;
        };

        match &mut self.standby {
            Standby::Waiting { at: None } => {
                let delay = self.core.standby_delay();
                self.standby = Standby::Waiting { at: Some(now + delay) };
            }
            Standby::Waiting { at: Some(at) } if now >= *at => {
                match self.core.candidates.standby(primary, self.stay, now) {
                    Some(wanted) => {
                        let purpose = Purpose::Standby { preferred: wanted.preferred };
                        self.dial_standby(wanted, purpose);
                    }
                    None => {
                        let again =
                            self.core.candidates.standby_again(now).unwrap_or(now + REVIEW_EVERY);
                        self.standby = Standby::Waiting { at: Some(again) };
                    }
                }
            }
            Standby::Waiting { at: Some(_) }
            | Standby::Dialling { .. }
            | Standby::Expected { .. } => {}
            Standby::Open { .. } => self.poll_open(Some(primary), now),
        }
    }

    /// The master of the primary session, once a second one makes sense.
    fn ready_primary(&self) -> Option<MasterId> {
        let Phase::Attached(connection) = &self.phase else { return None };
        let ready = self.subscribed && self.core.is_accepted() && connection.admit_by.is_none();
        (self.core.config.standby && ready).then_some(connection.certificate.master)
    }

    fn poll_open(&mut self, primary: Option<MasterId>, now: Duration) {
        let Standby::Open { connection, purpose, review, .. } = &mut self.standby else { return };
        if connection.vitals.poll_stable(now) {
            self.core.candidates.handle_stable(&connection.address);
        }

        let mut over = None;
        match connection.vitals.poll(now) {
            Pulse::Fine => {}
            Pulse::Ping(sequence) => {
                if !connection.send(ToMaster::Ping { sequence, round_trip_us: None }) {
                    over = Some("it does not drain its queue".to_owned());
                }
            }
            Pulse::Gone(reason) => over = Some(reason),
            Pulse::NoQuorum(since) => over = Some(format!("no quorum for {} s", since.as_secs())),
        }

        match (purpose, primary) {
            (Purpose::Takeover { by, .. }, _) if now >= *by => {
                over = Some("it did not take over in time".to_owned())
            }
            (Purpose::Standby { preferred }, Some(primary)) if now >= *review => {
                *review = now + REVIEW_EVERY;
                match self.core.candidates.standby(primary, self.stay, now) {
                    Some(wanted) if wanted.master == connection.certificate.master => {
                        if *preferred != wanted.preferred {
                            *preferred = wanted.preferred;
                            connection.send(role_of(primary, wanted.preferred));
                        }
                    }
                    Some(wanted) => {
                        tracing::info!(master = %wanted.master, "the second session is to wait elsewhere");
                        let purpose = Purpose::Standby { preferred: wanted.preferred };
                        return self.dial_standby(wanted, purpose);
                    }
                    // No other master is left, and this one is no longer a master.
                    None => over = Some("it no longer takes sessions".to_owned()),
                }
            }
            (Purpose::Takeover { .. } | Purpose::Standby { .. }, _) => {}
        }

        if let Some(reason) = over {
            self.leave_standby(&reason, Duration::ZERO, now);
        }
    }

    /// The master list changed: what the second session is for may have changed with it.
    pub(super) fn review_standby(&mut self, now: Duration) {
        if let Standby::Open { connection, .. } = &self.standby
            && self.core.rules.trust.place(&connection.certificate) == Place::Absent
        {
            return self.leave_standby(REMOVED, Duration::ZERO, now);
        }

        match &mut self.standby {
            Standby::Open { review, .. } => *review = now + self.core.standby_delay(),
            Standby::Waiting { at: at @ Some(_) } => *at = None,
            Standby::Waiting { at: None } | Standby::Dialling { .. } | Standby::Expected { .. } => {
            }
        }
    }

    /// The second session brought a master list: a primary master that was removed may keep quiet
    /// about it.
    fn review_primary(&mut self, now: Duration) {
        if let Phase::Attached(connection) = &self.phase
            && self.core.rules.trust.place(&connection.certificate) == Place::Absent
        {
            self.leave(REMOVED, None, MoveReason::Lost, now);
        }
    }

    /// When [`Loop::poll_standby`] has something to do again.
    pub(super) fn deadline_standby(&self) -> Option<Duration> {
        match &self.standby {
            Standby::Waiting { at } => at.filter(|_| self.ready_primary().is_some()),
            Standby::Dialling { .. } => None,
            Standby::Expected { at, .. } => Some(*at),
            Standby::Open { connection, purpose, review, .. } => {
                let due = match purpose {
                    Purpose::Standby { .. } => *review,
                    Purpose::Takeover { by, .. } => *by,
                };
                Some(due.min(connection.vitals.deadline()))
            }
        }
    }

    fn dial_standby(&mut self, wanted: StandbyTarget, purpose: Purpose) {
        let attempt = dialling(&mut self.core, &wanted.address);
        self.standby = Standby::Dialling { wanted, purpose, attempt };
    }

    /// The dialling of the second session came to an end.
    pub(super) fn handle_dialled_standby(&mut self, result: Result<Session, Missed>) {
        let now = self.core.io.clock.monotonic();
        let Standby::Dialling { wanted, purpose, .. } =
            std::mem::replace(&mut self.standby, Standby::none())
        else {
            return;
        };
        let Phase::Attached(primary) = &self.phase else { return };
        let primary = primary.certificate.master;

        let session = match result {
            Ok(session) => session,
            Err(Missed::Slot(slot)) => {
                let random = self.core.random();
                let at = self.core.candidates.handle_slot(&wanted.address, slot, now, random);
                self.standby = match purpose {
                    Purpose::Takeover { reason, by } if at < by => {
                        Standby::Expected { wanted, reason, at, by }
                    }
                    Purpose::Takeover { .. } => {
                        tracing::info!(master = %wanted.master, "did not move: it has no place for this minion in time");
                        Standby::Waiting { at: Some(at) }
                    }
                    Purpose::Standby { .. } => Standby::Waiting { at: Some(at) },
                };
                return;
            }
            Err(Missed::Failed(error)) => {
                tracing::debug!(master = %wanted.address, %error, "could not open a second session");
                return match self.core.candidates.handle_unanswered(&wanted) {
                    Some(next) => self.dial_standby(next, purpose),
                    None => self.refuse_standby(wanted.master, Duration::ZERO, now),
                };
            }
        };

        let master = session.certificate.master;
        let patience = self.core.patience();
        let patience = if matches!(purpose, Purpose::Standby { .. }) {
            patience.of_standby()
        } else {
            patience
        };
        let mut connection =
            Connection::new(session, wanted.address.clone(), patience, now, &self.tasks);
        self.core.handle_session(&mut connection, now);

        let mut purpose = purpose;
        if master != wanted.master {
            let is_leaving = matches!(purpose, Purpose::Takeover { .. });
            match self.core.candidates.search(&wanted, master, primary, is_leaving) {
                Search::Redial(next) => return self.dial_standby(next, purpose),
                Search::GiveUp => {
                    let address = &wanted.address;
                    tracing::warn!(master = %wanted.master, %address, "no second session: only other masters answer");
                    return self.refuse_standby(wanted.master, REVIEW_EVERY, now);
                }
                Search::Settle => {
                    let random = self.core.random();
                    self.core.candidates.handle_standby_failure(
                        wanted.master,
                        Duration::ZERO,
                        now,
                        random,
                    );

                    if let Purpose::Standby { preferred } = &mut purpose {
                        // The next review finds out whether this master is better than the primary
                        // one, too.
                        *preferred = false;
                    }
                }
            }
        }

        if master == primary || connection.admit_by.is_some() {
            tracing::warn!(%master, address = %wanted.address, "another master answers there than the master list says");
            return self.refuse_standby(wanted.master, REVIEW_EVERY, now);
        }

        let role = match purpose {
            Purpose::Standby { preferred } => SessionRole::Standby { primary, preferred },
            Purpose::Takeover { reason, .. } => SessionRole::Primary { moved: Some(reason) },
        };
        let attach = self.core.attach(role);
        connection.send(attach);
        let review = now + REVIEW_EVERY;
        self.credit_standby = None;
        self.standby =
            Standby::Open { connection: Box::new(connection), purpose, accepted: false, review };
    }

    /// There is no second session with this master for a while.
    fn refuse_standby(&mut self, master: MasterId, asked: Duration, now: Duration) {
        let random = self.core.random();
        self.core.candidates.handle_standby_failure(master, asked, now, random);
        let delay = self.core.standby_delay();
        self.standby = Standby::Waiting { at: Some(now + delay) };
    }

    fn leave_standby(&mut self, reason: &str, asked: Duration, now: Duration) {
        let Standby::Open { connection, purpose, .. } =
            std::mem::replace(&mut self.standby, Standby::none())
        else {
            return;
        };
        tracing::info!(master = %connection.certificate.master, reason, ?purpose, "left the second session");
        self.refuse_standby(connection.certificate.master, asked, now);
    }

    /// Something happened on the second session.
    pub(super) fn handle_event_standby(&mut self, event: Event) {
        let now = self.core.io.clock.monotonic();
        let Standby::Open { connection, purpose, accepted, .. } = &mut self.standby else { return };
        let takes_over = match purpose {
            Purpose::Takeover { reason, .. } => Some(*reason),
            Purpose::Standby { .. } => None,
        };
        let is_master_list = matches!(&event, Event::Session(message) if matches!(**message, ToMinion::MasterList(_)));

        let fate = match event {
            Event::Session(message) => match *message {
                ToMinion::Promote { peer, slot_ms } => {
                    return self.handle_promote(peer, slot_ms, now);
                }
                ToMinion::KeyStatus(standing) => {
                    let is_accepted = matches!(standing, KeyStatus::Accepted { .. });
                    *accepted = is_accepted;
                    connection.vitals.handle_key_status(is_accepted && takes_over.is_some(), now);
                    if is_accepted {
                        Fate::Stay
                    } else {
                        Fate::Leave("the key is not accepted there".into())
                    }
                }
                message @ (ToMinion::Pong { .. }
                | ToMinion::MasterList(_)
                | ToMinion::Newest(_)
                | ToMinion::Labels(_)
                | ToMinion::OtherAgent { .. }
                | ToMinion::Receiving
                | ToMinion::Bye { .. }
                | ToMinion::Move { .. }) => self.core.handle_message(connection, message, now),
                ToMinion::Credit { bytes } if takes_over.is_some() => {
                    // Of the session that takes over, not of the one that is worked through until
                    // then.
                    self.credit_standby = Some(bytes);
                    Fate::Stay
                }
                ToMinion::Keepalive(_) => {
                    Fate::Leave("it sent a keepalive that was not asked for".into())
                }
                ToMinion::Credit { .. } => {
                    Fate::Leave("it gave credit to a standby session".into())
                }
                message @ (ToMinion::Grant(_)
                | ToMinion::Rekey(_)
                | ToMinion::Offer(_)
                | ToMinion::Reply { .. }) => {
                    if takes_over.is_some() {
                        self.core.handle_message(connection, message, now)
                    } else {
                        Fate::Leave("it sent a message that belongs on a primary session".into())
                    }
                }
            },
            Event::Subscribed => {
                connection.vitals.handle_subscribed(now);
                return self.take_over(takes_over.unwrap_or(MoveReason::Lost), now);
            }
            Event::Progress => {
                connection.vitals.handle_chunk(now);
                Fate::Stay
            }
            Event::Broadcast(_) => Fate::Stay,
            Event::Lost(cause) => Fate::Leave(cause),
        };

        match fate {
            Fate::Stay => {}
            Fate::Leave(reason) => self.leave_standby(&reason, Duration::ZERO, now),
            Fate::Bye(reason, retry_after) => self.leave_standby(&reason, retry_after, now),
            Fate::Move(wish) => self.handle_wish_of_standby(wish, now),
        }

        if is_master_list {
            self.review_primary(now);
        }
    }

    /// Other masters report that `peer` does not answer. If it is this minion's primary master, the
    /// minion pings it once more, and switches to the standby session if no answer comes.
    fn handle_promote(&mut self, peer: MasterId, slot_ms: u64, now: Duration) {
        let Phase::Attached(primary) = &mut self.phase else { return };
        if primary.certificate.master == peer {
            tracing::info!(master = %peer, slot_ms, "other masters report this master as down: pinging it once more");
            primary.vitals.handle_doubt(Duration::from_millis(slot_ms), now);
        }
    }

    /// The standby session's master is ready to be the primary one, and better.
    fn handle_wish_of_standby(&mut self, wish: Wish, now: Duration) {
        let Standby::Open { connection, purpose: Purpose::Standby { preferred }, accepted, .. } =
            &self.standby
        else {
            return;
        };

        let own = connection.certificate.master;
        let welcome = *preferred || wish.reason != MoveReason::Failback;
        if *accepted && welcome && wish.to.is_none_or(|to| to == own) {
            self.begin_takeover(wish.reason, wish.by, now);
        }
    }

    /// Makes the session that waits the one that is about to take over.
    fn begin_takeover(&mut self, reason: MoveReason, by: Duration, now: Duration) {
        let patience = self.core.patience();
        let Standby::Open { connection, purpose, .. } = &mut self.standby else { return };
        *purpose = Purpose::Takeover { reason, by };
        connection.vitals.handle_promoted(patience, now);
        connection.send(ToMaster::Role(SessionRole::Primary { moved: Some(reason) }));
    }

    /// The primary session's master wants this minion to work through another one.
    pub(super) fn handle_wish(&mut self, wish: Wish, now: Duration) {
        let Phase::Attached(primary) = &self.phase else { return };
        let primary = primary.certificate.master;
        if wish.to == Some(primary) {
            return;
        }

        if let Standby::Open { connection, purpose, accepted: true, .. } = &self.standby
            && wish.to.is_none_or(|to| to == connection.certificate.master)
        {
            if matches!(purpose, Purpose::Standby { .. }) {
                self.begin_takeover(wish.reason, wish.by, now);
            }
            return;
        }

        if let Standby::Expected { wanted, reason, by, .. } = &mut self.standby
            && wish.to.is_none_or(|to| to == wanted.master)
        {
            // Already moving there: dialling before the slot would lose the place in the queue.
            (*reason, *by) = (wish.reason, wish.by);
            return;
        }

        let candidates = &self.core.candidates;
        let wanted = match wish.to {
            Some(master) => candidates.require(master),
            None => {
                candidates.standby(primary, false, now).or_else(|| candidates.elsewhere(primary))
            }
        };

        match wanted {
            Some(wanted) => {
                self.dial_standby(wanted, Purpose::Takeover { reason: wish.reason, by: wish.by })
            }
            None => {
                tracing::warn!(to = ?wish.to, "asked to move, and no other master is known that takes sessions")
            }
        }
    }

    /// The second session is the primary one from now on; the one before is left in order.
    fn take_over(&mut self, reason: MoveReason, now: Duration) {
        let Standby::Open { connection, .. } =
            std::mem::replace(&mut self.standby, Standby::none())
        else {
            return;
        };

        tracing::info!(master = %connection.certificate.master, reason = reason.name(), "moved");

        // Sent by a person, it stays where it was sent until it has to leave.
        self.stay = reason == MoveReason::Asked;
        self.subscribed = true;
        self.replace_primary(connection);
        if let Some(bytes) = self.credit_standby.take() {
            self.core.handle_credit(bytes);
        }

        self.standby = Standby::Waiting { at: Some(now + self.core.standby_delay()) };
    }

    /// The primary session is lost: the one that waits takes its place at once. Whether there was
    /// one.
    pub(super) fn promote(&mut self, reason: MoveReason, now: Duration) -> bool {
        if self.standby.ready().is_none() || !self.core.holds_newest(now) {
            return false;
        }

        let patience = self.core.patience();
        let Standby::Open { mut connection, purpose, .. } =
            std::mem::replace(&mut self.standby, Standby::none())
        else {
            return false;
        };

        // One that is taking over has heard it, and is on its way to its fan-out.
        if matches!(purpose, Purpose::Standby { .. }) {
            connection.vitals.handle_promoted(patience, now);
            if !connection.send(ToMaster::Role(SessionRole::Primary { moved: Some(reason) })) {
                return false;
            }
        }

        tracing::info!(master = %connection.certificate.master, reason = reason.name(), "works through its second session");
        self.subscribed = false;
        self.stay = false;
        if let Some(bytes) = self.credit_standby.take() {
            self.core.handle_credit(bytes);
        }

        self.phase = Phase::Attached(connection);
        true
    }

    /// The primary session is lost while the second one is being dialled: that one becomes the
    /// primary one.
    pub(super) fn adopt_dialling(&mut self) {
        if let Standby::Dialling { wanted, attempt, .. } =
            std::mem::replace(&mut self.standby, Standby::none())
        {
            self.attempts += 1;
            self.phase = Phase::Dialling { address: wanted.address, attempt };
        }
    }
}

impl Core {
    /// How long to wait before opening a standby session. The first half of the range is left to
    /// minions that need a primary session: a minion that has just attached, or lost its standby,
    /// is seldom the only one.
    fn standby_delay(&self) -> Duration {
        let half = self.config.standby_delay_max / 2;
        half + jittered(half, self.random())
    }

    /// A random number.
    pub(super) fn random(&self) -> u64 {
        u64::from_be_bytes(draw(self.io.entropy.as_ref()))
    }
}

fn role_of(primary: MasterId, preferred: bool) -> ToMaster {
    ToMaster::Role(SessionRole::Standby { primary, preferred })
}

/// The next event of the second session; never, if there is none.
pub(super) async fn next_standby(standby: &mut Standby) -> StandbyEvent {
    match standby {
        Standby::Waiting { .. } | Standby::Expected { .. } => std::future::pending().await,
        Standby::Dialling { attempt, .. } => StandbyEvent::Dialled(Box::new(attempt.await)),
        Standby::Open { connection, .. } => StandbyEvent::Connection(connection.next().await),
    }
}

/// What happens with the second session.
pub(super) enum StandbyEvent {
    /// Its dialling came to an end.
    Dialled(Box<Result<Session, Missed>>),
    /// Something on it.
    Connection(Event),
}
