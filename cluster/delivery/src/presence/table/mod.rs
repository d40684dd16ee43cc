//! The presence logic, without I/O: one master's view of which minion is attached where, and the
//! updates that it still has to send to its peers.
//!
//! Each record of a minion's session belongs to the master that reported it, and an update from a
//! master changes only that master's records. A delta is accepted only if it directly follows the
//! previous update. Otherwise the receiver requests a full list, so a lost message never leaves a
//! stale session behind. The monotonic time is passed in as `now`.
//!
//! Departures are remembered only for accepted minions. [`PresenceTable::forget`] drops the others.

use roaring::RoaringBitmap;
use saltern_api_types::Presence as Presentness;
use saltern_consensus::mesh::presence::{
    AttachCapacity, AttachedMinion, Departure, PresenceAck, PresenceUpdate,
};
use saltern_wire::agent::IgnoreCause;
use saltern_wire::agent::{AgentReport, MinionProblems};
use saltern_wire::cast;
use saltern_wire::io::TransportStatus;
use saltern_wire::stock::StockReport;
use saltern_wire::{LogicalTime, MasterId, MinionId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time without a presence update after which a master's sessions count as unknown. It is three
/// times the interval at which idle masters send updates ([`super::UPDATE_IDLE`]).
pub const SILENT_AFTER: Duration = Duration::from_secs(6);

/// The time without a presence update after which a master's sessions count as lost. Minions notice
/// a frozen master within 20 s, so they have moved by then if they could. A minion that is attached
/// nowhere else is then considered disconnected.
pub const LOST_AFTER: Duration = Duration::from_secs(30);

/// The smallest change in a minion's round-trip time, in microseconds, that is reported to peers. A
/// busy machine alone causes this much jitter. Each report goes to every other master, and
/// thousands of minions measure every minute.
const ROUND_TRIP_NOISE_US: u64 = 2_000;

/// The connection status of one minion, with the details of its session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MinionPresence {
    /// Whether the minion is connected, disconnected or of unknown status.
    pub presence: Presentness,
    /// The master that the minion is attached to, or was last attached to.
    pub master: Option<MasterId>,
    /// The cluster time at which the minion attached to that master, or detached from it.
    pub since: Option<LogicalTime>,
    /// The version of the minion's agent, if known.
    pub version: Option<String>,
    /// The shortest of the minion's last few round trips to its master, in microseconds.
    pub round_trip_us: Option<u64>,
    /// The problem that the minion reports with its data directory, if any.
    pub trouble: Option<String>,
    /// The reason why the minion cannot reach its master's broadcast (fan-out) socket, if it
    /// reports one.
    pub fanout_error: Option<String>,
    /// The transport of the minion's session, if it is connected.
    pub transport: Option<TransportStatus>,
    /// The numbers of the minion's own schedules and beacons that do not work.
    pub problems: MinionProblems,
    /// The reason why the minion's kernel rejects the configured `tcp_congestion`, if it does.
    pub congestion_refusal: Option<String>,
    /// The job that is running states on the minion, with a description of its progress.
    pub progress: Option<(saltern_wire::JobId, String)>,
    /// The reboot that the minion announced last, even if it has disconnected since.
    pub reboot: Option<AnnouncedReboot>,
    /// The latest jobs that the minion has ignored, each with the cause.
    pub ignored: Vec<(saltern_wire::JobId, IgnoreCause)>,
}

impl MinionPresence {
    /// Returns why the minion has ignored the job `jid`, or `None` if it reports no such thing.
    pub fn ignore_cause(&self, jid: saltern_wire::JobId) -> Option<IgnoreCause> {
        self.ignored.iter().find(|(ignored, _)| *ignored == jid).map(|(_, cause)| *cause)
    }
}

/// The job for which a host reboots, and the time in milliseconds that it may take to come back.
type AnnouncedReboot = (saltern_wire::JobId, u64);

/// The share of the cluster's masters whose lists of connected minions are up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coverage {
    /// The number of masters whose sessions are currently known, including this one.
    pub responsive: u32,
    /// The total number of masters.
    pub all: u32,
}

impl From<Coverage> for saltern_api_types::Coverage {
    fn from(coverage: Coverage) -> Self {
        Self { masters_heard: coverage.responsive, masters_all: coverage.all }
    }
}

/// A set of net presence changes in the cluster: minions that connected, disconnected or moved to
/// another master.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PresenceChange(BTreeMap<MinionId, PresenceTransition>);

/// One minion's transition from one master to another. The two sides always differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PresenceTransition {
    /// The master that the minion was attached to before, or `None` if it was disconnected.
    pub from: Option<MasterId>,
    /// The master that the minion is attached to now, or `None` if it is disconnected.
    pub to: Option<MasterId>,
}

impl PresenceChange {
    /// Returns whether no minion's presence changed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records that `minion` went from the master `from` to the master `to`, where `None` means
    /// disconnected. This merges with an earlier transition, so a minion that returns to its
    /// original master is removed from the set.
    pub fn note(&mut self, minion: MinionId, from: Option<MasterId>, to: Option<MasterId>) {
        let from = self.0.remove(&minion).map_or(from, |before| before.from);
        if from != to {
            self.0.insert(minion, PresenceTransition { from, to });
        }
    }

    /// Merges the changes in `later`, which happened after these, into this set.
    pub fn merge(&mut self, later: Self) {
        for (minion, step) in later.0 {
            self.note(minion, step.from, step.to);
        }
    }

    /// Returns the minions that became connected, each with its master.
    pub fn arrived(&self) -> impl Iterator<Item = (&MinionId, MasterId)> {
        self.steps().filter_map(|(minion, step)| step.from.is_none().then_some((minion, step.to?)))
    }

    /// Returns the minions that became disconnected, each with its former master.
    pub fn lost(&self) -> impl Iterator<Item = (&MinionId, MasterId)> {
        self.steps().filter_map(|(minion, step)| step.to.is_none().then_some((minion, step.from?)))
    }

    /// Returns the minions that changed masters, as `(minion, old master, new master)`.
    pub fn moved(&self) -> impl Iterator<Item = (&MinionId, MasterId, MasterId)> {
        self.steps().filter_map(|(minion, step)| Some((minion, step.from?, step.to?)))
    }

    /// Records the transition that the start or the end of `session` has caused. A stock minion
    /// moves only in failover mode. Otherwise it has just gained or lost one of its masters.
    fn note_session(
        &mut self,
        session: &AttachedMinion,
        from: Option<MasterId>,
        to: Option<MasterId>,
    ) {
        let uses_several = session
            .agent
            .stock
            .is_some_and(|stock| stock.config.is_none_or(|config| !config.failover));
        if !uses_several || from.is_none() || to.is_none() {
            self.note(session.minion.clone(), from, to);
        }
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = (&MinionId, &PresenceTransition)> {
        self.0.iter()
    }
}

/// This master's presence data about one other master.
#[derive(Debug, Default)]
struct Peer {
    /// The rate and burst at which the peer can accept more minions.
    attach_capacity: AttachCapacity,
    /// The reason why the peer's kernel rejects the configured `tcp_congestion`, if it does.
    congestion_refusal: Option<String>,
    /// The monotonic time of the peer's last update. Before the first update, it is the time at
    /// which the peer was added to the table.
    last_update_at: Duration,
    /// Whether any update was ever received from the peer.
    has_reported: bool,
    /// The monotonic time of the peer's first update since it was last silent.
    responsive_since: Duration,
    /// The boot id (a random id of the peer's process) and the sequence number of the last update
    /// that was accepted from the peer.
    last_accepted: Option<(u64, u64)>,
    /// The sessions of the minions that are attached to the peer.
    sessions: BTreeMap<MinionId, AttachedMinion>,
    /// The changes that this master has yet to send to the peer.
    outgoing: OutgoingUpdates,
}

/// The state of the stream of presence updates that this master sends to one peer.
#[derive(Debug, Default)]
struct OutgoingUpdates {
    /// The sequence number of the last update that was built for the peer.
    sequence: u64,
    /// Whether the peer accepted the previous update. If not, the next update is a full list.
    synced: bool,
    /// Whether the previous update got no response.
    is_unreachable: bool,
    /// The minions whose session at this master changed since the previous update.
    changed: BTreeSet<MinionId>,
    /// The minions that detached from this master since the previous update. The table's
    /// `departures` lacks those that still have a session at another master.
    detached: BTreeMap<MinionId, Departure>,
}

/// One master's view of which minion is attached to which master.
#[derive(Debug)]
pub struct PresenceTable {
    own: MasterId,
    /// A random id of this run of the master, by which peers detect a restart.
    boot: u64,
    /// The sessions of the minions that are attached to this master.
    sessions: BTreeMap<MinionId, AttachedMinion>,
    peers: BTreeMap<MasterId, Peer>,
    /// The last master, the departure time and the announced reboot of each disconnected minion.
    departures: BTreeMap<MinionId, (MasterId, LogicalTime, Option<AnnouncedReboot>)>,
    /// The ordinals of this master's minions that a peer has reported too, and whose sessions have
    /// not been told yet.
    duplicates: RoaringBitmap,
    /// The rate and burst at which this master can accept more minions.
    attach_capacity: AttachCapacity,
    /// The reason why this master's kernel rejects the configured `tcp_congestion`, if it does.
    congestion_refusal: Option<String>,
}

impl PresenceTable {
    /// Creates an empty table for the master `own`. `boot` is a random number that identifies this
    /// run of the master, so that peers can detect a restart.
    pub fn new(own: MasterId, boot: u64) -> Self {
        Self {
            own,
            boot,
            sessions: BTreeMap::new(),
            peers: BTreeMap::new(),
            departures: BTreeMap::new(),
            duplicates: RoaringBitmap::new(),
            attach_capacity: AttachCapacity::default(),
            congestion_refusal: None,
        }
    }

    /// Replaces the set of peers with `masters`, ignoring this master. The sessions of a removed
    /// master are dropped with it.
    pub fn set_peers(&mut self, masters: &BTreeSet<MasterId>, now: Duration) {
        self.peers.retain(|id, _| masters.contains(id));
        for id in masters.iter().filter(|id| **id != self.own) {
            self.peers
                .entry(*id)
                .or_insert_with(|| Peer { last_update_at: now, ..Peer::default() });
        }
    }

    /// Sets the rate and burst at which this master can accept more minions. Peers receive the
    /// values with the next update.
    pub fn set_attach_capacity(&mut self, capacity: AttachCapacity) {
        self.attach_capacity = capacity;
    }

    /// Records why this master's kernel refuses the configured `tcp_congestion`. The other masters
    /// receive the reason with the next presence update.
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

    /// Returns the total rate and burst at which the other responsive masters can accept more
    /// minions. They have a queue if any of them has, and are full if all of them are.
    pub fn attach_capacity_of_peers(&self, now: Duration) -> AttachCapacity {
        let capacities = self
            .peers
            .iter()
            .filter(|(id, _)| self.is_responsive(**id, now))
            .map(|(_, peer)| peer.attach_capacity);
        let total = capacities.reduce(|sum, capacity| AttachCapacity {
            rate: sum.rate.saturating_add(capacity.rate),
            burst: sum.burst.saturating_add(capacity.burst),
            has_queue: sum.has_queue || capacity.has_queue,
            is_full: sum.is_full && capacity.is_full,
        });
        total.unwrap_or_default()
    }

    /// Records that a minion has attached to this master, and returns the resulting change in the
    /// cluster's presence.
    pub fn attach(&mut self, session: AttachedMinion) -> PresenceChange {
        let minion = session.minion.clone();
        let from = self.master_of(&minion);
        let mut change = PresenceChange::default();
        change.note_session(&session, from, Some(self.own));

        self.departures.remove(&minion);
        self.sessions.insert(minion.clone(), session);
        self.mark_changed(&minion);
        change
    }

    /// Records that `minion` detached from this master at cluster time `at`, and returns the
    /// resulting change in the cluster's presence.
    pub fn detach(&mut self, minion: &MinionId, at: LogicalTime) -> PresenceChange {
        let mut change = PresenceChange::default();
        if let Some(session) = self.sessions.remove(minion) {
            self.mark_changed(minion);
            let departure = Departure { minion: minion.clone(), at, reboot: session.agent.reboot };
            for peer in self.peers.values_mut() {
                peer.outgoing.detached.insert(minion.clone(), departure.clone());
            }
            self.record_departure(Some(self.own), self.own, &session, at, &mut change);
        }
        change
    }

    /// Records the round-trip time, in microseconds, that an attached minion measured. The value is
    /// stored and sent to peers only if it differs significantly from the previous one.
    pub fn note_round_trip(&mut self, minion: &MinionId, round_trip_us: u64) {
        let Some(session) = self.sessions.get_mut(minion) else { return };
        if session.round_trip_us.is_none_or(|before| round_trip_changed(before, round_trip_us)) {
            session.round_trip_us = Some(round_trip_us);
            self.mark_changed(minion);
        }
    }

    /// Stores the status that an attached minion's agent reports. Returns whether the status
    /// changed, which is `false` if the minion is not attached to this master.
    pub fn note_agent(&mut self, minion: &MinionId, agent: &AgentReport) -> bool {
        let Some(session) = self.sessions.get_mut(minion).filter(|session| session.agent != *agent)
        else {
            return false;
        };
        session.agent = agent.clone();
        self.mark_changed(minion);
        true
    }

    /// Returns the status reports of the agents that are attached as `minion` to other responsive
    /// masters.
    pub fn agents_elsewhere(&self, minion: &MinionId, now: Duration) -> Vec<AgentReport> {
        let responsive = self.peers.values().filter(|peer| has_recent_update(peer, now));
        responsive.filter_map(|peer| Some(peer.sessions.get(minion)?.agent.clone())).collect()
    }

    /// Returns the ordinals of this master's minions that a peer has reported too since the last
    /// call. Stock minions are left out, because they may use several masters at once.
    pub fn take_duplicates(&mut self) -> RoaringBitmap {
        std::mem::take(&mut self.duplicates)
    }

    /// Returns whether `minion` is also attached to a responsive master with a lower id.
    pub fn is_at_lower_master(&self, minion: &MinionId, now: Duration) -> bool {
        let mut lower = self.peers.range(..self.own).map(|(_, peer)| peer);
        lower.any(|peer| has_recent_update(peer, now) && peer.sessions.contains_key(minion))
    }

    /// Applies a presence update from the master `from`. Returns the response for the sender and
    /// the resulting change in the cluster's presence.
    ///
    /// The response reports a gap if the sender is not a known peer, or if the update is a delta
    /// that does not directly follow the last accepted one. The sender then sends a full list.
    pub fn handle_update(
        &mut self,
        from: MasterId,
        update: PresenceUpdate,
        now: Duration,
    ) -> (PresenceAck, PresenceChange) {
        let mut change = PresenceChange::default();
        let Some(peer) = self.peers.get_mut(&from) else { return (PresenceAck::Gap, change) };
        if !has_recent_update(peer, now) {
            peer.responsive_since = now;
        }
        peer.last_update_at = now;
        peer.has_reported = true;
        peer.attach_capacity = update.attach_capacity;
        peer.congestion_refusal = update.congestion_refusal;

        // An update is either a full list or a delta. A delta is valid only directly
        // after the previous update from the same run of the sender (`boot`).
        let is_in_sequence = peer
            .last_accepted
            .is_some_and(|(boot, last)| boot == update.boot && update.sequence == last + 1);
        if !update.is_full_list && !is_in_sequence {
            // Keep the peer's sessions as they are, until the full list corrects them.
            return (PresenceAck::Gap, change);
        }

        peer.last_accepted = Some((update.boot, update.sequence));

        // A full list also implies that every minion missing from it has left. The exact time is
        // unknown, so use the newest attach time as an estimate.
        let mut departures = update.departed;
        if update.is_full_list {
            let listed: BTreeSet<&MinionId> =
                update.attached.iter().map(|session| &session.minion).collect();
            let latest =
                update.attached.iter().map(|session| session.since).max().unwrap_or_default();
            let unlisted =
                peer.sessions.values().filter(|session| !listed.contains(&session.minion));
            departures.extend(unlisted.map(|session| Departure {
                minion: session.minion.clone(),
                at: session.since.max(latest),
                reboot: session.agent.reboot,
            }));
        }

        // Add the new and changed sessions to this master's record of the sender's sessions, and
        // then remove the ended ones.
        for session in update.attached {
            let minion = session.minion.clone();
            let before = self.master_of(&minion);
            self.departures.remove(&minion);
            if session.agent.stock.is_none() && self.sessions.contains_key(&minion) {
                self.duplicates.insert(session.ordinal.0);
            }
            if let Some(peer) = self.peers.get_mut(&from) {
                peer.sessions.insert(minion.clone(), session.clone());
            }

            let after = self.master_of(&minion);
            change.note_session(&session, before, after);
        }

        for Departure { minion, at, reboot } in departures {
            let before = self.master_of(&minion);
            let peer = self.peers.get_mut(&from);
            if let Some(mut session) = peer.and_then(|peer| peer.sessions.remove(&minion)) {
                session.agent.reboot = reboot;
                self.record_departure(before, from, &session, at, &mut change);
            }
        }

        (PresenceAck::Taken, change)
    }

    /// Builds the next presence update for the master `to`, or returns `None` if it is not a peer.
    ///
    /// The update is a delta if the peer accepted the previous one, and a full list otherwise. An
    /// empty delta still shows that this master is alive. The caller must report the outcome with
    /// [`PresenceTable::handle_ack`].
    pub fn poll_update(&mut self, to: MasterId) -> Option<PresenceUpdate> {
        let boot = self.boot;
        let sessions = &self.sessions;
        let outgoing = &mut self.peers.get_mut(&to)?.outgoing;
        outgoing.sequence += 1;

        // A peer that is out of sync gets all sessions, and any other only the changed ones.
        let is_full_list = !outgoing.synced;
        let changed = std::mem::take(&mut outgoing.changed);
        let attached = if is_full_list {
            sessions.values().cloned().collect()
        } else {
            changed.iter().filter_map(|minion| sessions.get(minion).cloned()).collect()
        };

        // A minion that detached has departed, unless it has attached here again.
        let departed = std::mem::take(&mut outgoing.detached)
            .into_values()
            .filter(|departure| !sessions.contains_key(&departure.minion))
            .collect();

        // The update also says how many more minions can attach here.
        let attach_capacity = self.attach_capacity;
        let congestion_refusal = self.congestion_refusal.clone();
        Some(PresenceUpdate {
            boot,
            sequence: outgoing.sequence,
            is_full_list,
            attached,
            departed,
            attach_capacity,
            congestion_refusal,
        })
    }

    /// Records the response of the master `to` to the last presence update. `None` means that the
    /// update is not known to have arrived. Unless the update was accepted, the next one is a full
    /// list.
    pub fn handle_ack(&mut self, to: MasterId, ack: Option<PresenceAck>) {
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.outgoing.synced = ack == Some(PresenceAck::Taken);
            peer.outgoing.is_unreachable = ack.is_none();
        }
    }

    /// Returns the ids of the other masters.
    pub fn peers(&self) -> Vec<MasterId> {
        self.peers.keys().copied().collect()
    }

    /// Returns the other masters for which there are unsent changes. A master that is unreachable
    /// is left out, because each attempt would copy the full list just while its minions arrive
    /// here.
    pub fn peers_with_unsent_changes(&self) -> Vec<MasterId> {
        self.peers
            .iter()
            .filter(|(_, peer)| !peer.outgoing.changed.is_empty() && !peer.outgoing.is_unreachable)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Makes the next update to every peer a full list, which repairs any undetected divergence.
    pub fn resync(&mut self) {
        for peer in self.peers.values_mut() {
            peer.outgoing.synced = false;
        }
    }

    /// Drops the sessions of masters that have been silent for [`LOST_AFTER`], and returns the
    /// resulting change. A minion that is attached nowhere else is recorded as disconnected at
    /// cluster time `at`. If such a master returns, it has to send a full list.
    pub fn poll_lost(&mut self, now: Duration, at: LogicalTime) -> PresenceChange {
        let mut change = PresenceChange::default();
        let is_lost = |(_, peer): &(&MasterId, &mut Peer)| {
            !peer.sessions.is_empty() && now.saturating_sub(peer.last_update_at) >= LOST_AFTER
        };
        let mut lost_sessions = Vec::new();
        for (id, peer) in self.peers.iter_mut().filter(is_lost) {
            peer.last_accepted = None;
            lost_sessions.extend(peer.sessions.keys().map(|minion| (*id, minion.clone())));
        }

        for (master, minion) in lost_sessions {
            let before = self.master_of(&minion);
            let peer = self.peers.get_mut(&master);
            if let Some(session) = peer.and_then(|peer| peer.sessions.remove(&minion)) {
                self.record_departure(before, master, &session, at, &mut change);
            }
        }

        change
    }

    /// Forgets the departures of minions for which `accepted` returns false.
    pub fn forget(&mut self, accepted: impl Fn(&MinionId) -> bool) {
        self.departures.retain(|minion, _| accepted(minion));
    }

    /// Returns whether `minion` is connected, to which master, and the details of its session. The
    /// status is unknown if the minion is, or could be, attached to a master that recently fell
    /// silent.
    pub fn where_is(&self, minion: &MinionId, now: Duration) -> MinionPresence {
        let from_session = |presence, master, session: &AttachedMinion| MinionPresence {
            presence,
            master: Some(master),
            since: Some(session.since),
            version: Some(session.version.clone()),
            round_trip_us: session.round_trip_us,
            trouble: session.agent.trouble.clone(),
            fanout_error: session.agent.fanout_error.clone(),
            transport: Some(session.agent.transport.clone()),
            problems: session.agent.problems,
            congestion_refusal: session.agent.congestion_refusal.clone(),
            progress: session.agent.progress.clone(),
            reboot: session.agent.reboot,
            ignored: session.agent.ignored.clone(),
        };

        // Prefer the newest session at a responsive peer to any session at a silent one.
        let peer_sessions = self
            .peers
            .iter()
            .filter_map(|(id, peer)| peer.sessions.get(minion).map(|session| (*id, peer, session)));
        let attach_time = |(_, _, session): &(MasterId, &Peer, &AttachedMinion)| session.since;
        let responsive = peer_sessions
            .clone()
            .filter(|(_, peer, _)| has_recent_update(peer, now))
            .max_by_key(attach_time);

        // A session at this master comes first, unless the minion has left it unnoticed. Only a
        // stock minion uses several masters at once.
        let is_stale = |own: &AttachedMinion| {
            own.agent.stock.is_none()
                && responsive.is_some_and(|(_, _, other)| other.since > own.since)
        };
        if let Some(session) = self.sessions.get(minion).filter(|own| !is_stale(own)) {
            return from_session(Presentness::Connected, self.own, session);
        }
        if let Some((id, _, session)) = responsive {
            return from_session(Presentness::Connected, id, session);
        }
        if let Some((id, _, session)) = peer_sessions.max_by_key(attach_time) {
            return from_session(Presentness::Unknown, id, session);
        }

        // No master has reported the minion. It could still be attached to a silent master, unless
        // that master has been silent long enough to count as lost.
        let is_recently_silent = |peer: &Peer| {
            !has_recent_update(peer, now) && now.saturating_sub(peer.last_update_at) < LOST_AFTER
        };
        let unknown = self.peers.values().any(is_recently_silent);
        let departure = self.departures.get(minion);
        MinionPresence {
            presence: if unknown { Presentness::Unknown } else { Presentness::Disconnected },
            master: departure.map(|(master, _, _)| *master),
            since: departure.map(|(_, departed_at, _)| *departed_at),
            version: None,
            round_trip_us: None,
            trouble: None,
            fanout_error: None,
            transport: None,
            problems: MinionProblems::default(),
            congestion_refusal: None,
            progress: None,
            reboot: departure.and_then(|(_, _, reboot)| *reboot),
            ignored: Vec::new(),
        }
    }

    /// Returns whether `master` is this master or has recently sent a presence update.
    pub fn is_responsive(&self, master: MasterId, now: Duration) -> bool {
        master == self.own
            || self.peers.get(&master).is_some_and(|peer| has_recent_update(peer, now))
    }

    /// Returns the number of sessions that `master` last reported, or `None` if it is not a known
    /// master.
    pub fn sessions_of(&self, master: MasterId) -> Option<u64> {
        let seats =
            if master == self.own { &self.sessions } else { &self.peers.get(&master)?.sessions };
        u64::try_from(seats.len()).ok()
    }

    /// Returns the number of stock minions among the sessions that `master` last reported,
    /// counting only those whose status `matches`.
    pub fn count_stock_sessions(
        &self,
        master: MasterId,
        matches: impl Fn(&StockReport) -> bool,
    ) -> u64 {
        let sessions = self.attached_to(master);
        sessions.filter_map(|session| session.agent.stock).filter(matches).count() as u64
    }

    /// Returns the number of stock minions that are attached both to `master` and to another
    /// responsive master.
    pub fn shared_sessions_of(&self, master: MasterId, now: Duration) -> u64 {
        let is_shared = |session: &&AttachedMinion| {
            self.stock_reports(&session.minion, now).keys().any(|other| *other != master)
        };
        self.attached_to(master).filter(is_shared).count() as u64
    }

    /// Returns the responsive masters to which `minion` is attached as a stock minion, with the
    /// status that each has found.
    pub fn stock_reports(
        &self,
        minion: &MinionId,
        now: Duration,
    ) -> BTreeMap<MasterId, StockReport> {
        let peers = self.peers.iter().filter(|(_, peer)| has_recent_update(peer, now));
        let masters = peers.map(|(id, peer)| (*id, &peer.sessions));
        masters
            .chain([(self.own, &self.sessions)])
            .filter_map(|(id, sessions)| Some((id, sessions.get(minion)?.agent.stock?)))
            .collect()
    }

    /// Returns the number of masters whose sessions are currently known, and the total number of
    /// masters. Both include this master.
    pub fn coverage(&self, now: Duration) -> Coverage {
        let responsive_peers =
            self.peers.values().filter(|peer| has_recent_update(peer, now)).count();
        let count = |peers: usize| cast::saturating::<u32>(peers + 1);
        Coverage { responsive: count(responsive_peers), all: count(self.peers.len()) }
    }

    /// Returns the time for which all peers have been responsive, or `None` if one is silent.
    /// Returns `Duration::MAX` if there are no peers.
    pub fn complete_for(&self, now: Duration) -> Option<Duration> {
        self.peers.values().try_fold(Duration::MAX, |shortest, peer| {
            let responsive_for = now.saturating_sub(peer.responsive_since);
            has_recent_update(peer, now).then_some(shortest.min(responsive_for))
        })
    }

    /// Returns all minions that are attached to this master or to a responsive peer.
    pub fn connected(&self, now: Duration) -> BTreeSet<MinionId> {
        self.live_sessions(now).map(|session| session.minion.clone()).collect()
    }

    /// Returns the sessions at this master and at its responsive peers. A minion may have several.
    pub fn live_sessions(&self, now: Duration) -> impl Iterator<Item = &AttachedMinion> {
        let responsive = self.peers.values().filter(move |peer| has_recent_update(peer, now));
        self.sessions.values().chain(responsive.flat_map(|peer| peer.sessions.values()))
    }

    /// Returns the sessions that `master` last reported.
    fn attached_to(&self, master: MasterId) -> impl Iterator<Item = &AttachedMinion> {
        let of_peer = self.peers.get(&master).map(|peer| &peer.sessions);
        let sessions = if master == self.own { Some(&self.sessions) } else { of_peer };
        sessions.into_iter().flat_map(BTreeMap::values)
    }

    /// Returns the master that `minion` is attached to. This master takes precedence, and otherwise
    /// the peer with the newest session. Returns `None` if no master has reported a session.
    fn master_of(&self, minion: &MinionId) -> Option<MasterId> {
        if self.sessions.contains_key(minion) {
            return Some(self.own);
        }
        let attached_peers = self
            .peers
            .iter()
            .filter_map(|(id, peer)| Some((peer.sessions.get(minion)?.since, *id)));
        attached_peers.max().map(|(_, id)| id)
    }

    /// Adds to `change` the effect of removing the session of `minion` at `master`. `before` is the
    /// minion's master before the removal. If the minion has no other session, its departure at
    /// cluster time `at` is remembered.
    fn record_departure(
        &mut self,
        before: Option<MasterId>,
        master: MasterId,
        session: &AttachedMinion,
        at: LogicalTime,
        change: &mut PresenceChange,
    ) {
        let minion = &session.minion;
        let after = self.master_of(minion);
        if after.is_none() {
            self.departures.insert(minion.clone(), (master, at, session.agent.reboot));
        }
        change.note_session(session, before, after);
    }

    /// Marks the session of `minion` as changed, so that the next update to every peer includes it.
    fn mark_changed(&mut self, minion: &MinionId) {
        for peer in self.peers.values_mut() {
            peer.outgoing.changed.insert(minion.clone());
        }
    }
}

/// Returns whether a round-trip time differs significantly from the previous one: by at least a
/// quarter, and by at least [`ROUND_TRIP_NOISE_US`].
fn round_trip_changed(before_us: u64, now_us: u64) -> bool {
    let difference = before_us.abs_diff(now_us);
    difference >= ROUND_TRIP_NOISE_US && difference.saturating_mul(4) >= before_us
}

/// Returns whether `peer` has sent an update within the last [`SILENT_AFTER`].
fn has_recent_update(peer: &Peer, now: Duration) -> bool {
    peer.has_reported && now.saturating_sub(peer.last_update_at) < SILENT_AFTER
}

#[cfg(test)]
mod tests;
