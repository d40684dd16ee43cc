//! The loop: chooses a master, attaches, listens to everything at once, and moves on when the
//! master is gone: to the standby session ([`super::standby`]), or to the next master.

use super::connection::{Connection, Event};
use super::core::{Core, Inlets};
use super::hear::Fate;
use super::loop_handle::Ask;
use super::standby::{Standby, StandbyEvent, next_standby};
use super::{Attached, Status};
use crate::attach::{Pulse, jittered};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use saltern_pubsub::call::{MinionCredentials, Session};
use saltern_pubsub::channel::SessionError;
use saltern_wire::handshake::slot::Slot;
use saltern_wire::io::{Address, draw};
use saltern_wire::session::{KeyStatus, MoveReason, SessionRole, ToMaster, ToMinion};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Longest time between two looks at the clock, whatever is due.
const TICK_MAX: Duration = Duration::from_secs(30);

/// How long a minion whose key was refused keeps away before it asks again.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);

/// Where the loop stands with masters.
pub(super) enum Phase {
    /// Waits until `at`, or for ever if there is no master at all.
    Away { at: Duration },
    /// Dials one.
    Dialling { address: Address, attempt: BoxFuture<'static, Result<Session, Missed>> },
    /// Attached to one.
    Attached(Box<Connection>),
}

/// What woke the loop.
enum Wake {
    Stop,
    Clock,
    Dialled(Box<Result<Session, Missed>>),
    Connection(Event),
    Standby(StandbyEvent),
    Ended(saltern_wire::JobId),
    Asked(Ask),
    Done(super::core::Done),
}

/// Why a call brought no session.
pub(super) enum Missed {
    /// The master has a queue.
    Slot(Slot),
    /// It failed.
    Failed(String),
}

impl Missed {
    fn failed(error: impl std::fmt::Display) -> Self {
        Self::Failed(error.to_string())
    }
}

pub(super) struct Loop {
    pub(super) core: Core,
    pub(super) phase: Phase,
    pub(super) standby: Standby,
    pub(super) subscribed: bool,
    /// An operator sent this minion to the master that it works through: it looks for no better
    /// one.
    pub(super) stay: bool,
    pub(super) tasks: TaskTracker,
    /// After a refused key: not before this time.
    pause_until: Duration,
    /// Why the next master is attached to in the place of one before.
    moved: Option<MoveReason>,
    /// What the session that takes over has been given for returns.
    pub(super) credit_standby: Option<u64>,
    /// How often a master was dialled to work through.
    pub(super) attempts: u64,
}

/// Runs until `token` is cancelled.
pub(super) async fn run(
    core: Core,
    mut inlets: Inlets,
    status: watch::Sender<Status>,
    token: CancellationToken,
    tasks: TaskTracker,
) {
    let phase = Phase::Away { at: core.io.clock.monotonic() };
    let mut this = Loop {
        core,
        phase,
        standby: Standby::none(),
        subscribed: false,
        stay: false,
        tasks,
        pause_until: Duration::ZERO,
        moved: None,
        credit_standby: None,
        attempts: 0,
    };

    let mut now = this.core.io.clock.monotonic();
    loop {
        now = this.note_time(now);
        this.poll(now);
        this.publish(&status);
        let wait = this.deadline(now).saturating_sub(now).min(TICK_MAX);
        let wake = this.wake(&mut inlets, &token, wait).await;
        now = this.note_time(now + wait);

        match wake {
            Wake::Stop => break,
            Wake::Clock => {}
            Wake::Dialled(result) => this.handle_dialled(*result),
            Wake::Connection(event) => this.handle_event(event),
            Wake::Standby(StandbyEvent::Dialled(result)) => this.handle_dialled_standby(*result),
            Wake::Standby(StandbyEvent::Connection(event)) => this.handle_event_standby(event),
            Wake::Ended(jid) => this.core.look_after(jid),
            Wake::Asked(ask) => this.core.handle_ask(ask),
            Wake::Done(done) => this.core.handle_done(done),
        }
    }

    if let Err(error) = this.core.journal.rewrite(this.core.rules.ledger()) {
        tracing::warn!(%error, "the journal could not be compacted");
    }

    tracing::info!(running = this.core.running.len(), "stopped; supervised jobs go on");
}

impl Loop {
    /// The time, which was to be `due` at the latest.
    fn note_time(&mut self, due: Duration) -> Duration {
        let now = self.core.io.clock.monotonic();
        if let Some(lasted) = self.core.standstill.handle_awake(due, now) {
            tracing::warn!(
                lasted_ms = lasted.as_millis(),
                "the process stood still: offers sent meanwhile may have expired"
            );
        }
        now
    }

    async fn wake(
        &mut self,
        inlets: &mut Inlets,
        token: &CancellationToken,
        wait: Duration,
    ) -> Wake {
        let phase = &mut self.phase;
        let master = async {
            match phase {
                Phase::Away { .. } => std::future::pending().await,
                Phase::Dialling { attempt, .. } => Wake::Dialled(Box::new(attempt.await)),
                Phase::Attached(connection) => Wake::Connection(connection.next().await),
            }
        };

        let work = &mut self.core.work;
        let standby = &mut self.standby;
        tokio::select! {
            biased;
            () = token.cancelled() => Wake::Stop,
            Some(jid) = inlets.ended.recv() => Wake::Ended(jid),
            Some(ask) = inlets.asks.recv() => Wake::Asked(ask),
            Some(done) = work.next() => Wake::Done(done),
            wake = master => wake,
            event = next_standby(standby) => Wake::Standby(event),
            () = tokio::time::sleep(wait) => Wake::Clock,
        }
    }

    /// Does what is due at `now`, and sends what may go.
    fn poll(&mut self, now: Duration) {
        if let Phase::Attached(connection) = &mut self.phase
            && connection.poll_fanout_progress()
        {
            connection.vitals.handle_fanout_heard(now);
            self.handle_congestion(now);
        }

        self.core.poll(now);
        self.core.poll_calls(now);
        if let Phase::Away { at } = self.phase
            && now >= at
        {
            self.dial(now);
        }

        if let Phase::Attached(connection) = &mut self.phase {
            let mut leave = None;
            let mut useless = None;
            let mut why = MoveReason::Lost;
            if connection.vitals.poll_stable(now) {
                self.core.candidates.handle_stable(&connection.address);
            }
            if connection.admit_by.is_some_and(|by| now >= by) {
                leave = Some(self.core.not_admitted(connection));
            }
            if let Some(question) = self.core.ask_newest(false, now) {
                connection.send(question);
            }

            if connection.admit_by.is_none() && !self.core.holds_newest(now) {
                leave = Some(
                    "no majority of the masters has confirmed the master list within \
                     auth_max_stale_seconds"
                        .to_owned(),
                );
            }

            match connection.vitals.poll(now) {
                Pulse::Fine => {}
                Pulse::Ping(sequence) => {
                    let round_trip = self.core.candidates.round_trip(connection.certificate.master);
                    let round_trip_us =
                        round_trip.and_then(|shortest| u64::try_from(shortest.as_micros()).ok());
                    if !connection.send(ToMaster::Ping { sequence, round_trip_us }) {
                        leave = Some("it does not drain its queue".to_owned());
                    }
                }
                Pulse::Gone(reason) => leave = Some(reason),
                Pulse::NoQuorum(since) => {
                    useless =
                        Some(format!("no quorum for {} s, another may have one", since.as_secs()));
                }
            }

            if let Some(since) = self.core.poll_refused(now) {
                useless =
                    Some(format!("it has taken no call for {} s, another may", since.as_secs()));
            }

            if let Some(reason) = useless {
                // One that says that it has a quorum is better than one that is only not known to
                // have none.
                let waits = self.standby.ready().is_some_and(|standby| standby.vitals.has_quorum());
                if self.core.candidates.handle_useless(&connection.address, now) || waits {
                    (why, leave) = (MoveReason::Useless, Some(reason));
                }
            }

            if leave.is_none() && connection.admit_by.is_none() {
                connection.report(&self.core.report);
                for message in self.core.next_calls(self.subscribed, now) {
                    if !connection.send(message) {
                        leave = Some("it does not drain its queue".to_owned());
                    }
                }
            }

            if let Some(reason) = leave {
                self.leave(&reason, None, why, now);
            }
        }

        self.poll_standby(now);
    }

    /// When [`Loop::poll`] has something to do again.
    fn deadline(&self, now: Duration) -> Duration {
        let master = match &self.phase {
            Phase::Away { at } => Some(*at),
            Phase::Dialling { .. } => None,
            Phase::Attached(connection) => {
                Some(connection.admit_by.map_or(connection.vitals.deadline(), |by| {
                    by.min(connection.vitals.deadline())
                }))
            }
        };

        let deadlines =
            [master, self.deadline_standby(), self.core.deadline(), self.core.calls.deadline(now)];
        deadlines.into_iter().flatten().min().unwrap_or(now + TICK_MAX)
    }

    /// Starts a session with the best master, or waits until there is one to try.
    fn dial(&mut self, now: Duration) {
        let Some(choice) = self.core.candidates.choose(now) else {
            self.phase = Phase::Away { at: now + TICK_MAX };
            return;
        };
        if choice.at.max(self.pause_until) > now {
            self.phase = Phase::Away { at: choice.at.max(self.pause_until) };
            return;
        }

        self.attempts += 1;
        let attempt = dialling(&mut self.core, &choice.address);
        self.phase = Phase::Dialling { address: choice.address, attempt };
    }

    fn handle_dialled(&mut self, result: Result<Session, Missed>) {
        let now = self.core.io.clock.monotonic();
        let Phase::Dialling { address, .. } =
            std::mem::replace(&mut self.phase, Phase::Away { at: now })
        else {
            return;
        };

        match result {
            Err(Missed::Slot(slot)) => {
                tracing::info!(master = %address, wait_ms = slot.wait_ms, "the master has a queue");
                let random = self.core.random();
                self.core.candidates.handle_slot(&address, slot, now, random);
            }
            Err(Missed::Failed(error)) => {
                tracing::warn!(master = %address, %error, "could not attach");
                self.fail(&address, Duration::ZERO, now);
            }
            Ok(session) => {
                self.core.report.congestion_refusal = self.core.io.transport.congestion_refusal();
                let patience = self.core.patience();
                let mut connection = Connection::new(session, address, patience, now, &self.tasks);
                self.core.handle_session(&mut connection, now);
                let attach = self.core.attach(SessionRole::Primary { moved: self.moved.take() });
                connection.send(attach);
                if let Some(question) = self.core.ask_newest(true, now) {
                    connection.send(question);
                }

                let master = connection.certificate.master;
                let name = &connection.certificate.name;
                tracing::info!(%master, name, address = %connection.address, "attached");
                self.phase = Phase::Attached(Box::new(connection));
            }
        }
    }

    fn handle_event(&mut self, event: Event) {
        let now = self.core.io.clock.monotonic();
        let Phase::Attached(connection) = &mut self.phase else { return };
        let mut is_master_list = false;
        let mut is_congested = false;
        let fate = match event {
            Event::Session(message) => {
                is_master_list = matches!(*message, ToMinion::MasterList(_));
                is_congested = matches!(*message, ToMinion::Receiving);
                self.core.handle_message(connection, *message, now)
            }
            Event::Progress => {
                is_congested = connection.vitals.handle_chunk(now);
                Fate::Stay
            }
            Event::Broadcast(broadcast) if connection.admit_by.is_none() => {
                self.core.handle_broadcast(connection, *broadcast, now)
            }
            Event::Broadcast(_) => Fate::Stay,
            Event::Subscribed => {
                self.subscribed = true;
                connection.vitals.handle_subscribed(now);
                Fate::Stay
            }
            Event::Lost(cause) => Fate::Leave(cause),
        };

        if let Phase::Attached(connection) = &self.phase {
            self.core.frames_refused.handle_current(connection.frames_refused());
        }
        if is_congested {
            self.handle_congestion(now);
        }
        if is_master_list {
            self.review_standby(now);
        }

        match fate {
            Fate::Stay => {}
            Fate::Leave(reason) => self.leave(&reason, None, MoveReason::Lost, now),
            Fate::Bye(reason, retry_after) => {
                self.leave(&reason, Some(retry_after), MoveReason::Drain, now)
            }
            Fate::Move(wish) => self.handle_wish(wish, now),
        }
    }

    /// Gives more time to everything that shares the link with a long message that is advancing
    /// slowly.
    fn handle_congestion(&mut self, now: Duration) {
        if let Phase::Attached(connection) = &mut self.phase {
            connection.vitals.handle_congestion(now);
        }
        if let Standby::Open { connection, .. } = &mut self.standby {
            connection.vitals.handle_congestion(now);
        }
        self.core.calls.handle_congestion(now);
    }

    /// Drops the connection; what was on its way waits again.
    pub(super) fn leave(
        &mut self,
        reason: &str,
        retry_after: Option<Duration>,
        why: MoveReason,
        now: Duration,
    ) {
        let Phase::Attached(connection) =
            std::mem::replace(&mut self.phase, Phase::Away { at: now })
        else {
            return;
        };

        self.subscribed = false;
        let lived = now.saturating_sub(connection.vitals.attached());
        let master = connection.certificate.master;
        let address = connection.address.clone();
        tracing::warn!(%master, %address, reason, lived_ms = lived.as_millis(), "left");
        self.core.frames_refused.handle_current(connection.frames_refused());
        self.core.frames_refused.handle_ended();
        let window = connection.vitals.window();
        drop(connection);
        self.core.handle_session_over();

        match self.core.standing {
            // The truth has spoken: asking every other master at once would change nothing.
            Some(KeyStatus::Rejected | KeyStatus::Denied | KeyStatus::Cloned) => {
                self.pause_until = now + REFUSED_PAUSE;
                self.standby = Standby::none();
            }
            Some(KeyStatus::Pending | KeyStatus::Deleted) | None => self.standby = Standby::none(),
            Some(KeyStatus::Accepted { .. }) => {}
        }

        match retry_after {
            None => self.fail(&address, lived, now),
            Some(retry_after) => {
                let random = u64::from_be_bytes(draw(self.core.io.entropy.as_ref()));
                self.core.candidates.handle_bye(&address, retry_after, lived, now, random);
            }
        }

        self.stay = false;
        if !self.promote(why, now) {
            self.moved = Some(why);
            self.adopt_dialling();
            // Thousands may have lost the same master in this moment: it said itself how they are
            // to spread.
            let random = self.core.random();
            self.pause_until = self.pause_until.max(now + jittered(window, random));
        }
    }

    /// Works through `connection` from now on; the one before is closed, and what was on its way
    /// waits again.
    pub(super) fn replace_primary(&mut self, connection: Box<Connection>) {
        if let Phase::Attached(old) =
            std::mem::replace(&mut self.phase, Phase::Attached(connection))
        {
            self.core.frames_refused.handle_current(old.frames_refused());
            self.core.frames_refused.handle_ended();
        }
        self.core.handle_session_over();
    }

    fn fail(&mut self, address: &Address, lived: Duration, now: Duration) {
        let random = u64::from_be_bytes(draw(self.core.io.entropy.as_ref()));
        self.core.candidates.handle_failure(address, lived, now, random);
    }

    fn publish(&self, status: &watch::Sender<Status>) {
        let attached = match &self.phase {
            Phase::Attached(connection) if connection.admit_by.is_none() => {
                Some(name_of(connection))
            }
            Phase::Attached(_) | Phase::Away { .. } | Phase::Dialling { .. } => None,
        };

        let now = Status {
            fingerprint: status.borrow().fingerprint,
            attached,
            standing: self.core.standing,
            subscribed: self.subscribed,
            standby: self.standby.ready().map(name_of),
            attempts: self.attempts,
            running: self.core.running.len(),
            waiting: self.core.delivery.len(),
        };

        status.send_if_modified(|before| {
            let changed = *before != now;
            *before = now;
            changed
        });
    }
}

fn name_of(connection: &Connection) -> Attached {
    Attached {
        master: connection.certificate.master,
        name: connection.certificate.name.clone(),
        address: connection.address.clone(),
    }
}

/// Opens a session with the master at `address`. A name is looked up anew each time.
pub(super) fn dialling(
    core: &mut Core,
    address: &Address,
) -> BoxFuture<'static, Result<Session, Missed>> {
    let credentials = MinionCredentials {
        identity: core.identity.clone(),
        minion: core.config.id.clone(),
        expectation: core.rules.trust.expectation(),
    };
    let ticket = core.candidates.take_ticket(address);

    let io = core.io.clone();
    let timeout = core.config.dial_timeout;
    let address = address.clone();
    let attempt = async move {
        let link = match tokio::time::timeout(timeout, io.transport.dial(&address)).await {
            Ok(link) => link.map_err(Missed::failed)?,
            Err(_) => {
                return Err(Missed::Failed(format!(
                    "{address}: no connection within {} ms",
                    timeout.as_millis()
                )));
            }
        };

        // The master has answered and may be busy with a whole fleet: starting over costs both
        // sides more than waiting.
        let session =
            Session::open_at_slot(link, &credentials, ticket, io.entropy.as_ref(), timeout * 2)
                .await;
        session.map_err(|error| match error {
            SessionError::Slot { slot, .. } => Missed::Slot(slot),
            error => Missed::failed(error),
        })
    };

    attempt.boxed()
}
