//! Sends jobs, key revocations, master lists and keepalives to the minions attached to this master.
//!
//! ```text
//!   applied entries ─▶ JobOpened  ─▶ one encrypted frame to all, or an offer to each target
//!                   ─▶ Key        ─▶ end the session, revoke its fan-out access and rekey,
//!                                    or have the session check its key again
//!                   ─▶ MasterList ─▶ every session
//!   new sessions    ─▶ the open jobs that their minions have not accepted
//!   timers          ─▶ keepalives, the sweep, the hourly fan-out key
//! ```
//!
//! Nothing is published before it is applied on this master, and an expired job is never published.
//! A revoked session is ended before the next fan-out key is generated, and only the remaining
//! sessions receive that key.
//!
//! The effects of applied entries only make publishing fast. If some are missed, the tables are
//! read again. A periodic *sweep* also offers each job again to the minions that have not accepted
//! it.
//!
//! This module does not track the outcome of an offer. Acceptances are in the replicated state.

pub mod ledger;
mod overdue;

use crate::sessions::session::closing_messages;
use crate::sessions::{Sessions, SharedPublisher};
use ledger::{DueOffer, Ledger, OfferRound, Route, route};
use overdue::OverdueMinions;
use roaring::RoaringBitmap;
use saltern_consensus::period;
use saltern_consensus::raft::subscribers::LAG_MAX;
use saltern_consensus::replica::Replica;
use saltern_model::key::{KeyRecord, KeyState};
use saltern_store::AppliedEntry;
use saltern_store::command::Effect;
use saltern_wire::cast;
use saltern_wire::crypto::Signed;
use saltern_wire::fanout::frame::SealError;
use saltern_wire::fanout::{Broadcast, Keepalive, Offer, Unrestricted};
use saltern_wire::io::{Clock, Entropy, Io, draw};
use saltern_wire::job::Job;
use saltern_wire::session::{KeyStatus, ToMinion};
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, LogicalTime, Ordinal, fault_point};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The interval between sweeps, which look for jobs that are due to be offered again. The setting
/// `offer_again_ms` determines when a job is due.
const SWEEP_EVERY: Duration = Duration::from_millis(500);

/// The maximum number of job offers in one periodic pass over the unaccepted jobs. Two thousand
/// minions that all missed a broadcast get the job within a second, while a busy master's sessions
/// still carry mostly replies.
const OFFERS_PER_ROUND_MAX: u64 = 1_000;

/// The maximum number of open jobs that one periodic pass examines for repeated offers, at about a
/// microsecond each. Even the maximum number of open jobs is covered within three seconds.
const JOBS_PER_ROUND_MAX: usize = 2_000;

/// The lower bound on the setting `offer_again_ms`, in milliseconds. A busy minion needs this long
/// for a round trip and an fsync to accept a job.
const OFFER_AGAIN_MS_MIN: u64 = 200;

/// The interval at which a master without a quorum checks whether the quorum is back. With a
/// quorum, it checks every [`period::IDLE`].
const QUORUM_EVERY: Duration = Duration::from_millis(100);

/// The lateness of a sweep that shows that the whole process was stalled. The other masters may
/// have reported this one as down meanwhile, and a keepalive holds back the minions that have not
/// left.
const STALL_MIN: Duration = Duration::from_millis(500);

/// The least time between the last keepalive and one that is sent early.
const KEEPALIVE_GAP_MIN: Duration = Duration::from_secs(1);

/// The maximum lifetime of the key that encrypts the broadcasts to minions.
const REKEY_EVERY: Duration = Duration::from_secs(3600);

/// The time that a newly admitted minion may need to subscribe to the fan-out. During this time,
/// jobs that are broadcast are also sent through its session.
const SUBSCRIBE_GRACE: Duration = Duration::from_secs(3);

/// Spawns the task that publishes jobs and keepalives to the minions in `sessions`. The task is
/// tracked by `tasks`, and runs until `cancel` is triggered. A second call only logs an error.
pub fn start(
    replica: Arc<dyn Replica>,
    io: Io,
    publisher: SharedPublisher,
    sessions: Sessions,
    tasks: &TaskTracker,
    cancel: CancellationToken,
) {
    let Some(admitted) = sessions.take_admitted() else {
        tracing::error!(
            "the job publisher was started twice, which is a bug; ignoring the second start, \
             which is harmless, but please report it"
        );
        return;
    };
    let publishing = PublishTask::new(replica, io, publisher, sessions);
    tasks.spawn(publishing.run(admitted, cancel));
}

/// The state of the task that publishes jobs, keepalives and key changes to attached minions.
struct PublishTask {
    replica: Arc<dyn Replica>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    publisher: SharedPublisher,
    sessions: Sessions,
    ledger: Ledger,
    /// The attached minions that were already queued to be offered all open jobs, by number.
    registered: RoaringBitmap,
    newest_job: Option<JobId>,
    /// The sequence number of the last keepalive that was broadcast.
    sequence: u64,
    /// The monotonic time of the last keepalive.
    keepalive_at: Duration,
    /// The monotonic time of the last periodic sweep.
    swept_at: Duration,
    /// The monotonic time until which a further stall causes no keepalive.
    stall_announced_until: Duration,
    overdue: OverdueMinions,
    /// The minions that the last keepalive named as not frozen in any way.
    announced: Unrestricted,
    /// Whether this master had a quorum at the last check.
    has_quorum: bool,
    /// Whether the key that encrypts broadcasts must be replaced once the pending log entries are
    /// handled.
    rekey_due: bool,
}

impl PublishTask {
    fn new(
        replica: Arc<dyn Replica>,
        io: Io,
        publisher: SharedPublisher,
        sessions: Sessions,
    ) -> Self {
        let quorum = replica.quorum().fresh;
        let now = io.clock.monotonic();
        Self {
            replica,
            clock: io.clock,
            entropy: io.entropy,
            publisher,
            sessions,
            ledger: Ledger::default(),
            registered: RoaringBitmap::new(),
            newest_job: None,
            sequence: 0,
            keepalive_at: Duration::ZERO,
            swept_at: now,
            stall_announced_until: Duration::ZERO,
            overdue: OverdueMinions::default(),
            announced: Unrestricted::default(),
            has_quorum: quorum,
            rekey_due: false,
        }
    }

    /// Runs the publishing loop until `cancel` is triggered or the replica shuts down. `admitted`
    /// yields the ordinals of accepted minions whose sessions have just started.
    async fn run(mut self, mut admitted: mpsc::Receiver<Ordinal>, cancel: CancellationToken) {
        // Subscribe before reading the tables, so that no change is missed in between.
        let mut effects = self.replica.subscribe_to(concerns_publisher, LAG_MAX);
        self.reload_from_tables();

        // Four timers drive the periodic work. `sweep` repeats overdue job offers, and
        // `quorum_check` notices a gained or lost quorum. `rekey` replaces the key of the
        // broadcasts, and `keepalive` tells the minions that this master is alive.
        let mut sweep = pin!(period::next(&*self.clock, SWEEP_EVERY));

        let mut quorum_check = pin!(period::next(&*self.clock, QUORUM_EVERY));
        let mut rekey = pin!(tokio::time::sleep(REKEY_EVERY));
        let mut keepalive = pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            tokio::select! {
                biased;
                () = cancel.cancelled() => return,
                entry = effects.recv() => {
                    if !self.handle_received(entry, &mut effects) {
                        return;
                    }

                    // Runs in progress rely on keepalives to learn of a freeze.
                    if self.unrestricted() != self.announced {
                        keepalive.set(tokio::time::sleep(self.keepalive()));
                    }
                }
                Some(ordinal) = admitted.recv() => self.handle_admitted(ordinal, &mut admitted),
                // `self.keepalive()` sends a keepalive and returns the delay until the next one.
                () = &mut keepalive => keepalive.set(tokio::time::sleep(self.keepalive())),
                () = &mut quorum_check => {
                    if self.poll_quorum_change() {
                        keepalive.set(tokio::time::sleep(self.keepalive()));
                    }

                    let interval = if self.has_quorum { period::IDLE } else { QUORUM_EVERY };
                    quorum_check.set(period::next(&*self.clock, interval));
                }
                () = &mut sweep => {
                    let has_stalled = self.poll_stall();
                    self.sweep();
                    self.sessions.recheck_duplicates();
                    if self.needs_early_keepalive(has_stalled) {
                        keepalive.set(tokio::time::sleep(self.keepalive()));
                    }
                    sweep.set(period::next(&*self.clock, SWEEP_EVERY));
                }
                () = &mut rekey => {
                    self.rekey();
                    rekey.set(tokio::time::sleep(REKEY_EVERY));
                }
            }
        }
    }

    /// Handles `received` and every applied entry that is queued behind it. Then replaces the
    /// fan-out key, at most once, if any of them requires that. Returns `false` if the channel has
    /// closed.
    fn handle_received(
        &mut self,
        mut received: Result<Arc<AppliedEntry>, RecvError>,
        effects: &mut broadcast::Receiver<Arc<AppliedEntry>>,
    ) -> bool {
        use broadcast::error::TryRecvError;

        loop {
            match received {
                Ok(entry) => self.handle_entry(&entry),
                Err(RecvError::Lagged(missed)) => {
                    tracing::warn!(
                        missed,
                        "the job publisher fell behind the Raft log; reloading the open jobs, no \
                         action is needed"
                    );
                    self.reload_from_tables();

                    // A missed entry may have revoked a minion's key.
                    self.rekey_due = true;
                }
                Err(RecvError::Closed) => return false,
            }

            received = match effects.try_recv() {
                Ok(entry) => Ok(entry),
                Err(TryRecvError::Lagged(missed)) => Err(RecvError::Lagged(missed)),
                Err(TryRecvError::Closed) => Err(RecvError::Closed),
                Err(TryRecvError::Empty) => break,
            };
        }

        if std::mem::take(&mut self.rekey_due) {
            self.rekey();
        }

        true
    }

    /// Acts on each change that an applied log entry made. It offers new jobs to minions, stops
    /// offering accepted ones, and passes changes of minion keys, labels and the master list on to
    /// the sessions.
    fn handle_entry(&mut self, entry: &AppliedEntry) {
        let now = self.clock.monotonic();
        for effect in &entry.effects {
            match effect {
                Effect::JobOpened { job, jid } => self.handle_opened(*jid, job, entry.time),
                // The ledger tracks which minions still need an offer. `settle` removes a minion
                // from it.
                Effect::JobAccepted { accepted } => {
                    for (jid, ordinal) in accepted {
                        self.ledger.settle(*jid, *ordinal, now);
                    }
                }
                Effect::Returned { jid, ordinal, .. } => self.ledger.settle(*jid, *ordinal, now),
                Effect::Settled { jid, ordinal, .. } => self.ledger.settle(*jid, *ordinal, now),
                Effect::JobDone { jid } => self.ledger.close(*jid),
                Effect::Key { record, deleted } => self.handle_key(record, *deleted),
                Effect::MasterList { master_list } => {
                    let message = Arc::new(ToMinion::MasterList(master_list.clone()));
                    // Include standby sessions, because the minion's primary master may be the one
                    // that was removed.
                    for send_queue in self.sessions.roster().all_send_queues() {
                        send_queue.push(Arc::clone(&message));
                    }
                }
                Effect::SnapshotInstalled => {
                    tracing::info!(
                        "a Raft snapshot replaced the cluster state; reloading the open jobs, no \
                         action is needed"
                    );
                    self.reload_from_tables();

                    // The snapshot may include the revocation of a minion's key.
                    self.rekey_due = true;
                }
                Effect::ClockChanged => self.reload_from_tables(),
                Effect::Files { .. }
                | Effect::Event(_)
                | Effect::Freeze { .. }
                | Effect::Automation { .. } => {}

                // These minions of a batch or a deployment may now run the job.
                Effect::Released { jid, ordinals } => self.handle_released(*jid, ordinals),
                // A minion's grains or labels have changed.
                Effect::Facts { minion } => {
                    if let Some(ordinal) = self.replica.tables().ordinal_of(minion) {
                        self.send_labels(ordinal);
                    }
                }
                Effect::Mine { .. } | Effect::Settings { .. } | Effect::JobStatusChanged { .. } => {
                }
            }
        }
    }

    /// Handles a change of a minion's key. Ends the key's session if the key is no longer allowed,
    /// and otherwise makes the session check its key again.
    fn handle_key(&mut self, record: &KeyRecord, deleted: bool) {
        // The host may just have switched away from the minion whose key is parked.
        if let Some(parked) = &record.parked {
            self.sessions.evict(&parked.public_key, closing_messages(KeyStatus::Pending));
            self.rekey_due |= parked.stock.is_none();
        }

        let status = match record.state {
            _ if deleted => KeyStatus::Deleted,
            // The first `Rejected` arm is a deliberate bug that tests can switch on.
            KeyState::Rejected if planted::is(Planted::RejectedKeyServed) => return,
            KeyState::Rejected => KeyStatus::Rejected,
            KeyState::Denied => KeyStatus::Denied,
            KeyState::Accepted if record.cloned.is_some() => KeyStatus::Cloned,
            KeyState::Accepted | KeyState::Pending => {
                self.sessions.recheck(&record.public_key);
                return;
            }
        };

        if self.sessions.evict(&record.public_key, closing_messages(status)) {
            tracing::info!(
                minion = %record.minion,
                standing = ?status,
                "disconnecting a minion because its key is no longer accepted"
            );
        }

        // A minion that was accepted may hold the fan-out key, even if it is not attached right
        // now.
        self.rekey_due |= record.ordinal.is_some();
    }

    /// Offers a newly opened job to its targets that are attached to this master, by broadcast or
    /// through their sessions. Also schedules the job to be offered again to minions that do not
    /// accept it.
    fn handle_opened(&mut self, jid: JobId, signed: &Signed<Job>, opened: LogicalTime) {
        // Read the waiting minions from the tables, which may be ahead of this effect. That skips
        // minions that have already accepted through another master. The fallback applies only if a
        // test has planted the bug of publishing a job before it is committed.
        let uncommitted_job =
            || signed.decode_unverified().ok().filter(|_| planted::is(Planted::FanOutBeforeCommit));
        let waiting = self
            .replica
            .tables()
            .waiting_for(&jid)
            .or_else(|| uncommitted_job().map(|job| job.targets.clone()));
        let Some(waiting) = waiting else { return };

        let job = match signed.decode_unverified() {
            Ok(job) => job,
            Err(error) => {
                tracing::error!(%jid, %error, "cannot decode a job in the Raft log, so it is not \
                                               sent to minions; this is a bug or corrupt data, \
                                               please report it and submit the job again");
                return;
            }
        };
        self.newest_job = self.newest_job.max(Some(jid));

        if self.replica.tables().batch_of(&jid).is_some()
            || job.function == saltern_wire::plan::DEPLOY
        {
            // The minions of a batch or a deployment are offered the job later, as they are
            // released.
            return;
        }

        let now = self.clock.monotonic();
        self.ledger.open(jid, waiting.clone(), opened, job.expires(), now + self.reoffer_delay());
        let Some(offer) = self.offer_of(signed, self.time_to_live(opened, job.expires())) else {
            return;
        };

        // Use the fan-out, the socket that broadcasts to all minions, if the job targets enough of
        // the attached ones. A fault point lets tests inject a crash or a pause.
        fault_point!("publish.before");
        let roster = self.sessions.roster();
        let route = route(roster.count_of(&waiting), roster.counts().accepted);
        let was_broadcast = route == Route::Fanout && self.publish(&Broadcast::Job(offer.clone()));
        let roster = self.sessions.roster();

        // A broadcast reaches all subscribers. After one, only minions that cannot subscribe, or
        // may not have done so yet, need an offer through their session.
        let unsubscribed =
            || roster.without_fanout() | roster.admitted_since(now.saturating_sub(SUBSCRIBE_GRACE));
        let minions = if was_broadcast { waiting & unsubscribed() } else { waiting };
        let message = Arc::new(ToMinion::Offer(offer));
        for (admission, send_queue) in roster.targeted(&minions) {
            // A job is not meant for a minion that was enrolled after the job was opened.
            if admission.enrolled <= opened {
                send_queue.offer(Arc::clone(&message), now);
            }
        }

        fault_point!("publish.after");
    }

    /// Offers a batch job to the minions in `ordinals`, which have just been released to run it.
    /// This never uses the fan-out, because every minion would receive the job.
    fn handle_released(&mut self, jid: JobId, ordinals: &RoaringBitmap) {
        let Some(offers) = self.replica.tables().offers_of(&jid) else { return };
        let waiting =
            offers.groups.iter().fold(RoaringBitmap::new(), |all, (_, group)| all | group);
        let minions = ordinals & waiting;
        let due = self.clock.monotonic() + self.reoffer_delay();
        self.ledger.release(jid, &minions, offers.opened, offers.expires, due);
        self.offer(&DueOffer { jid, opened: offers.opened, minions });
    }

    /// Returns the time that is left of a job that lives from `opened` until `expires`. None is
    /// left while a jump of the masters' clocks suspends the job.
    fn time_to_live(&self, opened: LogicalTime, expires: LogicalTime) -> Duration {
        expires.since(self.replica.time_for(opened))
    }

    /// Builds the message that offers the job `signed` to a minion, valid for the time `remaining`.
    /// Returns `None` if no time remains.
    fn offer_of(&self, signed: &Signed<Job>, remaining: Duration) -> Option<Offer> {
        let remaining_ms = cast::millis(remaining);
        (remaining_ms > 0).then(|| Offer { job: signed.clone(), remaining_ms })
    }

    /// Offers an open job to the minions in `due` through their sessions. The fan-out is not used,
    /// because these minions are few or have already missed a broadcast.
    fn offer(&self, due: &DueOffer) {
        let signed = match self.replica.tables().signed_job(&due.jid) {
            Ok(Some(signed)) => signed,
            Ok(None) => return,
            Err(error) => {
                tracing::error!(jid = %due.jid, %error, "cannot read an open job from the cluster \
                                                         state, so it is not sent to minions; \
                                                         check this master's disk");
                return;
            }
        };

        let Some(offers) = self.replica.tables().offers_of(&due.jid) else { return };
        let now = self.clock.monotonic();

        // Each group of minions has its own deadline for the offer.
        let time_to_live = self.time_to_live(offers.opened, offers.expires);
        for (until, group) in offers.groups {
            let remaining = until.since(self.replica.now()).min(time_to_live);
            let Some(offer) = self.offer_of(&signed, remaining) else { continue };
            let message = Arc::new(ToMinion::Offer(offer));
            for (admission, send_queue) in self.sessions.roster().targeted(&(group & &due.minions))
            {
                if admission.enrolled <= due.opened {
                    send_queue.offer(Arc::clone(&message), now);
                }
            }
        }
    }

    /// Sends labels and open jobs to the newly admitted minion `first`, and to all others queued in
    /// `admitted`. Handling them together means that a mass reconnect examines each job only once.
    fn handle_admitted(&mut self, first: Ordinal, admitted: &mut mpsc::Receiver<Ordinal>) {
        let mut newcomers = RoaringBitmap::new();
        let mut next = Some(first);
        while let Some(ordinal) = next {
            newcomers.insert(ordinal.0);
            self.registered.insert(ordinal.0);
            self.ledger.add_newcomer(ordinal);
            self.send_labels(ordinal);
            next = admitted.try_recv().ok();
        }

        // A minion without the fan-out waits for a first keepalive, which confirms that its session
        // carries every job.
        let without_fanout = newcomers & self.sessions.roster().without_fanout();
        if !without_fanout.is_empty()
            && let Some(keepalive) = self.current_keepalive(self.sequence)
        {
            self.send_keepalive(keepalive, &without_fanout);
        }

        let attached = self.sessions.roster().ordinals();
        self.offer_to_newcomers(&attached);
    }

    /// Sends a minion its labels, if it has any and is attached. The minion needs them only for the
    /// `grains.*` functions, because a state run gets its labels together with its pillar.
    fn send_labels(&self, ordinal: Ordinal) {
        if let Ok(Some(labels)) = self.replica.tables().labels_if_any(ordinal)
            && let Some(session) = self.sessions.roster().by_ordinal(ordinal)
        {
            session.send_queue.push(Arc::new(ToMinion::Labels(labels)));
        }
    }

    /// Offers the next open jobs to the newly admitted minions among `attached`.
    fn offer_to_newcomers(&mut self, attached: &RoaringBitmap) {
        let round = self.round();
        for due in self.ledger.poll_newcomers(attached, &round) {
            self.offer(&due);
        }
    }

    /// Returns the time that a minion has to accept a job before the job is offered again.
    fn reoffer_delay(&self) -> Duration {
        Duration::from_millis(
            self.replica.tables().settings().offer_again_ms.max(OFFER_AGAIN_MS_MIN),
        )
    }

    /// Returns the current time and the limits for one pass over the unaccepted jobs.
    fn round(&self) -> OfferRound {
        OfferRound {
            time: self.replica.now(),
            now: self.clock.monotonic(),
            reoffer_delay: self.reoffer_delay(),
            offers_max: OFFERS_PER_ROUND_MAX,
            jobs_max: JOBS_PER_ROUND_MAX,
            random: u64::from_be_bytes(draw(self.entropy.as_ref())),
        }
    }

    /// Offers open jobs to newly attached minions, and again to minions that have not accepted in
    /// time.
    fn sweep(&mut self) {
        let attached = self.sessions.roster().ordinals();

        // Register minions whose admission was not reported because the channel was full.
        for ordinal in &attached - &self.registered {
            self.ledger.add_newcomer(Ordinal(ordinal));
        }

        self.registered.clone_from(&attached);
        self.offer_to_newcomers(&attached);
        let round = self.round();
        for due in self.ledger.poll_overdue(&attached, &round) {
            // A minion without the fan-out notices by itself that its keepalives have stopped.
            self.overdue.add(&due.minions - self.sessions.roster().without_fanout());
            tracing::debug!(jid = %due.jid, minions = due.minions.len(), "resending a job to minions that have not accepted it yet");
            self.offer(&due);
        }
    }

    /// Checks the minion keys of all sessions again, and rebuilds the record of unaccepted jobs
    /// from the tables. This runs at start-up and whenever applied log entries were missed.
    fn reload_from_tables(&mut self) {
        self.sessions.verify_all();
        let ledger = self.read_ledger();
        let before = std::mem::replace(&mut self.ledger, ledger);
        self.ledger.inherit_newcomers(before);
        self.sweep();
    }

    /// Reads all open jobs from the tables, with the minions that have yet to accept them. Every
    /// job is due to be offered at once.
    fn read_ledger(&mut self) -> Ledger {
        let tables = self.replica.tables();
        let mut ledger = Ledger::default();
        for jid in tables.open_jobs() {
            let (Some(offers), Some(waiting)) = (tables.offers_of(&jid), tables.waiting_for(&jid))
            else {
                continue;
            };
            ledger.open(jid, waiting, offers.opened, offers.expires, Duration::ZERO);
            self.newest_job = self.newest_job.max(Some(jid));
        }
        ledger
    }

    /// Checks whether this master has gained or lost its quorum, and announces a change. Returns
    /// whether there was one.
    fn poll_quorum_change(&mut self) -> bool {
        let fresh = self.replica.quorum().fresh;
        if fresh {
            self.sessions.note_contact();
        }

        let changed = std::mem::replace(&mut self.has_quorum, fresh) != fresh;
        if changed {
            self.announce_quorum(fresh);
        }
        changed
    }

    /// Announces that this master has regained or lost its quorum. Operators get an event, and
    /// every minion gets a message through its session. Fan-out subscribers also see it in the next
    /// keepalive.
    fn announce_quorum(&self, fresh: bool) {
        let master = format!("master {}", self.replica.id());
        let kind = if fresh { "quorum_regained" } else { "quorum_lost" };
        self.sessions.rejections().report_unthrottled(kind, &master, serde_json::json!({}));

        // Send an unsolicited pong. Its sequence number 0 is below that of any real ping.
        let pong = Arc::new(ToMinion::Pong { sequence: 0, quorum: fresh });
        for send_queue in self.sessions.roster().all_send_queues() {
            send_queue.push(Arc::clone(&pong));
        }
    }

    /// Publishes a keepalive to all attached minions, and returns the time until the next one is
    /// due.
    fn keepalive(&mut self) -> Duration {
        self.keepalive_at = self.clock.monotonic();
        if let Some(mut keepalive) = self.current_keepalive(self.sequence + 1) {
            // An overloaded master may have their acceptances, and not have read them yet.
            if !keepalive.is_overloaded {
                keepalive.overdue = self.overdue.take(self.keepalive_at);
            }

            self.sequence = keepalive.sequence;
            self.announced = keepalive.unrestricted;
            self.publish(&Broadcast::Keepalive(keepalive.clone()));
            self.send_keepalive(keepalive, &self.sessions.roster().without_fanout());
        }
        self.keepalive_interval()
    }

    /// Returns whether the sweep that is due has come so late that the process must have stalled. A
    /// master that keeps stalling reports that once in each interval of keepalives.
    fn poll_stall(&mut self) -> bool {
        let now = self.clock.monotonic();
        let swept_at = std::mem::replace(&mut self.swept_at, now);
        let has_stalled =
            now >= swept_at + SWEEP_EVERY + STALL_MIN && now >= self.stall_announced_until;
        if has_stalled {
            self.stall_announced_until = now + self.keepalive_interval();
        }
        has_stalled
    }

    /// Returns whether the next keepalive should not wait for its time, because this process
    /// `has_stalled` or some minions should check their sessions.
    fn needs_early_keepalive(&self, has_stalled: bool) -> bool {
        let is_allowed = self.clock.monotonic() >= self.keepalive_at + KEEPALIVE_GAP_MIN;
        is_allowed && (has_stalled || (self.overdue.is_urgent() && !self.sessions.is_overloaded()))
    }

    fn keepalive_interval(&self) -> Duration {
        Duration::from_millis(self.replica.tables().settings().keepalive_interval_ms.max(1))
    }

    /// Builds a keepalive with this master's current status. Returns `None` if this master does not
    /// have the cluster's id yet, because a minion could not verify such a keepalive.
    fn current_keepalive(&self, sequence: u64) -> Option<Keepalive> {
        let tables = self.replica.tables();
        let cluster = tables.cluster()?;
        let list = tables.decoded_master_list();
        let master_list = list.map_or((0, 0), |list| (list.generation, list.version));
        let window = self.sessions.reconnect_window();
        let window_ms = cast::millis(window);

        Some(Keepalive {
            cluster,
            sequence,
            newest_job: self.newest_job,
            time: self.replica.now(),
            master_list,
            quorum: self.has_quorum,
            reconnect_window_ms: window_ms,
            next_ms: cast::millis(self.keepalive_interval()),
            level: tables.level(),
            unrestricted: self.unrestricted(),
            is_overloaded: self.sessions.is_overloaded(),
            are_standbys_full: self.sessions.are_standbys_full(),
            overdue: Vec::new(),
        })
    }

    /// Returns minions that are not frozen in any way.
    fn unrestricted(&self) -> Unrestricted {
        let tables = self.replica.tables();
        Unrestricted::without(tables.frozen().into_iter().chain(tables.frozen_for_automatic_runs()))
    }

    /// Sends a keepalive through the sessions of `minions`. A session whose queue is nearly full
    /// goes without this one.
    fn send_keepalive(&self, keepalive: Keepalive, minions: &RoaringBitmap) {
        let message = Arc::new(ToMinion::Keepalive(keepalive));
        let now = self.clock.monotonic();
        for (_, send_queue) in self.sessions.roster().targeted(minions) {
            send_queue.offer(Arc::clone(&message), now);
        }
    }

    /// Broadcasts a frame on the fan-out, and returns whether it was sent. If the fan-out key is
    /// used up, replaces the key and tries once more.
    fn publish(&mut self, broadcast: &Broadcast) -> bool {
        let first = self.publisher.lock().publish(broadcast);
        let outcome = match first {
            Err(SealError::Exhausted { .. }) => {
                self.rekey();
                self.publisher.lock().publish(broadcast)
            }
            other => other,
        };

        if let Err(error) = &outcome {
            tracing::error!(%error, "cannot broadcast a message to minions; jobs are resent to \
                                     minions that do not accept them, so no action is needed \
                                     unless this repeats");
        }

        self.sessions.rejections().count_frame(outcome.is_ok());
        outcome.is_ok()
    }

    /// Replaces the fan-out key, and sends the new key to every session whose minion is accepted.
    fn rekey(&mut self) {
        let key = self.publisher.lock().rekey();
        let message = Arc::new(ToMinion::Rekey(key));
        for send_queue in self.sessions.roster().accepted() {
            send_queue.push(Arc::clone(&message));
        }
    }
}

/// Returns whether the publisher acts on `effect`. Its thread is not woken for other effects.
fn concerns_publisher(effect: &Effect) -> bool {
    !matches!(
        effect,
        Effect::Files { .. }
            | Effect::Event(_)
            | Effect::Mine { .. }
            | Effect::Settings { .. }
            | Effect::JobStatusChanged { .. }
    )
}
