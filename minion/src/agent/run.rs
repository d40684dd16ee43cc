//! The agent's event loop.
//!
//! The loop chooses a master, attaches to it, and waits for events from all sources at once. When
//! the master is lost, it switches to the standby session ([`super::standby`]) or dials the next
//! master.

use super::connection::{Connection, ConnectionEvent};
use super::core::{AgentCore, LoopReceivers};
use super::dial_warnings::DialWarnings;
use super::incoming::ConnectionAction;
use super::loop_handle::LoopRequest;
use super::standby::{Standby, StandbyEvent, next_standby};
use super::{Attached, Status};
use crate::attach::{LivenessAction, Vitals, jittered};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use saltern_pubsub::call::{MinionCredentials, Session};
use saltern_pubsub::channel::SessionError;
use saltern_wire::fanout::Broadcast;
use saltern_wire::handshake::slot::Slot;
use saltern_wire::io::{Address, draw};
use saltern_wire::session::{KeyStatus, MoveReason, SessionRole, ToMaster, ToMinion};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The longest time for which the agent's loop sleeps, even if nothing is due.
const TICK_MAX: Duration = Duration::from_secs(30);

/// The pause before a minion dials any master again after its key was refused.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);

/// The longest period over which minions spread their reconnects after their master has gone
/// silent. Each has waited for seconds already, and may be the only one whose link has failed.
const SILENT_WINDOW_MAX: Duration = Duration::from_millis(500);

/// The time for which a minion stays with a master that serves none of its calls, if that master
/// says that it is overloaded.
const OVERLOAD_PATIENCE: Duration = Duration::from_secs(120);

/// The status of the minion's primary session with a master.
pub(super) enum PrimarySession {
    /// There is no session. The minion tries to dial a master at the time `at`.
    Disconnected { at: Duration },
    /// The minion is dialling the master at `address`.
    Dialling { address: Address, attempt: BoxFuture<'static, Result<Session, DialError>> },
    /// The minion has an open session with a master.
    Attached(Box<Connection>),
}

/// The event that woke the agent's loop.
enum Wake {
    /// The agent was told to stop.
    Stop,
    /// A timer has expired.
    Clock,
    /// An attempt to open the primary session has finished.
    Dialled(Box<Result<Session, DialError>>),
    Connection(ConnectionEvent),
    Standby(StandbyEvent),
    /// The executor has reported the end of a job.
    Ended(saltern_wire::JobId),
    /// A running function has sent a request.
    Request(LoopRequest),
    /// A future inside the agent has finished.
    Done(super::core::FinishedWork),
}

/// The reason why dialling a master did not produce a session.
pub(super) enum DialError {
    /// The master is busy, and has given the minion a time slot in which to dial again.
    Slot(Slot),
    /// The connection or the handshake failed, with this message.
    Failed(String),
}

impl DialError {
    fn failed(error: impl std::fmt::Display) -> Self {
        Self::Failed(error.to_string())
    }
}

/// The agent's event loop: the agent's state, and its primary and standby sessions.
pub(super) struct AgentLoop {
    pub(super) core: AgentCore,
    pub(super) primary: PrimarySession,
    pub(super) standby: Standby,
    /// Whether the minion receives the broadcasts of its primary master.
    pub(super) subscribed: bool,
    /// Whether an operator has moved the minion to its current master, in which case the minion
    /// does not look for a better one.
    pub(super) is_pinned: bool,
    pub(super) tasks: TaskTracker,
    /// The earliest time at which the minion may dial again, after a refused key or a lost master.
    pause_until: Duration,
    /// The reason for leaving the previous master, to be reported to the next one.
    move_reason: Option<MoveReason>,
    /// The number of bytes of job returns that the standby master has allowed, while its session
    /// was becoming the primary one.
    pub(super) standby_credit: Option<u64>,
    /// The number of times that the minion has dialled a master for its primary session.
    pub(super) attempts: u64,
    dial_warnings: DialWarnings,
}

/// Runs the agent's event loop until `token` is cancelled, and publishes each change of its status
/// to `status`.
///
/// The agent works through a primary session with one master. It keeps a standby session with
/// another master for fast failover.
pub(super) async fn run(
    core: AgentCore,
    mut receivers: LoopReceivers,
    status: watch::Sender<Status>,
    token: CancellationToken,
    tasks: TaskTracker,
) {
    let primary = PrimarySession::Disconnected { at: core.io.clock.monotonic() };
    let mut agent = AgentLoop {
        core,
        primary,
        standby: Standby::none(),
        subscribed: false,
        is_pinned: false,
        tasks,
        pause_until: Duration::ZERO,
        move_reason: None,
        standby_credit: None,
        attempts: 0,
        dial_warnings: DialWarnings::default(),
    };

    if agent.core.is_masterless() {
        agent.core.start_without_masters();
    }

    let mut now = agent.core.io.clock.monotonic();
    loop {
        // Do the work that is due.
        now = agent.read_clock(now);
        agent.poll(now);
        agent.publish_status(&status);

        // Sleep until the next event or deadline.
        let wait = agent.deadline(now).saturating_sub(now).min(TICK_MAX);
        let wake = agent.next_event(&mut receivers, &token, wait).await;
        now = agent.read_clock(now + wait);

        match wake {
            Wake::Stop => break,
            Wake::Clock => {}
            Wake::Dialled(result) => agent.handle_dialled(*result),
            Wake::Connection(event) => agent.handle_event(event),
            Wake::Standby(StandbyEvent::Dialled(result)) => agent.handle_standby_dialled(*result),
            Wake::Standby(StandbyEvent::Connection(event)) => agent.handle_standby_event(event),
            // A job's process has ended.
            Wake::Ended(jid) => agent.core.check_job(jid),
            // A running function needs something from the agent.
            Wake::Request(request) => agent.core.handle_loop_request(request),
            // Background work of the agent has finished.
            Wake::Done(done) => agent.core.handle_done(done),
        }
    }

    if let Some(sampling) = &mut agent.core.sampling {
        sampling.handle_stop();
    }

    // Compact the journal before exiting.
    if let Err(error) = agent.core.journal.rewrite(agent.core.rules.ledger()) {
        tracing::warn!(%error, "cannot compact the job journal (the record of which jobs have \
                                run) before exiting; no record is lost, but check that the data \
                                directory is writable and has free space");
    }

    tracing::info!(
        running = agent.core.running.len(),
        "minion stopped; jobs that were running continue in their own processes"
    );
}

impl AgentLoop {
    /// Returns the current time. If that is much later than `due`, the latest time expected,
    /// records and logs that the process was stalled.
    fn read_clock(&mut self, due: Duration) -> Duration {
        let now = self.core.io.clock.monotonic();
        if let Some(lasted) = self.core.stall.handle_awake(due, now) {
            tracing::warn!(
                lasted_ms = lasted.as_millis(),
                "minion process was stalled and may have missed jobs; check whether the host was \
                 suspended, swapping or overloaded"
            );
        }
        now
    }

    /// Waits for the next event from any source, for at most `wait`.
    async fn next_event(
        &mut self,
        receivers: &mut LoopReceivers,
        token: &CancellationToken,
        wait: Duration,
    ) -> Wake {
        let primary = &mut self.primary;
        let master_event = async {
            match primary {
                PrimarySession::Disconnected { .. } => std::future::pending().await,
                PrimarySession::Dialling { attempt, .. } => Wake::Dialled(Box::new(attempt.await)),
                PrimarySession::Attached(connection) => Wake::Connection(connection.next().await),
            }
        };

        let work = &mut self.core.futures;
        let standby = &mut self.standby;
        tokio::select! {
            biased;
            () = token.cancelled() => Wake::Stop,
            Some(jid) = receivers.ended.recv() => Wake::Ended(jid),
            Some(request) = receivers.requests.recv() => Wake::Request(request),
            Some(done) = work.next() => Wake::Done(done),
            wake = master_event => wake,
            event = next_standby(standby) => Wake::Standby(event),
            () = tokio::time::sleep(wait) => Wake::Clock,
        }
    }

    /// Does all work that is due at `now`: runs timers, dials a master if necessary, checks the
    /// health of the primary session and of the standby session (the spare one for failover), and
    /// sends pending calls.
    fn poll(&mut self, now: Duration) {
        // A long broadcast that is still arriving shows that the master is alive on a slow link.
        if let PrimarySession::Attached(connection) = &mut self.primary
            && connection.poll_fanout_progress()
        {
            connection.vitals.handle_fanout_activity(now);
            self.handle_congestion(now);
        }

        self.core.poll(now);
        self.core.poll_calls(now);
        if let PrimarySession::Disconnected { at } = self.primary
            && now >= at
            && !self.core.is_masterless()
        {
            self.dial(now);
        }

        if let PrimarySession::Attached(connection) = &mut self.primary {
            let mut leave_reason = None;
            let mut unusable_reason = None;
            let mut move_reason = MoveReason::Lost;

            // Forget the master's earlier failures once the session has lasted long enough.
            if connection.vitals.poll_stable(now) {
                self.core.candidates.handle_stable(&connection.address);
            }

            // The master must be in a master list that is, and stays, proven to be the newest.
            // `admit_by` is the deadline for the first proof, and is `None` once the master is
            // trusted.
            if connection.admit_by.is_some_and(|deadline| now >= deadline) {
                leave_reason = Some(self.core.not_admitted_reason(connection));
            }
            let is_new_session = false;
            if let Some(request) = self.core.freshness_request(is_new_session, now) {
                connection.send(request);
            }

            if connection.admit_by.is_none() && !self.core.has_newest_master_list(now) {
                leave_reason = Some(
                    "a majority of masters has not confirmed the master list within \
                     auth_max_stale_seconds"
                        .to_owned(),
                );
            }

            // Check the master's signs of life, and ping it if necessary.
            match connection.vitals.poll(now) {
                LivenessAction::Fine => {}
                LivenessAction::Ping(sequence) => {
                    if connection.vitals.is_silent(now)
                        && let Standby::Open { connection: standby, .. } = &mut self.standby
                    {
                        standby.vitals.ping_now(now);
                    }

                    let round_trip = self.core.candidates.round_trip(connection.certificate.master);
                    let round_trip_us =
                        round_trip.and_then(|shortest| u64::try_from(shortest.as_micros()).ok());
                    if !connection.send(ToMaster::Ping { sequence, round_trip_us }) {
                        leave_reason = Some(
                            "the master is not reading this minion's messages fast enough"
                                .to_owned(),
                        );
                    }
                }
                LivenessAction::Gone(reason) => leave_reason = leave_reason.or(Some(reason)),
                LivenessAction::NoQuorum(since) => {
                    unusable_reason = Some(format!(
                        "no quorum on this master for {} s; trying another master",
                        since.as_secs()
                    ));
                }
            }

            // Minions that leave an overloaded master would only overload the next one.
            if let Some(since) = self.core.poll_refused(now)
                && (!connection.vitals.is_overloaded() || since >= OVERLOAD_PATIENCE)
            {
                unusable_reason = Some(format!(
                    "the master has refused all requests for {} s; trying another master",
                    since.as_secs()
                ));
            }

            // Leave a master that is alive but unusable only if there is an alternative.
            if let Some(reason) = unusable_reason {
                // A standby master that reports a quorum always counts as an alternative.
                let standby_has_quorum =
                    self.standby.ready().is_some_and(|standby| standby.vitals.has_quorum());
                if self.core.candidates.handle_unusable(&connection.address, now)
                    || standby_has_quorum
                {
                    move_reason = MoveReason::Useless;
                    leave_reason = Some(reason);
                }
            }

            // Send the status report and pending calls, if the master is trusted.
            if leave_reason.is_none() && connection.admit_by.is_none() {
                connection.report(&self.core.report);
                let calls = if connection.is_key_accepted {
                    self.core.next_calls(self.subscribed, now)
                } else {
                    Vec::new()
                };
                for message in calls {
                    if !connection.send(message) {
                        leave_reason = Some(
                            "the master is not reading this minion's messages fast enough"
                                .to_owned(),
                        );
                    }
                }
            }

            if let Some(reason) = leave_reason {
                self.leave(&reason, None, move_reason, now);
            }
        }

        self.poll_standby(now);
    }

    /// Returns the next time at which [`Self::poll`] has work to do.
    fn deadline(&self, now: Duration) -> Duration {
        let primary_deadline = match &self.primary {
            PrimarySession::Disconnected { at } => (!self.core.is_masterless()).then_some(*at),
            PrimarySession::Dialling { .. } => None,
            PrimarySession::Attached(connection) => {
                Some(connection.admit_by.map_or(connection.vitals.deadline(), |by| {
                    by.min(connection.vitals.deadline())
                }))
            }
        };

        let deadlines = [
            primary_deadline,
            self.standby_deadline(),
            self.core.deadline(),
            self.core.calls.deadline(now),
        ];
        deadlines.into_iter().flatten().min().unwrap_or(now + TICK_MAX)
    }

    /// Starts dialling the best master. If no master may be dialled yet, schedules the next attempt
    /// instead.
    fn dial(&mut self, now: Duration) {
        let Some(choice) = self.core.candidates.choose(now) else {
            self.primary = PrimarySession::Disconnected { at: now + TICK_MAX };
            return;
        };
        if choice.at.max(self.pause_until) > now {
            self.primary = PrimarySession::Disconnected { at: choice.at.max(self.pause_until) };
            return;
        }

        self.attempts += 1;
        let attempt = dial_master(&mut self.core, &choice.address);
        self.primary = PrimarySession::Dialling { address: choice.address, attempt };
    }

    /// Handles the result of dialling a master for the primary session. Attaches on success, and
    /// otherwise records when that master may be dialled again.
    fn handle_dialled(&mut self, result: Result<Session, DialError>) {
        let now = self.core.io.clock.monotonic();
        let PrimarySession::Dialling { address, .. } =
            std::mem::replace(&mut self.primary, PrimarySession::Disconnected { at: now })
        else {
            return;
        };

        match result {
            // The master is busy, and has told the minion when to dial again.
            Err(DialError::Slot(slot)) => {
                tracing::info!(master = %address, wait_ms = slot.wait_ms, "master is busy with \
                                 other new connections; retrying after the \
                                 delay that it requested");
                let random = self.core.random();
                self.core.candidates.handle_slot(&address, slot, now, random);
            }
            Err(DialError::Failed(error)) => {
                let warning = self.dial_warnings.count(address.to_string(), error.to_string(), now);
                if let Some(attempts) = warning {
                    tracing::warn!(
                        master = %address,
                        attempts,
                        %error,
                        "cannot connect to master; retrying (if this persists, check the network \
                         and that the master is running)"
                    );
                }
                let session_age = Duration::ZERO;
                self.record_failure(&address, session_age, now);
            }
            Ok(session) => {
                self.dial_warnings = DialWarnings::default();
                self.core.report.congestion_refusal = self.core.io.transport.congestion_refusal();
                let vitals = Vitals::new(self.core.liveness_timeouts(), now);
                let mut connection = Connection::new(session, address, vitals, &self.tasks);
                self.core.handle_new_session(&mut connection, now);
                self.core.connected_at = now;

                // Introduce the minion, and request proof of the newest master list if that is due.
                let attach = self
                    .core
                    .attach_message(SessionRole::Primary { moved: self.move_reason.take() });
                connection.send(attach);
                let is_new_session = true;
                if let Some(request) = self.core.freshness_request(is_new_session, now) {
                    connection.send(request);
                }

                let master = connection.certificate.master;
                let name = &connection.certificate.name;
                tracing::info!(%master, name, address = %connection.address, "connected to master");
                self.primary = PrimarySession::Attached(Box::new(connection));
            }
        }
    }

    /// Handles one event on the primary session, and leaves the master or starts a move if the
    /// event requires it.
    fn handle_event(&mut self, event: ConnectionEvent) {
        let now = self.core.io.clock.monotonic();
        let PrimarySession::Attached(connection) = &mut self.primary else { return };
        let mut is_master_list = false;
        let mut is_congested = false;

        // Pass the event to its handler. Broadcasts are ignored until the master is trusted, which
        // clears `admit_by`. `Receiving` and `Progress` both mean that a long message is still in
        // transit.
        let action = match event {
            ConnectionEvent::Session(message) => {
                is_master_list = matches!(*message, ToMinion::MasterList(_));
                is_congested = matches!(*message, ToMinion::Receiving);
                self.core.handle_message(connection, *message, now)
            }
            ConnectionEvent::Progress => {
                is_congested = connection.vitals.handle_chunk(now);
                ConnectionAction::Stay
            }
            ConnectionEvent::Broadcast(broadcast) if connection.admit_by.is_none() => {
                if let Broadcast::Keepalive(keepalive) = &*broadcast
                    && let Standby::Open { connection: standby, .. } = &mut self.standby
                {
                    standby.vitals.align_ping(Duration::from_millis(keepalive.next_ms), now);
                }
                self.core.handle_broadcast(connection, *broadcast, now)
            }
            ConnectionEvent::Broadcast(_) => ConnectionAction::Stay,
            ConnectionEvent::Subscribed => {
                self.subscribed = true;
                connection.vitals.handle_subscribed(now);
                ConnectionAction::Stay
            }
            ConnectionEvent::Lost(cause) => ConnectionAction::Leave(cause),
        };

        // Apply the event's side effects on counters, timeouts and the standby session.
        if let PrimarySession::Attached(connection) = &self.primary {
            self.core.frames_refused.set_current(connection.frames_refused());
        }
        if is_congested {
            self.handle_congestion(now);
        }
        if is_master_list {
            self.review_standby(now);
        }

        match action {
            ConnectionAction::Stay => {}
            ConnectionAction::Leave(reason) => self.leave(&reason, None, MoveReason::Lost, now),
            ConnectionAction::Bye(reason, retry_after) => {
                self.leave(&reason, Some(retry_after), MoveReason::Drain, now)
            }
            ConnectionAction::Move(request) => self.handle_move_request(request, now),
        }
    }

    /// Extends the timeouts of both sessions and of all calls, because they share the link with a
    /// long message that is making slow progress.
    fn handle_congestion(&mut self, now: Duration) {
        if let PrimarySession::Attached(connection) = &mut self.primary {
            connection.vitals.handle_congestion(now);
        }
        if let Standby::Open { connection, .. } = &mut self.standby {
            connection.vitals.handle_congestion(now);
        }
        self.core.calls.handle_congestion(now);
    }

    /// Closes the primary session, and queues its calls in flight again. Switches to the standby
    /// session if one is ready, and otherwise prepares to dial another master.
    ///
    /// `reason` is for the log, and `move_reason` is reported to the next master. `retry_after` is
    /// set if the master itself asked the minion to stay away for that long.
    pub(super) fn leave(
        &mut self,
        reason: &str,
        retry_after: Option<Duration>,
        move_reason: MoveReason,
        now: Duration,
    ) {
        let PrimarySession::Attached(connection) =
            std::mem::replace(&mut self.primary, PrimarySession::Disconnected { at: now })
        else {
            return;
        };

        self.subscribed = false;
        let session_age = now.saturating_sub(connection.vitals.attached_at());
        let master = connection.certificate.master;
        let address = connection.address.clone();
        tracing::warn!(
            %master,
            %address,
            reason,
            lived_ms = session_age.as_millis(),
            "disconnected from master; reconnecting (no action is needed unless this happens \
             often)"
        );
        self.core.frames_refused.set_current(connection.frames_refused());
        self.core.frames_refused.handle_ended();
        let reconnect_window = connection.vitals.reconnect_window();
        let was_silent = connection.vitals.is_silent(now);
        let is_standby_alive = connection.vitals.is_outlived_by_standby();
        drop(connection);
        self.core.handle_session_over();

        // Only a minion with an accepted key keeps its standby session.
        match self.core.key_status {
            // The cluster has refused the key, so dialling the other masters right away is
            // pointless.
            Some(KeyStatus::Rejected | KeyStatus::Denied | KeyStatus::Cloned) => {
                self.pause_until = now + REFUSED_PAUSE;
                self.standby = Standby::none();
            }
            Some(KeyStatus::Pending | KeyStatus::Deleted) | None => self.standby = Standby::none(),
            Some(KeyStatus::Accepted { .. }) => {}
        }

        // Record when this master may be dialled again.
        match retry_after {
            None => self.record_failure(&address, session_age, now),
            Some(retry_after) => {
                let random = u64::from_be_bytes(draw(self.core.io.entropy.as_ref()));
                self.core.candidates.handle_bye(&address, retry_after, session_age, now, random);
            }
        }

        // Switch to the standby session. If none is ready, continue any dial that was meant for it.
        self.is_pinned = false;
        if !self.promote(move_reason, reconnect_window, is_standby_alive, now) {
            self.move_reason = Some(move_reason);
            self.adopt_dialling();
            // Thousands of minions may have lost this master at the same moment. Spread their
            // reconnects over the window that the master announced.
            let window_max = if was_silent { SILENT_WINDOW_MAX } else { Duration::MAX };
            let pause = jittered(reconnect_window.min(window_max), self.core.random());
            self.pause_until = self.pause_until.max(now + pause);
        }
    }

    /// Makes `connection` the primary session. Closes the previous primary session, and queues its
    /// calls in flight again.
    pub(super) fn replace_primary(&mut self, connection: Box<Connection>) {
        if let PrimarySession::Attached(old) =
            std::mem::replace(&mut self.primary, PrimarySession::Attached(connection))
        {
            self.core.frames_refused.set_current(old.frames_refused());
            self.core.frames_refused.handle_ended();
        }
        self.core.handle_session_over();
    }

    /// Records that the master at `address` has failed, after a session that lasted `session_age`
    /// (zero if none was opened).
    fn record_failure(&mut self, address: &Address, session_age: Duration, now: Duration) {
        let random = u64::from_be_bytes(draw(self.core.io.entropy.as_ref()));
        self.core.candidates.handle_failure(address, session_age, now, random);
    }

    /// Publishes the agent's current status. Watchers are notified only if it has changed.
    fn publish_status(&self, status: &watch::Sender<Status>) {
        let attached = match &self.primary {
            PrimarySession::Attached(connection) if connection.admit_by.is_none() => {
                Some(describe_master(connection))
            }
            PrimarySession::Attached(_)
            | PrimarySession::Disconnected { .. }
            | PrimarySession::Dialling { .. } => None,
        };

        let current = Status {
            fingerprint: status.borrow().fingerprint,
            attached,
            key_status: self.core.key_status,
            subscribed: self.subscribed,
            standby: self.standby.ready().map(describe_master),
            attempts: self.attempts,
            running: self.core.running.len(),
            waiting: self.core.delivery.len(),
        };

        status.send_if_modified(|published| {
            let changed = *published != current;
            *published = current;
            changed
        });
    }
}

fn describe_master(connection: &Connection) -> Attached {
    Attached {
        master: connection.certificate.master,
        name: connection.certificate.name.clone(),
        address: connection.address.clone(),
    }
}

/// Returns a future that opens a session with the master at `address`. A host name is resolved
/// again on every attempt.
pub(super) fn dial_master(
    core: &mut AgentCore,
    address: &Address,
) -> BoxFuture<'static, Result<Session, DialError>> {
    let credentials = MinionCredentials {
        identity: core.identity.clone(),
        minion: core.config.id.clone(),
        expectation: core.rules.trust.expectation(),
    };

    // A busy master may have issued a ticket that reserves a time for this handshake.
    let ticket = core.candidates.take_ticket(address);

    let io = core.io.clone();
    let timeout = core.config.dial_timeout;
    let address = address.clone();
    let attempt = async move {
        let link = match tokio::time::timeout(timeout, io.transport.dial(&address)).await {
            Ok(link) => link.map_err(DialError::failed)?,
            Err(_) => {
                return Err(DialError::Failed(format!(
                    "connecting to {address} timed out after {} ms",
                    timeout.as_millis()
                )));
            }
        };

        // Allow twice the time for the handshake. The master is reachable and may be busy with a
        // whole fleet, so starting over would cost both sides more than waiting.
        let session =
            Session::open_at_slot(link, &credentials, ticket, io.entropy.as_ref(), timeout * 2)
                .await;
        match session {
            Ok(session) => Ok(session),
            Err(SessionError::Slot { slot, .. }) => Err(DialError::Slot(slot)),
            Err(error) => Err(DialError::failed(error)),
        }
    };

    attempt.boxed()
}
