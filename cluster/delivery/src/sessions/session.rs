//! One session: a reader that decides, and a writer that drains a bounded queue. Both in one task,
//! both ended together.
//!
//! ```text
//!   look ─▶ unknown ─▶ submit the key ─▶ look
//!        ─▶ pending ─▶ (only pings) … recheck ─▶ look
//!        ─▶ accepted ─▶ settle the incarnation ─▶ seat ─▶ look again ─▶ grant ─▶ open jobs
//!        ─▶ rejected, denied, deleted ─▶ last words
//! ```
//!
//! **Invariants.** Only the reader decides the key status, from the truth, whenever it is told to
//! check again. It checks a second time between seating and the grant: a revocation in between is
//! either seen by that check or finds the session in the roster. A minion that is not accepted gets
//! answers to pings and nothing else.

use crate::inbox::{late, settle, unreadable};
use crate::sessions::calls::{
    Caller, carry_out, cost_of, cost_of_strays, cost_of_target, report_facts, take_cost_of_steps,
};
use crate::sessions::enrolment::redeem;
use crate::sessions::files::READ_AHEAD_PARTS;
use crate::sessions::flow_control::ReturnWindow;
use crate::sessions::key_status::farewell;
use crate::sessions::limits::{PROOF_COST, Share, full, network_of, source_of};
use crate::sessions::roster::{Seat, SendQueue, Session, SessionId};
use crate::sessions::standby::{Standby, silence_max};
use crate::sessions::writer::write;
use crate::sessions::{RETRY_AFTER_MS, Shared, clones};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use saltern_consensus::admission::rejections::Reason;
use saltern_consensus::handle::{PROPOSE_TIMEOUT, ProposeRequest};
use saltern_pubsub::channel::Received;
use saltern_pubsub::serve::{ServedReceiver, ServedSession};
use saltern_store::command::{Command, KeyCommand};
use saltern_wire::agent::AgentReport;
use saltern_wire::crypto::PublicKey;
use saltern_wire::fetch::FileCall;
use saltern_wire::freshness::Nonce;
use saltern_wire::session::{
    Answer, Attach, Call, CallError, Grant, KeyStatus, MoveReason, SessionRole, ToMaster, ToMinion,
};
use saltern_wire::{LogIndex, LogicalTime, MasterId, MinionId, Ordinal};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Calls of one session under way at one time; a minion that drains its outbox needs a few.
const CALLS_IN_FLIGHT_MAX: usize = 64;

/// Longest time that a call may take, whatever the minion says it waits.
const CALL_DEADLINE_MS_MAX: u64 = 60_000;

/// How long a session that was replaced by one of the same key stays away: two processes under one
/// identity would otherwise evict each other without end.
const REPLACED_RETRY_AFTER_MS: u64 = 30_000;

/// How long a stranger stays away while no more keys may be pending.
const FULL_RETRY_AFTER_MS: u64 = 60_000;

/// Longest time for which nothing is read from a session: less than its minion waits for a pong.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Pause before what a missing quorum prevented is tried again.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The least time between two notices that a long message is still arriving. A minion waits 4 s for
/// a sign of life.
const RECEIVING_NOTICE_INTERVAL: Duration = Duration::from_millis(500);

/// How a session begins.
pub(crate) struct Opening {
    /// What the minion said first.
    pub(crate) attach: Attach,
    /// The session's name.
    pub(crate) id: SessionId,
    /// Where the link comes from.
    pub(crate) peer: String,
}

/// Serves one minion until it leaves or `ended` is cancelled.
pub(crate) async fn run(
    shared: Arc<Shared>,
    served: ServedSession,
    opening: Opening,
    ended: CancellationToken,
) {
    let ServedSession { minion, public_key, sender, receiver, worked: _, waited: _ } = served;
    let Opening { mut attach, id, peer } = opening;
    let agent = std::mem::take(&mut attach.agent).bounded();
    let (send_queue, drain) = SendQueue::new(ended);
    let session = Session {
        id,
        minion: minion.clone(),
        public_key,
        version: attach.version.clone(),
        agent: agent.clone(),
        standby: Standby::of(attach.role, &send_queue, shared.io.clock.monotonic()),
        since: shared.replica.now(),
        seat: None,
        shown: false,
        send_queue: send_queue.clone(),
    };

    let replaced = shared
        .roster
        .insert(session, REPLACED_RETRY_AFTER_MS)
        .inspect(|replaced| shared.release(replaced));
    let replaced = replaced.map(|replaced| replaced.agent);
    let role = attach.role;
    tracing::debug!(%minion, ?role, "a minion attached");

    let own_entries = Semaphore::new(1);
    let who = Who {
        minion,
        public_key,
        id,
        peer,
        attach,
        send_queue,
        shown: AtomicBool::new(false),
        own_entries,
        unpaid_steps: Arc::default(),
    };

    let who = Arc::new(who);
    let reader = Reader {
        shared: &shared,
        who: &who,
        told: None,
        agent,
        replaced,
        reporting_clone: false,
        moved: match role {
            SessionRole::Primary { moved } => {
                moved.map(|reason| (reason, shared.io.clock.monotonic()))
            }
            SessionRole::Standby { .. } => None,
        },
        role,
        left: None,
        seating: false,
        proving: false,
        enrolled: false,
        caught_up: false,
        work: FuturesUnordered::new(),
        share: Share::new(shared.io.clock.monotonic()),
        window: ReturnWindow::new(shared.credit.clone(), id),
        read_ahead: Arc::new(Semaphore::new(READ_AHEAD_PARTS)),
        notice_due: None,
    };

    tokio::join!(write(&shared, sender, drain, &who.send_queue), reader.run(receiver));
    if who.send_queue.is_unread() {
        shared.rejections.refuse_of(Reason::SessionUnread, who.minion.as_str());
    }

    match shared.roster.remove(&who.public_key, id) {
        Some(session) => shared.release(&session),
        // Evicted or replaced in the middle of being seated: presence may have learned of it after
        // it was taken out.
        None if who.shown.load(Ordering::Relaxed)
            && shared.roster.get(&who.public_key).is_none_or(|newer| !newer.shown) =>
        {
            shared.presence.detach(&who.minion, shared.replica.now());
        }
        None => {}
    }

    tracing::debug!(minion = %who.minion, "a minion left");
}

/// Who is at the other end.
struct Who {
    minion: MinionId,
    public_key: PublicKey,
    id: SessionId,
    /// Where it comes from.
    peer: String,
    attach: Attach,
    send_queue: SendQueue,
    /// Allows one unbatched write (grains, mine values) at a time, so a minion with many of them
    /// cannot take the few permits that all minions share.
    own_entries: Semaphore,
    /// Steps that its targets took and that its share has not been charged for yet.
    unpaid_steps: Arc<AtomicU64>,
    /// Whether presence was told of this session.
    shown: AtomicBool,
}

/// What a piece of work under way came to.
enum Done {
    /// A call was answered, or its deadline passed.
    Called,
    /// The minion knows which master list is the newest.
    Proved,
    /// The truth was told of a clone, or could not be.
    ReportedClone,
    /// The key was submitted, or could not be.
    Submitted(Result<(), CallError>),
    /// The minion has its seat and its offers, or has to wait.
    Seated(Result<(), CallError>),
}

/// The deciding half.
struct Reader<'a> {
    shared: &'a Arc<Shared>,
    who: &'a Arc<Who>,
    /// The standing that the minion was last told.
    told: Option<KeyStatus>,
    /// What its agent says of itself.
    agent: AgentReport,
    /// What the agent said whose session this one replaced.
    replaced: Option<AgentReport>,
    /// Whether the truth is being told that two agents work under this key.
    reporting_clone: bool,
    /// What the session is to its minion.
    role: SessionRole,
    /// Why it came from another master, and when it said so, until it has its seat.
    moved: Option<(MoveReason, Duration)>,
    /// The master that the minion worked through before this one, if it waited here meanwhile.
    left: Option<MasterId>,
    /// Whether a seat is being prepared, or was given.
    seating: bool,
    /// Whether a majority is being asked which master list is the newest.
    proving: bool,
    /// Whether the minion has had its one attempt to enrol.
    enrolled: bool,
    /// Whether the minion was offered its open jobs again because it cannot reach the fan-out.
    caught_up: bool,
    work: FuturesUnordered<BoxFuture<'static, Done>>,
    /// Its requests, counted against its limit.
    share: Share,
    /// Its returns under way.
    window: ReturnWindow,
    /// One permit for each part of a file that is being read or waits in the send queue.
    read_ahead: Arc<Semaphore>,
    /// While a long message arrives: when the minion is next told so.
    notice_due: Option<Duration>,
}

impl Reader<'_> {
    async fn run(mut self, mut receiver: ServedReceiver) {
        let mut silence = pin!(tokio::time::sleep(silence_max(self.role)));

        // Over: messages are read. What a minion sends meanwhile waits in its own socket.
        let mut pause = pin!(tokio::time::sleep(Duration::ZERO));
        let mut gives_way = false;
        self.note_role();
        self.look();

        loop {
            tokio::select! {
                biased;
                () = self.who.send_queue.ended() => return,
                () = self.who.send_queue.recheck().notified() => self.look(),
                Some(done) = self.work.next() => self.handle_done(done),
                received = receiver.recv_or_progress(), if pause.is_elapsed() && !gives_way => match received {
                    Ok(Received::Progress) => {
                        silence.set(tokio::time::sleep(silence_max(self.role)));
                        self.handle_progress();
                    }
                    Ok(Received::Message(message)) => {
                        self.notice_due = None;
                        let (cost, patient) = (self.cost(&message), is_patient(&message));
                        self.handle_message(message);
                        silence.set(tokio::time::sleep(silence_max(self.role)));
                        let now = self.shared.io.clock.monotonic();
                        gives_way = patient && self.shared.failover_priority.is_on(now);
                        let cost = cost.saturating_add(take_cost_of_steps(&self.who.unpaid_steps));
                        let wait = self.share.spend(cost, &self.who.minion, &self.shared.rejections, now);
                        if !wait.is_zero() {
                            pause.set(tokio::time::sleep(wait.min(PAUSE_MAX)));
                        }
                    }
                    Err(error) => {
                        tracing::debug!(minion = %self.who.minion, %error, "a session is over");
                        return self.who.send_queue.end(Vec::new());
                    }
                },
                () = &mut pause, if !pause.is_elapsed() => {}
                () = self.shared.failover_priority.over(), if gives_way => gives_way = false,
                () = &mut silence => {
                    self.shared.rejections.refuse_of(Reason::SessionSilent, self.who.minion.as_str());
                    return self.end("silent for too long", 0);
                }
            }
        }
    }

    /// Tells the minion that its long message is advancing, if that message is slow to arrive.
    fn handle_progress(&mut self) {
        let now = self.shared.io.clock.monotonic();
        let due = self.notice_due.get_or_insert(now + RECEIVING_NOTICE_INTERVAL);
        if now >= *due {
            *due = now + RECEIVING_NOTICE_INTERVAL;
            self.who.send_queue.push(Arc::new(ToMinion::Receiving));
        }
    }

    /// What this message costs the session, in units of its share.
    fn cost(&self, message: &ToMaster) -> u32 {
        match message {
            ToMaster::Ping { .. }
            | ToMaster::Attach(_)
            | ToMaster::Want { .. }
            | ToMaster::Role(_) => 1,
            ToMaster::AskNewest { .. } | ToMaster::Report(_) | ToMaster::Enrol(_) => PROOF_COST,
            ToMaster::Call { call: call @ Call::MineGet { .. }, .. } => {
                cost_of(call).saturating_add(cost_of_target(self.shared))
            }
            ToMaster::Call { call: call @ Call::Return(parts), .. } => {
                cost_of(call).saturating_add(cost_of_strays(self.shared, parts))
            }
            ToMaster::Call { call, .. } => cost_of(call),
        }
    }

    fn end(&self, reason: &str, retry_after_ms: u64) {
        self.who.send_queue.end(vec![ToMinion::Bye { reason: reason.into(), retry_after_ms }]);
    }

    /// Decides the standing anew, tells it if it changed, and starts what follows from it.
    fn look(&mut self) {
        let key_status = match self.shared.key_status(&self.who.minion, &self.who.public_key) {
            Ok(key_status) => key_status,
            Err(error) => {
                tracing::error!(minion = %self.who.minion, %error, "a key cannot be read");
                return self.end("this master cannot read its tables", RETRY_AFTER_MS);
            }
        };

        let Some(key_status) = key_status else {
            return if self.told.is_some() || self.role.is_standby() {
                self.dismiss(KeyStatus::Deleted)
            } else {
                self.submit()
            };
        };

        if farewell(key_status).is_some() {
            return self.dismiss(key_status);
        }
        if self.told != Some(key_status) {
            self.told = Some(key_status);
            self.who.send_queue.push(Arc::new(ToMinion::KeyStatus(key_status)));
        }

        if let KeyStatus::Accepted { ordinal } = key_status
            && !self.seating
            && !self.role.is_standby()
        {
            self.seating = true;
            let shared = Arc::clone(self.shared);
            let who = Arc::clone(self.who);
            let left = self.left;
            self.work.push(
                async move { Done::Seated(seat(&shared, &who, ordinal, left).await) }.boxed(),
            );
        }
    }

    fn dismiss(&self, key_status: KeyStatus) {
        tracing::info!(minion = %self.who.minion, peer = self.who.peer, ?key_status, "a session ends with its key");
        leave(self.shared, self.who, key_status);
    }

    /// Shows the truth a key that it does not hold.
    fn submit(&mut self) {
        let now = self.shared.io.clock.monotonic();
        let source = source_of(&self.who.peer);
        let network = network_of(&self.who.peer);
        if let Some(reason) = full(self.shared.replica.as_ref(), &self.who.minion, network.as_ref())
        {
            self.shared.rejections.refuse_of(Reason::PendingKeys, source);
            return self.end(&reason, FULL_RETRY_AFTER_MS);
        }
        if !self.shared.limits().submit(network.as_deref().unwrap_or(source), now) {
            self.shared.rejections.refuse_of(Reason::StrangerRate, source);
            return self.end("too many new keys at once", RETRY_AFTER_MS);
        }

        let shared = Arc::clone(self.shared);
        let who = Arc::clone(self.who);
        let submit = async move {
            let minion = who.minion.clone();
            let public_key = who.public_key;
            let key = KeyCommand::Submit { minion, public_key, source: network };
            settle(shared.replica.propose(ProposeRequest::control(Command::Key(key))).await)
                .map(|_| ())
        };

        self.work.push(submit.map(Done::Submitted).boxed());
    }

    fn handle_done(&mut self, done: Done) {
        match done {
            Done::Called => {}
            Done::Proved => self.proving = false,
            Done::ReportedClone => self.reporting_clone = false,
            Done::Submitted(Ok(())) => {
                // Only now is it held that the truth knows the key: not finding it from here on
                // means that it was deleted.
                self.told = self.told.or(Some(KeyStatus::Deleted));
                self.look();
            }
            Done::Submitted(Err(refusal)) => {
                self.end(&format!("the key cannot be submitted: {refusal}"), RETRY_AFTER_MS)
            }
            Done::Seated(Ok(())) => {
                self.compare_agents();
                if self.left.is_some() {
                    self.shared.failover_priority.handle_seated();
                }
                if let Some((reason, said)) = self.moved.take() {
                    let took = self.shared.io.clock.monotonic().saturating_sub(said);
                    tracing::debug!(minion = %self.who.minion, reason = reason.name(), ?took, "a minion came here");
                    self.shared.moves.count(reason, took);
                }
            }
            Done::Seated(Err(refusal)) => {
                tracing::debug!(minion = %self.who.minion, %refusal, "an accepted minion waits for its seat");
                self.seating = false;
                let send_queue = self.who.send_queue.clone();
                let again = async move {
                    tokio::time::sleep(AGAIN_AFTER).await;
                    send_queue.recheck().notify_one();
                    Done::Called
                };
                self.work.push(again.boxed());
            }
        }
    }

    fn handle_message(&mut self, message: ToMaster) {
        match message {
            ToMaster::Ping { sequence, round_trip_us } => {
                if let Some(round_trip_us) = round_trip_us
                    && !self.role.is_standby()
                {
                    self.shared.presence.note_round_trip(&self.who.minion, round_trip_us);
                }

                let quorum = self.shared.replica.quorum().fresh;
                self.who.send_queue.push(Arc::new(ToMinion::Pong { sequence, quorum }));
                self.compare_agents();
            }
            ToMaster::Report(agent) => {
                self.agent = agent.bounded();
                self.shared.roster.set_agent(&self.who.public_key, self.who.id, self.agent.clone());
                self.catch_up();
                self.compare_agents();
            }
            ToMaster::Call { sequence, deadline_ms, call } => {
                self.handle_call(sequence, deadline_ms, call)
            }
            ToMaster::Want { bytes } => self.window.want(bytes, &self.who.send_queue),
            ToMaster::Role(role) => self.handle_role(role),
            ToMaster::AskNewest { nonce } => self.prove(nonce),
            ToMaster::Enrol(_) if self.enrolled || self.told != Some(KeyStatus::Pending) => {}
            ToMaster::Enrol(proofs) => {
                self.enrolled = true;
                let shared = Arc::clone(self.shared);
                let who = Arc::clone(self.who);
                let work = async move {
                    redeem(&shared, &who.minion, &who.public_key, &proofs, &who.send_queue).await
                };
                self.work.push(work.map(|()| Done::Called).boxed());
            }
            ToMaster::Attach(_) => self.end("a session attaches once", RETRY_AFTER_MS),
        }
    }

    /// Has publishing offer the open jobs again to a minion that reports that it cannot reach the
    /// fan-out, where it may have missed some. This happens once in a session, so that a minion
    /// cannot make publishing repeat the work at will.
    fn catch_up(&mut self) {
        if let Some(KeyStatus::Accepted { ordinal }) = self.told
            && self.agent.fanout_error.is_some()
            && !self.role.is_standby()
            && !self.caught_up
        {
            self.caught_up = true;
            // If the channel is full, the sweep and the next keepalive do the same a little later.
            let _ = self.shared.seated.try_send(ordinal);
        }
    }

    /// Shows this agent to the other masters, and compares it with those that they and this one
    /// have seen under its key.
    fn compare_agents(&mut self) {
        let Who { minion, public_key, send_queue, shown, .. } = self.who.as_ref();
        if !matches!(self.told, Some(KeyStatus::Accepted { .. }))
            || send_queue.is_ended()
            || self.reporting_clone
        {
            return;
        }

        if shown.load(Ordering::Relaxed) {
            self.shared.presence.note_agent(minion, &self.agent);
        }

        let others = self.shared.presence.agents_elsewhere(minion);
        if clones::compare(&self.agent, others.iter().chain(&self.replaced), send_queue) {
            self.reporting_clone = true;
            let report =
                clones::report(Arc::clone(&self.shared.replica), minion.clone(), *public_key);
            self.work.push(report.map(|()| Done::ReportedClone).boxed());
        }
    }

    /// Has a majority of the masters say which master list is the newest, and passes it on with
    /// that master list.
    fn prove(&mut self, nonce: Nonce) {
        if std::mem::replace(&mut self.proving, true) {
            return;
        }

        let shared = Arc::clone(self.shared);
        let who = Arc::clone(self.who);
        let prove = async move {
            if let Some(proof) = shared.prover.prove(nonce).await {
                tell_master_list(&shared, &who);
                who.send_queue.push(Arc::new(ToMinion::Newest(proof)));
            }
            Done::Proved
        };
        self.work.push(prove.boxed());
    }

    /// The minion says what this session is to it from now on.
    fn handle_role(&mut self, role: SessionRole) {
        match (self.role, role) {
            (SessionRole::Primary { .. }, SessionRole::Primary { .. }) => {}
            (SessionRole::Primary { .. }, SessionRole::Standby { .. }) => {
                self.end(
                    "a session that a minion works through does not go back to waiting",
                    RETRY_AFTER_MS,
                );
            }
            (SessionRole::Standby { .. }, SessionRole::Standby { .. }) => {
                self.role = role;
                self.note_role();
            }
            (SessionRole::Standby { primary, .. }, SessionRole::Primary { moved }) => {
                self.role = role;
                self.left = Some(primary);
                self.moved = moved.map(|reason| (reason, self.shared.io.clock.monotonic()));
                self.note_role();
                self.look();
            }
        }
    }

    /// Lets the others know whether this session waits.
    fn note_role(&self) {
        let standby =
            Standby::of(self.role, &self.who.send_queue, self.shared.io.clock.monotonic());
        self.shared.roster.set_standby(&self.who.public_key, self.who.id, standby);
    }

    fn handle_call(&mut self, sequence: u64, deadline_ms: u64, call: Call) {
        let revision = self.shared.replica.revision();
        let refuse = |refusal| {
            self.who.send_queue.push(Arc::new(ToMinion::Reply {
                sequence,
                revision,
                result: Err(refusal),
            }));
        };

        let works = self.told.filter(|_| !self.role.is_standby());
        let Some(KeyStatus::Accepted { ordinal }) = works else {
            self.shared.rejections.refuse(Reason::NotAccepted);
            return refuse(CallError::NotAccepted);
        };
        if self.work.len() >= CALLS_IN_FLIGHT_MAX {
            self.shared.rejections.refuse(Reason::SessionCalls);
            return refuse(CallError::Busy { retry_after_ms: RETRY_AFTER_MS });
        }

        let now = self.shared.io.clock.monotonic();
        if let Err(refusal) =
            self.share.admit(&call, &self.who.minion, &self.shared.rejections, now)
        {
            return refuse(refusal);
        }

        let charge =
            if let Call::Return(parts) = &call { Some(self.window.charge(parts)) } else { None };
        let shared = Arc::clone(self.shared);

        let who = Arc::clone(self.who);
        let timeout = Duration::from_millis(deadline_ms.min(CALL_DEADLINE_MS_MAX));
        let read_ahead =
            matches!(call, Call::Files(FileCall::Read(_))).then(|| Arc::clone(&self.read_ahead));
        let answer = async move {
            // A read waits until earlier parts have left. That time is the link's, and does not
            // count against the deadline.
            let (permit, started) = match read_ahead {
                Some(read_ahead) => {
                    (read_ahead.acquire_owned().await.ok(), shared.io.clock.monotonic())
                }
                None => (None, now),
            };

            let deadline = started + timeout;
            let (result, revision) = match answer(&shared, &who, ordinal, deadline, call).await {
                Ok((answer, revision)) => (Ok(answer), revision),
                Err(refusal) => (Err(refusal), shared.replica.revision()),
            };
            who.send_queue
                .push_holding(Arc::new(ToMinion::Reply { sequence, revision, result }), permit);
            drop(charge);
            Done::Called
        };

        self.work.push(answer.boxed());
    }
}

/// Whether a minion that has sent this loses nothing if what it sends next is read later.
fn is_patient(message: &ToMaster) -> bool {
    matches!(
        message,
        ToMaster::Call { call: Call::Accept(_) | Call::ClaimSlot(_) | Call::Return(_), .. }
    )
}

/// Carries out a call before its deadline; unbatched writes of a session go one at a time. A call
/// that times out is refused if it was still queued, and unknown otherwise.
async fn answer(
    shared: &Shared,
    who: &Who,
    ordinal: Ordinal,
    deadline: Duration,
    call: Call,
) -> Result<(Answer, LogIndex), CallError> {
    let left = || deadline.saturating_sub(shared.io.clock.monotonic());
    let _memory = shared.value_memory.reserve(ordinal, &call).inspect_err(|_| {
        shared.rejections.refuse_of(Reason::SessionCalls, who.minion.as_str());
    })?;

    let _turn = match &call {
        Call::Plan(_) | Call::Startup(..) => None,
        // A pillar waits for the grains that were sent before it.
        Call::Pillar(_) | Call::Facts(_) | Call::MineReport(_) => {
            match tokio::time::timeout(left(), who.own_entries.acquire()).await {
                Ok(turn) => Some(turn.map_err(|_| CallError::Unknown)?),
                Err(_) => return Err(late(&shared.rejections)),
            }
        }
        Call::Accept(_)
        | Call::ClaimSlot(_)
        | Call::Return(_)
        | Call::Files(_)
        | Call::MineGet { .. } => None,
    };

    if left().is_zero() {
        return Err(late(&shared.rejections));
    }

    let incarnation = who.attach.incarnation;
    let caller = Caller {
        minion: &who.minion,
        ordinal,
        incarnation,
        version: &who.attach.version,
        deadline,
        unpaid_steps: &who.unpaid_steps,
    };

    carry_out(shared, &caller, call).await
}

/// Ends the session for its key's sake, and takes its seat at once.
fn leave(shared: &Shared, who: &Who, key_status: KeyStatus) {
    who.send_queue.end(last_words(key_status));
    if let Some(session) = shared.roster.remove(&who.public_key, who.id) {
        shared.release(&session);
    }
}

/// What a session with this standing hears last.
pub(crate) fn last_words(key_status: KeyStatus) -> Vec<ToMinion> {
    let reason = farewell(key_status).unwrap_or("the session is over").to_owned();
    vec![ToMinion::KeyStatus(key_status), ToMinion::Bye { reason, retry_after_ms: RETRY_AFTER_MS }]
}

/// Gives an accepted minion everything that it works with. One that waited here while it worked
/// through the master `left` begins anew: what was decided about its key meanwhile counts.
async fn seat(
    shared: &Shared,
    who: &Who,
    ordinal: Ordinal,
    left: Option<MasterId>,
) -> Result<(), CallError> {
    if left.is_some() {
        shared.confirm().await;
        if let Some(reason) = shared.closed() {
            who.send_queue.end(vec![ToMinion::Bye { reason, retry_after_ms: RETRY_AFTER_MS }]);
            return Ok(());
        }
    }

    shared.make_room(left);
    let enrolled = settle_incarnation(shared, who, ordinal).await?;
    let capability = shared.publisher.lock().admit();
    let given = shared.io.clock.monotonic();
    let seat = Seat { ordinal, capability, given, enrolled };
    if !shared.roster.accept(&who.public_key, who.id, seat) {
        // Replaced or ended meanwhile: the capability will not be used.
        shared.publisher.lock().revoke(capability);
        return Ok(());
    }

    let key_status =
        shared.key_status(&who.minion, &who.public_key).map_err(|error| unreadable(&error))?;
    if key_status != Some(KeyStatus::Accepted { ordinal }) {
        leave(shared, who, key_status.unwrap_or(KeyStatus::Deleted));
        return Ok(());
    }

    who.shown.store(true, Ordering::Relaxed);
    shared.presence.attach(saltern_consensus::mesh::presence::Seat {
        minion: who.minion.clone(),
        ordinal,
        since: shared.replica.now(),
        version: who.attach.version.clone(),
        round_trip_us: None,
        agent: AgentReport::default(),
    });

    tell_master_list(shared, who);
    let address = shared.fanout_address();
    let key = shared.publisher.lock().key();
    if who.attach.credit {
        shared.credit.open(&who.send_queue);
    }

    who.send_queue.push(Arc::new(ToMinion::Grant(Grant { address, capability, key })));

    // Publishing knows the open jobs. If too many are being seated at once, its sweep finds this
    // one a moment later.
    let _ = shared.seated.try_send(ordinal);
    Ok(())
}

/// Makes sure that the truth knows this incarnation of the minion. A new one is offered only jobs
/// opened after that.
async fn settle_incarnation(
    shared: &Shared,
    who: &Who,
    ordinal: Ordinal,
) -> Result<LogicalTime, CallError> {
    let held = || shared.replica.tables().facts(&who.minion).map_err(|error| unreadable(&error));
    let before = held()?;
    if let Some(facts) = before.as_ref().filter(|facts| facts.incarnation == who.attach.incarnation)
    {
        return Ok(facts.enrolled);
    }

    let incarnation = who.attach.incarnation;
    let deadline = shared.io.clock.monotonic() + PROPOSE_TIMEOUT;
    let caller = Caller {
        minion: &who.minion,
        ordinal,
        incarnation,
        version: &who.attach.version,
        deadline,
        unpaid_steps: &who.unpaid_steps,
    };

    // Its grains follow in a call of its own; until then the old ones are the best there is.
    report_facts(shared, &caller, before.map(|facts| facts.facts).unwrap_or_default()).await?;
    held()?.map(|facts| facts.enrolled).ok_or(CallError::Unknown)
}

/// Sends the master list if the minion's is older.
fn tell_master_list(shared: &Shared, who: &Who) {
    let Some(held) = shared.replica.tables().master_list() else { return };
    let Ok(master_list) = held.peek() else { return };
    if who
        .attach
        .master_list
        .is_none_or(|minions| minions < (master_list.generation, master_list.version))
    {
        who.send_queue.push(Arc::new(ToMinion::MasterList(held)));
    }
}
