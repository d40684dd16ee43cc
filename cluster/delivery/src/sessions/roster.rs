//! The sessions of this master, by public key.
//!
//! Sessions are known by the key that their handshake proved, not by the id it claims: a stranger
//! who claims a minion's id never meets that minion's session.
//!
//! **Invariants.** At most one session a key: a second one ends the first. A capability and a place
//! among the accepted are given together and taken together. A session that has been ended is sent
//! nothing but its farewell, so that a minion that was revoked never receives the fan-out key that
//! follows: *end, then rekey* is the order in which publishing calls.
//!
//! One lock, held for the length of one decision and never across an await.

use crate::sessions::outbound::Outbound;
use crate::sessions::standby::Standby;
use parking_lot::Mutex;
use roaring::RoaringBitmap;
use saltern_wire::agent::AgentReport;
use saltern_wire::cast;
use saltern_wire::crypto::PublicKey;
use saltern_wire::io::Capability;
use saltern_wire::session::ToMinion;
use saltern_wire::{LogicalTime, MasterId, MinionId, Ordinal};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};
use tokio_util::sync::CancellationToken;

/// Most messages that wait for one minion. A minion that drains nothing is ended long before the
/// memory is felt: messages are shared between sessions.
pub const QUEUE_MAX: usize = 512;

/// Most bytes that wait for one minion, counted as if they were its alone: a few of the largest
/// messages. It bounds what replies of many kinds make a master keep for minions that ask and do
/// not read.
pub const QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Places in a queue that offers leave to everything else, so that a burst of jobs never ends a
/// session.
const QUEUE_RESERVE: usize = QUEUE_MAX / 4;

/// How long it is remembered when a seat was given: far longer than a minion takes to subscribe.
pub const RECENT_MAX: Duration = Duration::from_secs(60);

/// Names one session of this boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// A message that waits, with the bytes that it counts for and a permit that is released when it
/// leaves the queue.
type Waiting = (Outbound, usize, Option<OwnedSemaphorePermit>);

/// The end of a send queue that a session's writer drains.
pub struct QueueReceiver {
    queue: mpsc::Receiver<Waiting>,
    bytes: Arc<AtomicUsize>,
}

impl QueueReceiver {
    /// The next message; `None` once all senders are gone. Cancel safe.
    pub async fn recv(&mut self) -> Option<Outbound> {
        let (outbound, bytes, _permit) = self.queue.recv().await?;
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some(outbound)
    }
}

/// How others reach a session's task. Cheap to clone and small to keep: many hold one of every
/// minion.
#[derive(Clone)]
pub struct SendQueue(Arc<QueueStatus>);

struct QueueStatus {
    queue: mpsc::Sender<Waiting>,
    /// Bytes that wait.
    bytes: Arc<AtomicUsize>,
    /// The minion was sent away because it did not read.
    overflowed: AtomicBool,
    recheck: Notify,
    ended: CancellationToken,
    farewell: OnceLock<Vec<ToMinion>>,
}

impl SendQueue {
    /// A send queue and the end that the session's writer drains. `ended` is cancelled when the
    /// session is to end.
    pub fn new(ended: CancellationToken) -> (Self, QueueReceiver) {
        let (queue, drain) = mpsc::channel(QUEUE_MAX);
        let bytes: Arc<AtomicUsize> = Arc::default();
        let drain = QueueReceiver { queue: drain, bytes: Arc::clone(&bytes) };
        let overflowed = AtomicBool::new(false);
        let recheck = Notify::new();
        let farewell = OnceLock::new();
        (Self(Arc::new(QueueStatus { queue, bytes, overflowed, recheck, ended, farewell })), drain)
    }

    /// Told when the minion's standing may have changed: look again.
    pub fn recheck(&self) -> &Notify {
        &self.0.recheck
    }

    /// Queues a message that must arrive; a full queue ends the session.
    pub fn push(&self, message: Arc<ToMinion>) {
        self.push_holding(message, None);
    }

    /// Queues a message like [`Self::push`], and holds `permit` until the writer takes the message.
    pub fn push_holding(&self, message: Arc<ToMinion>, permit: Option<OwnedSemaphorePermit>) {
        if self.0.ended.is_cancelled() {
            return;
        }

        if !self.queue(Outbound { message, since: None }, QUEUE_BYTES_MAX, permit) {
            self.note_unread();
            self.end(vec![ToMinion::Bye {
                reason: "the minion does not read what it is sent".into(),
                retry_after_ms: 0,
            }]);
        }
    }

    /// Queues an offer if there is room; says whether there was. One that is lost is offered again
    /// by the sweep. What remains of its time is as of `now`, monotonic.
    pub fn offer(&self, offer: Arc<ToMinion>, now: Duration) -> bool {
        let room = self.0.queue.capacity() > QUEUE_RESERVE && !self.0.ended.is_cancelled();
        room && self.queue(
            Outbound { message: offer, since: Some(now) },
            QUEUE_BYTES_MAX / 4 * 3,
            None,
        )
    }

    /// Queues a message, unless the places are taken or more than `bytes_max` would wait. A message
    /// that nothing waits in front of always fits.
    fn queue(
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

    /// The minion does not read what it is sent.
    pub fn note_unread(&self) {
        self.0.overflowed.store(true, Ordering::Relaxed);
    }

    /// Whether the minion was found not to read.
    pub fn is_unread(&self) -> bool {
        self.0.overflowed.load(Ordering::Relaxed)
    }

    /// Ends the session with these last words. The first to end it chooses them.
    pub fn end(&self, last: Vec<ToMinion>) {
        let _ = self.0.farewell.set(last);
        self.0.ended.cancel();
    }

    /// Whether the session is to end.
    pub fn is_ended(&self) -> bool {
        self.0.ended.is_cancelled()
    }

    /// Waits until the session is to end.
    pub async fn ended(&self) {
        self.0.ended.cancelled().await;
    }

    /// The messages to send before the session closes, if any were set.
    pub fn last_words(&self) -> &[ToMinion] {
        self.0.farewell.get().map_or(&[], Vec::as_slice)
    }
}

/// What an accepted minion's session holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seat {
    /// The minion's number.
    pub ordinal: Ordinal,
    /// Admits its holder to the fan-out.
    pub capability: Capability,
    /// When it was given, monotonic: for a moment the minion cannot have subscribed yet.
    pub given: Duration,
    /// When the truth first heard of this incarnation: jobs opened before are not for it.
    pub enrolled: LogicalTime,
}

/// One session.
#[derive(Clone)]
pub struct Session {
    /// Its name.
    pub id: SessionId,
    /// Whom the key claims to be.
    pub minion: MinionId,
    /// The key that the handshake proved.
    pub public_key: PublicKey,
    /// The minion's program version.
    pub version: String,
    /// What its agent says of itself.
    pub agent: AgentReport,
    /// What it waits for, if it does.
    pub standby: Option<Standby>,
    /// Since when, in the truth's time.
    pub since: LogicalTime,
    /// What it holds if it is accepted.
    pub seat: Option<Seat>,
    /// Whether presence shows a seat for this key: its own, or one that it took over.
    pub shown: bool,
    /// The way to its task.
    pub send_queue: SendQueue,
}

#[derive(Default)]
struct SessionTable {
    by_key: BTreeMap<PublicKey, Session>,
    accepted: BTreeMap<u32, PublicKey>,
    ordinals: RoaringBitmap,
    /// Those of `ordinals` whose minions cannot reach the fan-out.
    without_fanout: RoaringBitmap,
    /// When seats were given lately, and to which number; some have left by now.
    recent: VecDeque<(Duration, u32)>,
    /// Those that wait.
    standbys: BTreeSet<PublicKey>,
}

/// How many sessions there are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// All sessions.
    pub attached: u64,
    /// Those of accepted minions.
    pub accepted: u64,
    /// Those that wait: their minions work through another master.
    pub standby: u64,
}

/// All sessions of this master. Cheap to clone.
#[derive(Clone, Default)]
pub struct Roster {
    table: Arc<Mutex<SessionTable>>,
}

impl Roster {
    /// A new session. One that the same key had is ended with a word to stay away for
    /// `retry_after_ms`, and returned with what it still holds. Its place in presence goes over to
    /// the new one, so that a minion that attaches anew is never away; not to one that waits, whose
    /// minion is elsewhere.
    pub fn insert(&self, mut session: Session, retry_after_ms: u64) -> Option<Session> {
        let mut table = self.table.lock();
        let mut replaced = table.take(&session.public_key);
        if let Some(old) = &mut replaced {
            if session.standby.is_none() {
                session.shown = std::mem::take(&mut old.shown);
            }

            let reason = format!("{} attached again: the newer session stays", old.minion);
            let other = ToMinion::OtherAgent { number: session.agent.number };
            let other = old.agent.is_unaware_of(&session.agent).then_some(other);
            old.send_queue
                .end(other.into_iter().chain([ToMinion::Bye { reason, retry_after_ms }]).collect());
        }

        if session.standby.is_some() {
            table.standbys.insert(session.public_key);
        }

        table.by_key.insert(session.public_key, session);
        replaced
    }

    /// The session is accepted from now on; false if it is no longer the one of its key, or has
    /// been ended.
    pub fn accept(&self, key: &PublicKey, id: SessionId, seat: Seat) -> bool {
        let mut table = self.table.lock();
        let Some(session) = table.by_key.get_mut(key).filter(|session| session.id == id) else {
            return false;
        };
        if session.send_queue.is_ended() {
            return false;
        }

        session.seat = Some(seat);
        session.shown = true;
        if session.agent.fanout_error.is_some() {
            table.without_fanout.insert(seat.ordinal.0);
        }

        table.accepted.insert(seat.ordinal.0, *key);
        table.ordinals.insert(seat.ordinal.0);
        table.recent.push_back((seat.given, seat.ordinal.0));
        table.forget_seats(seat.given.saturating_sub(RECENT_MAX));
        true
    }

    /// What the session waits for from now on, if it is still the one of its key. Since when it
    /// does stays as it was.
    pub fn set_standby(&self, key: &PublicKey, id: SessionId, standby: Option<Standby>) {
        let mut table = self.table.lock();
        let Some(session) = table.by_key.get_mut(key).filter(|session| session.id == id) else {
            return;
        };

        let since = session.standby.as_ref().map(|before| before.since);
        let waits = standby.is_some();
        session.standby =
            standby.map(|standby| Standby { since: since.unwrap_or(standby.since), ..standby });
        if waits {
            table.standbys.insert(*key);
        } else {
            table.standbys.remove(key);
        }
    }

    /// What the session's agent says of itself from now on, if the session is still the one of its
    /// key.
    pub fn set_agent(&self, key: &PublicKey, id: SessionId, agent: AgentReport) {
        let mut table = self.table.lock();
        let Some(session) = table.by_key.get_mut(key).filter(|session| session.id == id) else {
            return;
        };

        let lacks_fanout = agent.fanout_error.is_some();
        session.agent = agent;

        let Some(seat) = session.seat else { return };
        if lacks_fanout {
            table.without_fanout.insert(seat.ordinal.0);
        } else {
            table.without_fanout.remove(seat.ordinal.0);
        }
    }

    /// Returns the numbers of the accepted minions that cannot reach the fan-out and need
    /// everything through their sessions.
    pub fn without_fanout(&self) -> RoaringBitmap {
        self.table.lock().without_fanout.clone()
    }

    /// The sessions that wait, and are `wanted`.
    pub fn standbys(&self, wanted: impl Fn(&Standby) -> bool) -> Vec<(PublicKey, Standby)> {
        let table = self.table.lock();
        let session = |key: &PublicKey| {
            let standby =
                table.by_key.get(key)?.standby.as_ref().filter(|standby| wanted(standby))?;
            Some((*key, standby.clone()))
        };
        table.standbys.iter().filter_map(session).collect()
    }

    /// Ends up to `count` sessions that wait, those of minions that work through `spared` last.
    pub fn dismiss_standbys(&self, count: u64, spared: Option<MasterId>, retry_after_ms: u64) {
        let count = cast::saturating::<usize>(count);
        if count == 0 {
            return;
        }

        let mut standbys = self.standbys(|_| true);
        standbys.sort_by_key(|(_, standby)| Some(standby.primary) == spared);

        for (key, standby) in standbys.into_iter().take(count) {
            // Taken out at once, so that the next one that comes does not count it again.
            self.table.lock().standbys.remove(&key);
            let reason = "its place is needed for minions that work through this master".into();
            standby.send_queue.end(vec![ToMinion::Bye { reason, retry_after_ms }]);
        }
    }

    /// The session is over; `None` if it is no longer the one of its key.
    pub fn remove(&self, key: &PublicKey, id: SessionId) -> Option<Session> {
        let mut table = self.table.lock();
        table.by_key.get(key).filter(|session| session.id == id)?;
        table.take(key)
    }

    /// Ends the session of `key` with these last words and forgets it at once.
    pub fn evict(&self, key: &PublicKey, last: Vec<ToMinion>) -> Option<Session> {
        let session = self.table.lock().take(key)?;
        session.send_queue.end(last);
        Some(session)
    }

    /// The session of `key`.
    pub fn get(&self, key: &PublicKey) -> Option<Session> {
        self.table.lock().by_key.get(key).cloned()
    }

    /// The numbers of the accepted minions attached here.
    pub fn ordinals(&self) -> RoaringBitmap {
        self.table.lock().ordinals.clone()
    }

    /// How many of `targets` have an accepted session here.
    pub fn count_of(&self, targets: &RoaringBitmap) -> u64 {
        self.table.lock().ordinals.intersection_len(targets)
    }

    /// The numbers of minions whose seat was given at `since` or later, by the monotonic clock; at
    /// most [`RECENT_MAX`] back. Some of them may have left.
    pub fn seated_since(&self, since: Duration) -> RoaringBitmap {
        let mut table = self.table.lock();
        table.forget_seats(since);
        table.recent.iter().map(|(_, ordinal)| *ordinal).collect()
    }

    /// The accepted sessions among `targets`, with their seats.
    pub fn targeted(&self, targets: &RoaringBitmap) -> Vec<(Seat, SendQueue)> {
        let table = self.table.lock();
        let both = targets & &table.ordinals;
        let session = |ordinal| table.accepted.get(&ordinal).and_then(|key| table.by_key.get(key));
        let seated = both.iter().filter_map(session);
        seated
            .filter_map(|session| session.seat.map(|seat| (seat, session.send_queue.clone())))
            .collect()
    }

    /// The accepted session of the minion with this number.
    pub fn seated(&self, ordinal: Ordinal) -> Option<Session> {
        let table = self.table.lock();
        table.by_key.get(table.accepted.get(&ordinal.0)?).cloned()
    }

    /// The send queues of all accepted sessions.
    pub fn accepted(&self) -> Vec<SendQueue> {
        let table = self.table.lock();
        let sessions = table.accepted.values().filter_map(|key| table.by_key.get(key));
        sessions.map(|session| session.send_queue.clone()).collect()
    }

    /// The send queues of all sessions.
    pub fn everyone(&self) -> Vec<SendQueue> {
        self.table.lock().by_key.values().map(|session| session.send_queue.clone()).collect()
    }

    /// All sessions, by key.
    pub fn list(&self) -> Vec<Session> {
        self.table.lock().by_key.values().cloned().collect()
    }

    /// How many there are.
    pub fn counts(&self) -> Counts {
        let table = self.table.lock();
        let count = |len: usize| cast::saturating::<u64>(len);
        let attached = count(table.by_key.len());
        let accepted = count(table.accepted.len());
        Counts { attached, accepted, standby: count(table.standbys.len()) }
    }
}

impl SessionTable {
    fn forget_seats(&mut self, before: Duration) {
        while self.recent.pop_front_if(|(given, _)| *given < before).is_some() {}
    }

    fn take(&mut self, key: &PublicKey) -> Option<Session> {
        let session = self.by_key.remove(key)?;
        self.standbys.remove(key);

        if let Some(seat) = session.seat
            && self.accepted.get(&seat.ordinal.0) == Some(key)
        {
            self.accepted.remove(&seat.ordinal.0);
            self.ordinals.remove(seat.ordinal.0);
            self.without_fanout.remove(seat.ordinal.0);
        }
        Some(session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogIndex;
    use saltern_wire::mine::{MineEntry, MineStamp};
    use saltern_wire::session::Answer;

    fn session(key: u8, id: u64) -> (Session, QueueReceiver) {
        let (send_queue, drain) = SendQueue::new(CancellationToken::new());
        let session = Session {
            id: SessionId(id),
            minion: MinionId::new("web-1").expect("an id"),
            public_key: PublicKey([key; 32]),
            version: "1".into(),
            agent: AgentReport::default(),
            standby: None,
            since: LogicalTime::ZERO,
            seat: None,
            shown: false,
            send_queue,
        };
        (session, drain)
    }

    fn seat(ordinal: u32) -> Seat {
        Seat {
            ordinal: Ordinal(ordinal),
            capability: Capability([0; 16]),
            given: Duration::ZERO,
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
        assert_eq!((replaced.id, replaced.seat), (SessionId(1), Some(seat(7))));
        assert!(old.is_ended());
        assert!(matches!(old.last_words(), [ToMinion::Bye { retry_after_ms: 5, .. }]));
        assert!(
            roster.remove(&PublicKey([1; 32]), SessionId(1)).is_none(),
            "it is not the one of its key any more"
        );
        assert!(!roster.accept(&PublicKey([1; 32]), SessionId(1), seat(7)));
        assert_eq!(roster.counts(), Counts { attached: 1, accepted: 0, standby: 0 });
        assert!(
            roster.remove(&PublicKey([1; 32]), SessionId(2)).expect("the second").shown,
            "it took the seat over"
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

    #[tokio::test]
    async fn what_waits_is_bounded_in_bytes_and_what_was_read_makes_room() {
        let large = |bytes: usize| {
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

            let result = Ok(Answer::Mine(vec![entry]));
            Arc::new(ToMinion::Reply { sequence: 1, revision: LogIndex(1), result })
        };

        let (session, mut drain) = session(1, 1);
        session.send_queue.push(large(QUEUE_BYTES_MAX));
        assert!(!session.send_queue.is_ended(), "one that nothing waits in front of always fits");
        assert!(!session.send_queue.offer(large(1), Duration::ZERO), "an offer waits for room");

        drain.recv().await.expect("the large one");
        for _ in 0..3 {
            session.send_queue.push(large(QUEUE_BYTES_MAX / 4));
        }

        assert!(!session.send_queue.is_ended() && !session.send_queue.is_unread());
        session.send_queue.push(large(QUEUE_BYTES_MAX / 2));
        assert!(session.send_queue.is_ended() && session.send_queue.is_unread());
        for _ in 0..3 {
            drain.recv().await.expect("what was queued");
        }

        assert_eq!(session.send_queue.0.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn who_was_seated_lately_is_known_for_as_long_as_it_may_not_have_subscribed() {
        let roster = Roster::default();
        let mut drains = Vec::new();
        for number in 1..=90_u8 {
            let (session, drain) = session(number, number.into());
            drains.push(drain);
            roster.insert(session, 0);
            let given = Duration::from_secs(number.into());
            assert!(roster.accept(
                &PublicKey([number; 32]),
                SessionId(number.into()),
                Seat { given, ..seat(number.into()) }
            ));
        }

        assert_eq!(roster.table.lock().recent.len(), 61, "no longer than it matters");
        assert_eq!(
            roster.seated_since(Duration::from_secs(88)),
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
