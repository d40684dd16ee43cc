//! The table of this master's minion sessions, and each session's send queue.
//!
//! Sessions are indexed by the public key that their handshake proved, not by the id that they
//! claim. An impostor that claims a minion's id therefore never affects that minion's session.
//!
//! Each key has at most one session, and a new one ends the previous one. A session gains and loses
//! its fan-out access together with its status as accepted. An ended session is sent only its final
//! messages. Publishing ends a revoked session before it replaces the fan-out key, so a revoked
//! minion never receives the new key.
//!
//! A single lock protects the table. It is held for one operation, and never across an await.

use crate::sessions::outbound::Outbound;
use crate::sessions::standby::Standby;
use roaring::RoaringBitmap;
use saltern_system::lock::Mutex;
use saltern_wire::agent::AgentReport;
use saltern_wire::cast;
use saltern_wire::crypto::PublicKey;
use saltern_wire::fault_point;
use saltern_wire::io::Capability;
use saltern_wire::io::TransportStatus;
use saltern_wire::session::ToMinion;
use saltern_wire::{LogicalTime, MasterId, MinionId, Ordinal};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};
use tokio_util::sync::CancellationToken;

/// The maximum number of messages that are queued for one minion. Messages are shared between
/// sessions, so a minion that stops reading is disconnected long before it uses much memory.
pub const QUEUE_MAX: usize = 512;

/// The maximum number of bytes that are queued for one minion, counting shared messages in full. It
/// fits a few of the largest messages, and bounds the memory for minions that send requests but do
/// not read the replies.
pub const QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The number of slots in a send queue that job offers may not use, so that a burst of jobs never
/// fills the queue and ends the session.
const QUEUE_RESERVE: usize = QUEUE_MAX / 4;

/// The time for which a minion's admission counts as recent and is remembered. It is far longer
/// than a minion needs to subscribe to the fan-out.
pub const RECENT_MAX: Duration = Duration::from_secs(60);

/// The id of a session, which is unique within one run of this master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// A queued message, with its size in bytes and an optional permit that is released when it leaves
/// the queue.
type QueuedMessage = (Outbound, usize, Option<OwnedSemaphorePermit>);

/// The receiving end of a session's send queue, which the session's writer drains.
pub struct QueueReceiver {
    queue: mpsc::Receiver<QueuedMessage>,
    bytes: Arc<AtomicUsize>,
}

impl QueueReceiver {
    /// Returns the next queued message, or `None` once all senders are gone. This is cancel safe.
    pub async fn recv(&mut self) -> Option<Outbound> {
        let (outbound, bytes, _permit) = self.queue.recv().await?;
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some(outbound)
    }
}

/// A handle for sending messages to one minion's session, or for ending it. It is small and cheap
/// to clone, because several components hold one per minion.
#[derive(Clone)]
pub struct SendQueue(Arc<SendQueueInner>);

struct SendQueueInner {
    queue: mpsc::Sender<QueuedMessage>,
    /// The total size of the queued messages in bytes.
    bytes: Arc<AtomicUsize>,
    /// Whether the session was ended because the minion did not read its messages.
    overflowed: AtomicBool,
    recheck: Notify,
    ended: CancellationToken,
    /// The messages to send before the session closes.
    final_messages: OnceLock<Vec<ToMinion>>,
}

impl SendQueue {
    /// Creates a send queue, and the receiver that the session's writer drains. `ended` is
    /// cancelled when the session must end.
    pub fn new(ended: CancellationToken) -> (Self, QueueReceiver) {
        let (queue, receiver) = mpsc::channel(QUEUE_MAX);
        let bytes: Arc<AtomicUsize> = Arc::default();
        let receiver = QueueReceiver { queue: receiver, bytes: Arc::clone(&bytes) };
        let overflowed = AtomicBool::new(false);
        let recheck = Notify::new();
        let final_messages = OnceLock::new();
        (
            Self(Arc::new(SendQueueInner {
                queue,
                bytes,
                overflowed,
                recheck,
                ended,
                final_messages,
            })),
            receiver,
        )
    }

    /// Returns the signal that makes the session read the status of its minion's key again.
    pub fn recheck(&self) -> &Notify {
        &self.0.recheck
    }

    /// Queues a message that must not be dropped. If the queue is full, ends the session instead.
    pub fn push(&self, message: Arc<ToMinion>) {
        self.push_holding(message, None);
    }

    /// Queues a message that must not be dropped, and holds `permit` until the writer takes the
    /// message. If the queue is full, ends the session instead.
    pub fn push_holding(&self, message: Arc<ToMinion>, permit: Option<OwnedSemaphorePermit>) {
        if self.0.ended.is_cancelled() {
            return;
        }

        if !self.try_enqueue(Outbound { message, since: None }, QUEUE_BYTES_MAX, permit) {
            self.mark_not_reading();
            self.end(vec![ToMinion::Bye {
                reason: "the minion is not reading its messages fast enough, so the master's send \
                         queue is full"
                    .into(),
                retry_after_ms: 0,
            }]);
        }
    }

    /// Queues a message that may be dropped, such as a job offer, and returns whether there was
    /// space. A dropped offer is repeated by the periodic sweep. `now` is the monotonic time from
    /// which the offer's remaining time counts.
    pub fn offer(&self, offer: Arc<ToMinion>, now: Duration) -> bool {
        let has_space = self.0.queue.capacity() > QUEUE_RESERVE && !self.0.ended.is_cancelled();
        has_space
            && self.try_enqueue(
                Outbound { message: offer, since: Some(now) },
                QUEUE_BYTES_MAX / 4 * 3,
                None,
            )
    }

    /// Queues a message and returns `true`, unless the queue is full or would exceed `bytes_max`. A
    /// message of any size fits into an empty queue.
    fn try_enqueue(
        &self,
        outbound: Outbound,
        bytes_max: usize,
        permit: Option<OwnedSemaphorePermit>,
    ) -> bool {
        let bytes = outbound.weight();
        let before = self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
        let fits = before == 0 || before + bytes <= bytes_max;
        let queued = fits && self.0.queue.try_send((outbound, bytes, permit)).is_ok();
        if !queued {
            self.0.bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        queued
    }

    /// Records that the minion does not read the messages that are sent to it.
    pub fn mark_not_reading(&self) {
        self.0.overflowed.store(true, Ordering::Relaxed);
    }

    /// Returns whether the minion was found not to read its messages.
    pub fn is_not_reading(&self) -> bool {
        self.0.overflowed.load(Ordering::Relaxed)
    }

    /// Ends the session, which sends `final_messages` before it closes. If this is called more than
    /// once, the messages of the first call are used.
    pub fn end(&self, final_messages: Vec<ToMinion>) {
        let _ = self.0.final_messages.set(final_messages);
        self.0.ended.cancel();
    }

    /// Returns whether the session has been told to end.
    pub fn is_ended(&self) -> bool {
        self.0.ended.is_cancelled()
    }

    /// Waits until the session is told to end.
    pub async fn ended(&self) {
        self.0.ended.cancelled().await;
    }

    /// Returns the messages to send before the session closes. The list is empty if none were set.
    pub fn final_messages(&self) -> &[ToMinion] {
        self.0.final_messages.get().map_or(&[], Vec::as_slice)
    }
}

/// The privileges and timestamps of a session that was admitted with an accepted key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionAdmission {
    /// The number that identifies the minion in the tables.
    pub ordinal: Ordinal,
    /// The credential with which the minion subscribes to the fan-out.
    pub capability: Capability,
    /// The monotonic time of the admission. The minion needs a moment after it to subscribe.
    pub admitted_at: Duration,
    /// The cluster time at which the minion's current data directory (its incarnation) was first
    /// recorded. Jobs that were opened earlier are not offered to it.
    pub enrolled: LogicalTime,
}

/// The roster's record of one minion session.
#[derive(Clone)]
pub struct Session {
    /// The session's id.
    pub id: SessionId,
    /// The minion id that the peer claims.
    pub minion: MinionId,
    /// The public key that the handshake proved.
    pub public_key: PublicKey,
    /// The version of the minion's agent.
    pub version: String,
    /// The status that the minion's agent last reported.
    pub agent: AgentReport,
    /// The standby details, if this is a standby session whose minion uses another master.
    pub standby: Option<Standby>,
    /// The cluster time at which the session started.
    pub since: LogicalTime,
    /// The session's privileges, once it is admitted with an accepted key.
    pub admission: Option<SessionAdmission>,
    /// Whether the cluster's record of connected minions lists the minion at this master. A session
    /// can inherit this from the one that it replaced.
    pub in_presence: bool,
    /// The handle for sending messages to the session, or for ending it.
    pub send_queue: SendQueue,
}

#[derive(Default)]
struct SessionTable {
    by_key: BTreeMap<PublicKey, Session>,
    /// The keys of the admitted sessions, by their minion's ordinal.
    accepted: BTreeMap<u32, PublicKey>,
    /// The ordinals of all admitted minions.
    ordinals: RoaringBitmap,
    /// The ordinals of the admitted minions that cannot reach the fan-out.
    without_fanout: RoaringBitmap,
    /// The time and the ordinal of each recent admission, oldest first. Some of these minions may
    /// have left.
    recent: VecDeque<(Duration, u32)>,
    /// The keys of the standby sessions.
    standbys: BTreeSet<PublicKey>,
    /// The keys of the standby sessions whose minions prefer this master to their primary one.
    preferring: BTreeSet<PublicKey>,
}

/// The numbers of sessions on this master.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SessionCounts {
    /// The total number of sessions.
    pub attached: u64,
    /// The number of admitted sessions of accepted minions.
    pub accepted: u64,
    /// The number of standby sessions, whose minions use another master.
    pub standby: u64,
}

/// The table of all minion sessions on this master, by public key. It is cheap to clone.
#[derive(Clone, Default)]
pub struct Roster {
    table: Arc<Mutex<SessionTable>>,
}

impl Roster {
    /// Adds a session. If its key already has one, ends that session, tells its minion to wait
    /// `retry_after_ms` before retrying, and returns it so that the caller can release what it
    /// holds.
    ///
    /// The new session inherits the old one's entry in presence, so that a reconnecting minion
    /// never appears offline. A standby session does not inherit it, because its minion uses
    /// another master.
    pub fn insert(&self, mut session: Session, retry_after_ms: u64) -> Option<Session> {
        let mut table = self.table.lock();
        let mut replaced = table.take(&session.public_key);
        fault_point!("session.register.before");
        if let Some(old) = &mut replaced {
            if session.standby.is_none() {
                session.in_presence = std::mem::take(&mut old.in_presence);
            }

            // The old agent learns of the new one first, so that cloned machines are detected.
            let mut messages = Vec::new();
            if old.agent.is_unaware_of(&session.agent) {
                messages.push(ToMinion::OtherAgent { number: session.agent.number });
            }
            let reason = format!(
                "minion {} opened a newer connection, which replaces this one; if this repeats, \
                 check whether two machines use the same minion key",
                old.minion
            );
            messages.push(ToMinion::Bye { reason, retry_after_ms });
            old.send_queue.end(messages);
        }

        table.index_standby(session.public_key, session.standby.as_ref());
        table.by_key.insert(session.public_key, session);
        replaced
    }

    /// Admits the session `id` of the minion key `key` as that of an accepted minion, with the
    /// privileges in `admission`. Returns `false` if the session has been replaced or ended.
    pub fn accept(&self, key: &PublicKey, id: SessionId, admission: SessionAdmission) -> bool {
        let mut table = self.table.lock();
        let Some(session) = table.by_key.get_mut(key).filter(|session| session.id == id) else {
            return false;
        };
        if session.send_queue.is_ended() {
            return false;
        }

        session.admission = Some(admission);
        session.in_presence = true;
        if session.agent.fanout_error.is_some() || session.agent.stock.is_some() {
            table.without_fanout.insert(admission.ordinal.0);
        }

        table.accepted.insert(admission.ordinal.0, *key);
        table.ordinals.insert(admission.ordinal.0);
        table.recent.push_back((admission.admitted_at, admission.ordinal.0));
        table.forget_admissions(admission.admitted_at.saturating_sub(RECENT_MAX));
        true
    }

    /// Sets or clears the standby details of the session `id` of `key`, unless the session has been
    /// replaced. A session that is already a standby keeps its original start time.
    pub fn set_standby(&self, key: &PublicKey, id: SessionId, standby: Option<Standby>) {
        let mut table = self.table.lock();
        let Some(session) = table.by_key.get_mut(key).filter(|session| session.id == id) else {
            return;
        };

        let since = session.standby.as_ref().map(|before| before.since);
        session.standby = standby
            .clone()
            .map(|standby| Standby { since: since.unwrap_or(standby.since), ..standby });
        table.index_standby(*key, standby.as_ref());
    }

    /// Stores the agent's status for the session `id` of `key`, unless the session has been
    /// replaced. Also updates whether the minion can reach the fan-out.
    pub fn set_agent(&self, key: &PublicKey, id: SessionId, agent: AgentReport) {
        let mut table = self.table.lock();
        let Some(session) = table.by_key.get_mut(key).filter(|session| session.id == id) else {
            return;
        };

        let lacks_fanout = agent.fanout_error.is_some();
        session.agent = agent;

        let Some(admission) = session.admission else { return };
        if lacks_fanout {
            table.without_fanout.insert(admission.ordinal.0);
        } else {
            table.without_fanout.remove(admission.ordinal.0);
        }
    }

    /// Returns the ordinals of the admitted minions that cannot reach the fan-out, and so need
    /// every message through their sessions.
    pub fn without_fanout(&self) -> RoaringBitmap {
        self.table.lock().without_fanout.clone()
    }

    /// Returns the standby sessions that satisfy `predicate`, with their keys.
    pub fn standbys(&self, predicate: impl Fn(&Standby) -> bool) -> Vec<(PublicKey, Standby)> {
        let table = self.table.lock();
        let session = |key: &PublicKey| {
            let standby =
                table.by_key.get(key)?.standby.as_ref().filter(|standby| predicate(standby))?;
            Some((*key, standby.clone()))
        };
        table.standbys.iter().filter_map(session).collect()
    }

    /// Returns the standby sessions whose minions prefer this master, with their keys. Takes no
    /// time in a fleet that has settled.
    pub fn preferring_standbys(&self) -> Vec<(PublicKey, Standby)> {
        let table = self.table.lock();
        let session = |key: &PublicKey| Some((*key, table.by_key.get(key)?.standby.clone()?));
        table.preferring.iter().filter_map(session).collect()
    }

    /// Ends up to `count` standby sessions, and tells their minions to wait `retry_after_ms` before
    /// retrying. Sessions whose primary master is `spared` are chosen last.
    pub fn dismiss_standbys(&self, count: u64, spared: Option<MasterId>, retry_after_ms: u64) {
        let count = cast::saturating::<usize>(count);
        if count == 0 {
            return;
        }

        let mut standbys = self.standbys(|_| true);
        standbys.sort_by_key(|(_, standby)| Some(standby.primary) == spared);

        for (key, standby) in standbys.into_iter().take(count) {
            // Remove the session from the count now, so that the next arrival does not see it as
            // excess again.
            self.table.lock().index_standby(key, None);
            let reason = "this spare connection for failover was closed because its place is \
                          needed for minions that work through this master; no action is needed"
                .into();
            standby.send_queue.end(vec![ToMinion::Bye { reason, retry_after_ms }]);
        }
    }

    /// Removes and returns the finished session `id` of `key`. Returns `None` if it has already
    /// been replaced or removed.
    pub fn remove(&self, key: &PublicKey, id: SessionId) -> Option<Session> {
        let mut table = self.table.lock();
        table.by_key.get(key).filter(|session| session.id == id)?;
        table.take(key)
    }

    /// Ends the session of `key` with `final_messages`, removes it at once and returns it. Returns
    /// `None` if the key has no session.
    pub fn evict(&self, key: &PublicKey, final_messages: Vec<ToMinion>) -> Option<Session> {
        let session = self.table.lock().take(key)?;
        session.send_queue.end(final_messages);
        Some(session)
    }

    /// Returns the session of `key`, if there is one.
    pub fn get(&self, key: &PublicKey) -> Option<Session> {
        self.table.lock().by_key.get(key).cloned()
    }

    /// Returns the ordinals of the accepted minions that are attached to this master.
    pub fn ordinals(&self) -> RoaringBitmap {
        self.table.lock().ordinals.clone()
    }

    /// Returns how many of the minions in `targets` have an admitted session on this master.
    pub fn count_of(&self, targets: &RoaringBitmap) -> u64 {
        self.table.lock().ordinals.intersection_len(targets)
    }

    /// Returns the ordinals of the minions that were admitted at or after the monotonic time
    /// `since`, going back at most [`RECENT_MAX`]. Some of them may have left. Earlier admissions
    /// are forgotten.
    pub fn admitted_since(&self, since: Duration) -> RoaringBitmap {
        let mut table = self.table.lock();
        table.forget_admissions(since);
        table.recent.iter().map(|(_, ordinal)| *ordinal).collect()
    }

    /// Returns the privileges and the send queue of each admitted session whose minion is in
    /// `targets`.
    pub fn targeted(&self, targets: &RoaringBitmap) -> Vec<(SessionAdmission, SendQueue)> {
        let table = self.table.lock();
        let attached_targets = targets & &table.ordinals;
        let session = |ordinal| table.accepted.get(&ordinal).and_then(|key| table.by_key.get(key));
        let sessions = attached_targets.iter().filter_map(session);
        sessions
            .filter_map(|session| {
                session.admission.map(|admission| (admission, session.send_queue.clone()))
            })
            .collect()
    }

    /// Returns the admitted session of the minion with this ordinal, if it is attached to this
    /// master.
    pub fn by_ordinal(&self, ordinal: Ordinal) -> Option<Session> {
        let table = self.table.lock();
        table.by_key.get(table.accepted.get(&ordinal.0)?).cloned()
    }

    /// Returns the send queues of all admitted sessions of accepted minions.
    pub fn accepted(&self) -> Vec<SendQueue> {
        let table = self.table.lock();
        let sessions = table.accepted.values().filter_map(|key| table.by_key.get(key));
        sessions.map(|session| session.send_queue.clone()).collect()
    }

    /// Returns the send queues of all sessions, including standby sessions and unaccepted minions.
    pub fn all_send_queues(&self) -> Vec<SendQueue> {
        self.table.lock().by_key.values().map(|session| session.send_queue.clone()).collect()
    }

    /// Returns all sessions, ordered by public key.
    pub fn list(&self) -> Vec<Session> {
        self.table.lock().by_key.values().cloned().collect()
    }

    /// Returns the numbers of all, accepted and standby sessions.
    pub fn counts(&self) -> SessionCounts {
        let table = self.table.lock();
        let count = |len: usize| cast::saturating::<u64>(len);
        let attached = count(table.by_key.len());
        let accepted = count(table.accepted.len());
        SessionCounts { attached, accepted, standby: count(table.standbys.len()) }
    }

    /// Returns the transport that each accepted minion has reported for its session.
    pub fn transports(&self) -> Vec<TransportStatus> {
        let table = self.table.lock();
        let sessions = table.accepted.values().filter_map(|key| table.by_key.get(key));
        sessions.map(|session| session.agent.transport.clone()).collect()
    }
}

impl SessionTable {
    /// Enters the session of `key` into the indexes of standby sessions, or takes it out of them.
    fn index_standby(&mut self, key: PublicKey, standby: Option<&Standby>) {
        self.standbys.remove(&key);
        self.preferring.remove(&key);

        if let Some(standby) = standby {
            self.standbys.insert(key);
            if standby.preferred {
                self.preferring.insert(key);
            }
        }
    }

    /// Forgets the admissions that happened before the monotonic time `before`.
    fn forget_admissions(&mut self, before: Duration) {
        while self.recent.pop_front_if(|(admitted_at, _)| *admitted_at < before).is_some() {}
    }

    /// Removes the session of `key` from the table and from all indexes, and returns it.
    fn take(&mut self, key: &PublicKey) -> Option<Session> {
        let session = self.by_key.remove(key)?;
        self.index_standby(*key, None);

        if let Some(admission) = session.admission
            && self.accepted.get(&admission.ordinal.0) == Some(key)
        {
            self.accepted.remove(&admission.ordinal.0);
            self.ordinals.remove(admission.ordinal.0);
            self.without_fanout.remove(admission.ordinal.0);
        }
        Some(session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogIndex;
    use saltern_wire::mine::{MineEntry, MineStamp};
    use saltern_wire::session::CallResponse;

    fn session(key: u8, id: u64) -> (Session, QueueReceiver) {
        let (send_queue, receiver) = SendQueue::new(CancellationToken::new());
        let session = Session {
            id: SessionId(id),
            minion: MinionId::new("web-1").expect("an id"),
            public_key: PublicKey([key; 32]),
            version: "1".into(),
            agent: AgentReport::default(),
            standby: None,
            since: LogicalTime::ZERO,
            admission: None,
            in_presence: false,
            send_queue,
        };
        (session, receiver)
    }

    fn seat(ordinal: u32) -> SessionAdmission {
        SessionAdmission {
            ordinal: Ordinal(ordinal),
            capability: Capability([0; 16]),
            admitted_at: Duration::ZERO,
            enrolled: LogicalTime::ZERO,
        }
    }

    #[test]
    fn the_newer_session_of_a_key_stays_and_the_older_one_cannot_undo_it() {
        let roster = Roster::default();
        let (first, _drain) = session(1, 1);
        let old = first.send_queue.clone();
        assert!(roster.insert(first, 0).is_none());
        assert!(roster.accept(&PublicKey([1; 32]), SessionId(1), seat(7)));

        let (second, _drain) = session(1, 2);
        let replaced = roster.insert(second, 5).expect("the first");
        assert_eq!((replaced.id, replaced.admission), (SessionId(1), Some(seat(7))));
        assert!(old.is_ended());
        assert!(matches!(old.final_messages(), [ToMinion::Bye { retry_after_ms: 5, .. }]));
        assert!(
            roster.remove(&PublicKey([1; 32]), SessionId(1)).is_none(),
            "the first session was replaced"
        );
        assert!(!roster.accept(&PublicKey([1; 32]), SessionId(1), seat(7)));
        assert_eq!(roster.counts(), SessionCounts { attached: 1, accepted: 0, standby: 0 });
        assert!(
            roster.remove(&PublicKey([1; 32]), SessionId(2)).expect("the second").in_presence,
            "the new session inherits the entry in presence"
        );
    }

    #[test]
    fn a_stranger_with_the_same_id_displaces_no_session() {
        let roster = Roster::default();
        let (real, _drain) = session(1, 1);
        let send_queue = real.send_queue.clone();
        roster.insert(real, 0);
        let (stranger, _drain) = session(2, 2);
        assert!(roster.insert(stranger, 0).is_none());
        assert!(!send_queue.is_ended());
    }

    #[test]
    fn a_burst_of_offers_leaves_room_and_a_full_queue_ends_the_session() {
        let (session, _drain) = session(1, 1);
        let message = Arc::new(ToMinion::Pong { sequence: 1, quorum: true });
        let offered = (0..QUEUE_MAX * 2)
            .filter(|_| session.send_queue.offer(Arc::clone(&message), Duration::ZERO))
            .count();
        assert_eq!(offered, QUEUE_MAX - QUEUE_RESERVE);
        for _ in 0..QUEUE_RESERVE {
            session.send_queue.push(Arc::clone(&message));
        }

        assert!(!session.send_queue.is_ended());
        session.send_queue.push(message);
        assert!(session.send_queue.is_ended());
    }

    /// Checks the byte limit of a session's send queue. If a message does not fit, `offer` declines
    /// it, whereas `push` ends the session because the minion is not reading.
    #[tokio::test]
    async fn send_queue_is_bounded_in_bytes_and_reading_frees_space() {
        let reply_of_size = |bytes: usize| {
            let stamp = MineStamp { incarnation: 1, counter: 1 };
            let minion = MinionId::new("web-1").expect("an id");
            let function = "f".into();
            let entry = MineEntry {
                minion,
                function,
                value: "x".repeat(bytes).into(),
                stamp,
                readers: None,
            };

            let result = Ok(CallResponse::Mine(vec![entry]));
            Arc::new(ToMinion::Reply { sequence: 1, revision: LogIndex(1), result })
        };

        // An empty queue takes a message of any size, but then has no space for an offer.
        let (session, mut receiver) = session(1, 1);
        session.send_queue.push(reply_of_size(QUEUE_BYTES_MAX));
        assert!(!session.send_queue.is_ended(), "any message fits into an empty queue");
        assert!(
            !session.send_queue.offer(reply_of_size(1), Duration::ZERO),
            "an offer waits for room"
        );

        // Reading frees the space, and three quarters of the limit fit.
        receiver.recv().await.expect("the large one");
        for _ in 0..3 {
            session.send_queue.push(reply_of_size(QUEUE_BYTES_MAX / 4));
        }

        assert!(!session.send_queue.is_ended() && !session.send_queue.is_not_reading());

        // Exceeding the limit ends the session. Draining the queue returns its size to zero.
        session.send_queue.push(reply_of_size(QUEUE_BYTES_MAX / 2));
        assert!(session.send_queue.is_ended() && session.send_queue.is_not_reading());
        for _ in 0..3 {
            receiver.recv().await.expect("what was queued");
        }

        assert_eq!(session.send_queue.0.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn recent_admissions_are_remembered_for_a_limited_time() {
        let roster = Roster::default();
        let mut receivers = Vec::new();
        for number in 1..=90_u8 {
            let (session, receiver) = session(number, number.into());
            receivers.push(receiver);
            roster.insert(session, 0);
            let given = Duration::from_secs(number.into());
            assert!(roster.accept(
                &PublicKey([number; 32]),
                SessionId(number.into()),
                SessionAdmission { admitted_at: given, ..seat(number.into()) }
            ));
        }

        assert_eq!(roster.table.lock().recent.len(), 61, "no longer than it matters");
        assert_eq!(
            roster.admitted_since(Duration::from_secs(88)),
            RoaringBitmap::from_iter([88, 89, 90])
        );
        assert_eq!(roster.count_of(&RoaringBitmap::from_iter([1, 90, 91])), 2);
    }

    #[test]
    fn an_ended_session_is_not_accepted_any_more() {
        let roster = Roster::default();
        let (first, _drain) = session(1, 1);
        first.send_queue.end(Vec::new());
        roster.insert(first, 0);
        assert!(!roster.accept(&PublicKey([1; 32]), SessionId(1), seat(7)));
        assert!(roster.targeted(&RoaringBitmap::from_iter([7])).is_empty());
    }
}
