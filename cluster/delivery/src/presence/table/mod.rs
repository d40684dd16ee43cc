//! The pure half of presence: what one master knows of who is attached where, and what it still
//! owes its peers.
//!
//! **Invariants.** A seat belongs to the master that reported it; news of a master replaces or
//! amends that master's seats only. A delta is taken only on top of exactly the news before it,
//! otherwise a whole list is asked for: a lost message leaves a gap that is noticed, never a seat
//! that stays for ever. Time comes in as an argument (`now`, monotonic).
//!
//! **It refuses** to remember departures of more minions than are accepted: [`Table::forget`] drops
//! those that are gone.

use saltern_consensus::mesh::presence::{AttachRoom, Departure, Heard, PresenceUpdate, Seat};
use saltern_wire::agent::AgentReport;
use saltern_wire::api::Presence as Presentness;
use saltern_wire::cast;
use saltern_wire::{LogicalTime, MasterId, MinionId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a master may be silent before its sessions are called unknown: three of the intervals
/// in which a master with nothing to say says so ([`super::UPDATE_IDLE`]).
pub const SILENT_AFTER: Duration = Duration::from_secs(6);

/// How long a silent master's sessions stay unknown. By then its minions have moved if they could
/// (a frozen master is noticed by them within 20 s), so a minion that is attached nowhere else is
/// disconnected.
pub const LOST_AFTER: Duration = Duration::from_secs(30);

/// Round trips that differ by less count as unchanged: a busy machine alone makes that much. A
/// change is a message to every other master, and thousands of minions measure every few seconds.
const ROUND_TRIP_NOISE_US: u64 = 2_000;

/// Where one minion is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Whereabouts {
    /// Whether it has a session.
    pub presence: Presentness,
    /// The master it is, or was last, attached to.
    pub master: Option<MasterId>,
    /// Since when it is attached there, or has been gone.
    pub since: Option<LogicalTime>,
    /// Its program version, if known.
    pub version: Option<String>,
    /// The shortest of its last few round trips to its master, in microseconds.
    pub round_trip_us: Option<u64>,
    /// What is wrong with its data directory, as it says itself.
    pub trouble: Option<String>,
    /// Why it cannot reach its master's fan-out, as it says itself.
    pub fanout_error: Option<String>,
    /// Why its kernel refuses the configured `tcp_congestion`, if it does.
    pub congestion_refusal: Option<String>,
    /// The job that runs states on it, and how far that has come.
    pub progress: Option<(saltern_wire::JobId, String)>,
}

/// How much of the cluster an answer covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coverage {
    /// Masters whose sessions are known now.
    pub heard: u32,
    /// Masters there are.
    pub all: u32,
}

impl From<Coverage> for saltern_wire::api::Coverage {
    fn from(coverage: Coverage) -> Self {
        Self { masters_heard: coverage.heard, masters_all: coverage.all }
    }
}

/// What changed for the cluster as a whole: which minions came, left, or are attached to another
/// master than before.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change(BTreeMap<MinionId, Step>);

/// Where a minion was attached before and is now. The two differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// `None`: nowhere.
    pub from: Option<MasterId>,
    /// `None`: nowhere.
    pub to: Option<MasterId>,
}

impl Change {
    /// Whether nothing changed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A minion that was at `from` is at `to`. Who goes back to where it was did nothing.
    pub fn note(&mut self, minion: MinionId, from: Option<MasterId>, to: Option<MasterId>) {
        let from = self.0.remove(&minion).map_or(from, |before| before.from);
        if from != to {
            self.0.insert(minion, Step { from, to });
        }
    }

    /// Takes in what changed after this.
    pub fn amend(&mut self, later: Self) {
        for (minion, step) in later.0 {
            self.note(minion, step.from, step.to);
        }
    }

    /// Attached now and not before: who, and where.
    pub fn new(&self) -> impl Iterator<Item = (&MinionId, MasterId)> {
        self.steps().filter_map(|(minion, step)| step.from.is_none().then_some((minion, step.to?)))
    }

    /// Attached before and not now: who, and where it was.
    pub fn lost(&self) -> impl Iterator<Item = (&MinionId, MasterId)> {
        self.steps().filter_map(|(minion, step)| step.to.is_none().then_some((minion, step.from?)))
    }

    /// Attached to another master than before: who, from where, and to where.
    pub fn moved(&self) -> impl Iterator<Item = (&MinionId, MasterId, MasterId)> {
        self.steps().filter_map(|(minion, step)| Some((minion, step.from?, step.to?)))
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = (&MinionId, &Step)> {
        self.0.iter()
    }
}

/// What is known of one other master.
#[derive(Debug, Default)]
struct Peer {
    /// What it could take on.
    room: AttachRoom,
    /// Why its kernel refuses the configured `tcp_congestion`, if it does.
    congestion_refusal: Option<String>,
    /// When it was last heard; from the start of the table until then.
    heard: Duration,
    /// Whether it was heard at all.
    known: bool,
    /// The last news taken from it.
    last: Option<(u64, u64)>,
    /// Its seats.
    seats: BTreeMap<MinionId, Seat>,
    /// What it has yet to be told.
    owed: Owed,
}

/// What a peer has yet to be told by us.
#[derive(Debug, Default)]
struct Owed {
    /// Sequence of the next message.
    sequence: u64,
    /// Whether it took everything up to the changes below.
    synced: bool,
    /// Minions that came or went since.
    changed: BTreeSet<MinionId>,
}

/// Who is attached where, as one master knows it.
#[derive(Debug)]
pub struct Table {
    own: MasterId,
    boot: u64,
    seats: BTreeMap<MinionId, Seat>,
    peers: BTreeMap<MasterId, Peer>,
    gone: BTreeMap<MinionId, (MasterId, LogicalTime)>,
    /// What this master could take on.
    room: AttachRoom,
    /// Why this master's kernel refuses the configured `tcp_congestion`, if it does.
    congestion_refusal: Option<String>,
}

impl Table {
    /// An empty table of the master `own`; `boot` is drawn by the caller.
    pub fn new(own: MasterId, boot: u64) -> Self {
        Self {
            own,
            boot,
            seats: BTreeMap::new(),
            peers: BTreeMap::new(),
            gone: BTreeMap::new(),
            room: AttachRoom::default(),
            congestion_refusal: None,
        }
    }

    /// The other masters are now exactly these. Seats of a master that left the master list go with
    /// it.
    pub fn set_peers(&mut self, masters: &BTreeSet<MasterId>, now: Duration) {
        self.peers.retain(|id, _| masters.contains(id));
        for id in masters.iter().filter(|id| **id != self.own) {
            self.peers.entry(*id).or_insert_with(|| Peer { heard: now, ..Peer::default() });
        }
    }

    /// What this master could take on now; the others hear of it with the next message.
    pub fn set_room(&mut self, room: AttachRoom) {
        self.room = room;
    }

    /// Records why this master's kernel refuses the configured `tcp_congestion`. The others get it
    /// with the next message.
    pub fn set_congestion_refusal(&mut self, refusal: Option<String>) {
        self.congestion_refusal = refusal;
    }

    /// Returns why the kernel of `master` refuses the configured `tcp_congestion`, if that master
    /// has reported so.
    pub fn congestion_refusal_of(&self, master: MasterId) -> Option<String> {
        if master == self.own {
            return self.congestion_refusal.clone();
        }
        self.peers.get(&master)?.congestion_refusal.clone()
    }

    /// What the other masters that answer could take on together.
    pub fn room_of_others(&self, now: Duration) -> AttachRoom {
        let heard =
            self.peers.iter().filter(|(id, _)| self.hears(**id, now)).map(|(_, peer)| peer.room);
        heard.fold(AttachRoom::default(), |sum, room| AttachRoom {
            rate: sum.rate.saturating_add(room.rate),
            burst: sum.burst.saturating_add(room.burst),
        })
    }

    /// A minion is attached here. Answers what changed for the cluster.
    pub fn attach(&mut self, seat: Seat) -> Change {
        let minion = seat.minion.clone();
        let from = self.holder(&minion);
        self.gone.remove(&minion);
        self.seats.insert(minion.clone(), seat);
        self.owe(&minion);
        let mut change = Change::default();
        change.note(minion, from, Some(self.own));
        change
    }

    /// A minion is no longer attached here.
    pub fn detach(&mut self, minion: &MinionId, at: LogicalTime) -> Change {
        let mut change = Change::default();
        if self.seats.remove(minion).is_some() {
            self.owe(minion);
            self.leave(Some(self.own), self.own, minion, at, &mut change);
        }
        change
    }

    /// A minion that is attached here measured a round trip. The others hear of it with the next
    /// message, if it says anything new.
    pub fn note_round_trip(&mut self, minion: &MinionId, round_trip_us: u64) {
        let Some(seat) = self.seats.get_mut(minion) else { return };
        if seat.round_trip_us.is_none_or(|before| is_other_round_trip(before, round_trip_us)) {
            seat.round_trip_us = Some(round_trip_us);
            self.owe(minion);
        }
    }

    /// Keeps what the agent of a minion that is attached here says of itself; whether that is news.
    pub fn note_agent(&mut self, minion: &MinionId, agent: &AgentReport) -> bool {
        let Some(seat) = self.seats.get_mut(minion).filter(|seat| seat.agent != *agent) else {
            return false;
        };
        seat.agent = agent.clone();
        self.owe(minion);
        true
    }

    /// The agents that work as `minion` through other masters that answer.
    pub fn agents_elsewhere(&self, minion: &MinionId, now: Duration) -> Vec<AgentReport> {
        let heard = self.peers.values().filter(|peer| is_heard(peer, now));
        heard.filter_map(|peer| Some(peer.seats.get(minion)?.agent.clone())).collect()
    }

    /// Takes `update` from `from`.
    pub fn handle_update(
        &mut self,
        from: MasterId,
        update: PresenceUpdate,
        now: Duration,
    ) -> (Heard, Change) {
        let mut change = Change::default();
        let Some(peer) = self.peers.get_mut(&from) else { return (Heard::Gap, change) };
        peer.heard = now;
        peer.known = true;
        peer.room = update.room;
        peer.congestion_refusal = update.congestion_refusal;
        let follows = peer
            .last
            .is_some_and(|(boot, last)| boot == update.boot && update.sequence == last + 1);
        if !update.whole && !follows {
            // Its seats stay as they were; the whole list that now follows corrects them.
            return (Heard::Gap, change);
        }

        peer.last = Some((update.boot, update.sequence));
        let mut left = update.departed;
        if update.whole {
            let listed: BTreeSet<&MinionId> =
                update.attached.iter().map(|seat| &seat.minion).collect();
            let latest = update.attached.iter().map(|seat| seat.since).max().unwrap_or_default();
            let unlisted = peer.seats.values().filter(|seat| !listed.contains(&seat.minion));
            left.extend(
                unlisted.map(|seat| Departure {
                    minion: seat.minion.clone(),
                    at: seat.since.max(latest),
                }),
            );
        }

        for seat in update.attached {
            let minion = seat.minion.clone();
            let before = self.holder(&minion);
            self.gone.remove(&minion);
            if let Some(peer) = self.peers.get_mut(&from) {
                peer.seats.insert(minion.clone(), seat);
            }

            let after = self.holder(&minion);
            change.note(minion, before, after);
        }

        for Departure { minion, at } in left {
            let before = self.holder(&minion);
            if self.peers.get_mut(&from).is_some_and(|peer| peer.seats.remove(&minion).is_some()) {
                self.leave(before, from, &minion, at, &mut change);
            }
        }

        (Heard::Taken, change)
    }

    /// The next message to `to`: only what it lacks, `None` if there is no such peer. Empty if it
    /// lacks nothing, which still says that this master lives. The caller reports the outcome with
    /// [`Table::handle_heard`].
    pub fn poll_update(&mut self, to: MasterId) -> Option<PresenceUpdate> {
        let boot = self.boot;
        let gone = &self.gone;
        let seats = &self.seats;
        let owed = &mut self.peers.get_mut(&to)?.owed;
        owed.sequence += 1;
        let whole = !owed.synced;
        let changed = std::mem::take(&mut owed.changed);
        let attached = if whole {
            seats.values().cloned().collect()
        } else {
            changed.iter().filter_map(|minion| seats.get(minion).cloned()).collect()
        };
        let departed = changed.iter().filter(|minion| !seats.contains_key(minion)).map(|minion| {
            let at = gone.get(minion).map(|(_, at)| *at).unwrap_or_default();
            Departure { minion: minion.clone(), at }
        });

        let departed = departed.collect();
        let room = self.room;
        let congestion_refusal = self.congestion_refusal.clone();
        Some(PresenceUpdate {
            boot,
            sequence: owed.sequence,
            whole,
            attached,
            departed,
            room,
            congestion_refusal,
        })
    }

    /// What became of the last message to `to`; `None` if it is not known to have arrived.
    pub fn handle_heard(&mut self, to: MasterId, heard: Option<Heard>) {
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.owed.synced = heard == Some(Heard::Taken);
        }
    }

    /// The other masters.
    pub fn peers(&self) -> Vec<MasterId> {
        self.peers.keys().copied().collect()
    }

    /// The other masters that have yet to be told of a change.
    pub fn owing(&self) -> Vec<MasterId> {
        self.peers
            .iter()
            .filter(|(_, peer)| !peer.owed.changed.is_empty())
            .map(|(id, _)| *id)
            .collect()
    }

    /// The next message to every peer is whole: repairs whatever else went wrong.
    pub fn resync(&mut self) {
        for peer in self.peers.values_mut() {
            peer.owed.synced = false;
        }
    }

    /// Gives up on the sessions of masters that have been silent for [`LOST_AFTER`]: a minion that
    /// is attached nowhere else has left, as of `at`. A master that comes back is asked for its
    /// whole list.
    pub fn poll_lost(&mut self, now: Duration, at: LogicalTime) -> Change {
        let mut change = Change::default();
        let lost = |(_, peer): &(&MasterId, &mut Peer)| {
            !peer.seats.is_empty() && now.saturating_sub(peer.heard) >= LOST_AFTER
        };
        let mut left = Vec::new();
        for (id, peer) in self.peers.iter_mut().filter(lost) {
            peer.last = None;
            left.extend(peer.seats.keys().map(|minion| (*id, minion.clone())));
        }

        for (master, minion) in left {
            let before = self.holder(&minion);
            if let Some(peer) = self.peers.get_mut(&master) {
                peer.seats.remove(&minion);
            }
            self.leave(before, master, &minion, at, &mut change);
        }

        change
    }

    /// Forgets departures of minions that are no longer accepted.
    pub fn forget(&mut self, accepted: impl Fn(&MinionId) -> bool) {
        self.gone.retain(|minion, _| accepted(minion));
    }

    /// Where `minion` is.
    pub fn where_is(&self, minion: &MinionId, now: Duration) -> Whereabouts {
        let at = |presence, master, seat: &Seat| Whereabouts {
            presence,
            master: Some(master),
            since: Some(seat.since),
            version: Some(seat.version.clone()),
            round_trip_us: seat.round_trip_us,
            trouble: seat.agent.trouble.clone(),
            fanout_error: seat.agent.fanout_error.clone(),
            congestion_refusal: seat.agent.congestion_refusal.clone(),
            progress: seat.agent.progress.clone(),
        };

        if let Some(seat) = self.seats.get(minion) {
            return at(Presentness::Connected, self.own, seat);
        }

        let seated = self
            .peers
            .iter()
            .filter_map(|(id, peer)| peer.seats.get(minion).map(|seat| (*id, peer, seat)));
        let newest = |(_, _, seat): &(MasterId, &Peer, &Seat)| seat.since;
        let heard = seated.clone().filter(|(_, peer, _)| is_heard(peer, now)).max_by_key(newest);
        if let Some((id, _, seat)) = heard {
            return at(Presentness::Connected, id, seat);
        }
        if let Some((id, _, seat)) = seated.max_by_key(newest) {
            return at(Presentness::Unknown, id, seat);
        }

        // Attached to no master that was heard: it may be at one that was not, for as long as that
        // one counts.
        let hidden =
            |peer: &Peer| !is_heard(peer, now) && now.saturating_sub(peer.heard) < LOST_AFTER;
        let unknown = self.peers.values().any(hidden);
        let last = self.gone.get(minion);
        Whereabouts {
            presence: if unknown { Presentness::Unknown } else { Presentness::Disconnected },
            master: last.map(|(master, _)| *master),
            since: last.map(|(_, at)| *at),
            version: None,
            round_trip_us: None,
            trouble: None,
            fanout_error: None,
            congestion_refusal: None,
            progress: None,
        }
    }

    /// Whether `master` answers: this one does.
    pub fn hears(&self, master: MasterId, now: Duration) -> bool {
        master == self.own || self.peers.get(&master).is_some_and(|peer| is_heard(peer, now))
    }

    /// How many sessions `master` has told of.
    pub fn sessions_of(&self, master: MasterId) -> Option<u64> {
        let seats = if master == self.own { &self.seats } else { &self.peers.get(&master)?.seats };
        u64::try_from(seats.len()).ok()
    }

    /// How much of the cluster is known.
    pub fn coverage(&self, now: Duration) -> Coverage {
        let heard = self.peers.values().filter(|peer| is_heard(peer, now)).count();
        let count = |peers: usize| cast::saturating::<u32>(peers + 1);
        Coverage { heard: count(heard), all: count(self.peers.len()) }
    }

    /// Every minion with a seat on a master that answers.
    pub fn connected(&self, now: Duration) -> BTreeSet<MinionId> {
        let peers = self
            .peers
            .values()
            .filter(|peer| is_heard(peer, now))
            .flat_map(|peer| peer.seats.keys());
        self.seats.keys().chain(peers).cloned().collect()
    }

    /// The master that a minion works through, as far as reported: this one, or else the one with
    /// the newest session.
    fn holder(&self, minion: &MinionId) -> Option<MasterId> {
        if self.seats.contains_key(minion) {
            return Some(self.own);
        }
        let seated =
            self.peers.iter().filter_map(|(id, peer)| Some((peer.seats.get(minion)?.since, *id)));
        seated.max().map(|(_, id)| id)
    }

    /// `minion` has no seat with `master` any more; it was at `before`.
    fn leave(
        &mut self,
        before: Option<MasterId>,
        master: MasterId,
        minion: &MinionId,
        at: LogicalTime,
        change: &mut Change,
    ) {
        let after = self.holder(minion);
        if after.is_none() {
            self.gone.insert(minion.clone(), (master, at));
        }
        change.note(minion.clone(), before, after);
    }

    fn owe(&mut self, minion: &MinionId) {
        for peer in self.peers.values_mut() {
            peer.owed.changed.insert(minion.clone());
        }
    }
}

/// Whether a round trip says something else than the one before: by a quarter and more, and by more
/// than a machine's noise.
fn is_other_round_trip(before_us: u64, now_us: u64) -> bool {
    let apart = before_us.abs_diff(now_us);
    apart >= ROUND_TRIP_NOISE_US && apart.saturating_mul(4) >= before_us
}

fn is_heard(peer: &Peer, now: Duration) -> bool {
    peer.known && now.saturating_sub(peer.heard) < SILENT_AFTER
}

#[cfg(test)]
mod tests;
