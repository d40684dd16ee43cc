//! Tracks which master each minion is attached to.
//!
//! Presence is held in memory. The masters exchange it in batched deltas, never through Raft.
//!
//! ```text
//!   sessions ── attach, detach ──▶ Table ── PresenceUpdate ──▶ PeerChannel ──▶ every other master
//!   every other master ── PresenceUpdate ──▶ handle_update ──▶ Table ── Change ──▶ subscribers
//! ```
//!
//! [`table`] holds the logic. This file locks the table for one operation at a time, and sends and
//! receives its messages. The data is only as recent as the last update from each master, so
//! results should be shown together with their [`Coverage`].
//!
//! Presence is not authoritative. It informs operators, and nothing that must be correct is derived
//! from it.
//!
//! Targets match accepted minions, whether or not they are connected. Changes of presence enter the
//! log only as events, and only with `presence_events`.

pub mod history;
pub mod table;

pub use table::{Coverage, MinionPresence, PresenceChange, PresenceTransition};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use roaring::RoaringBitmap;
use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::mesh::presence::{
    AttachCapacity, AttachedMinion, PresenceAck, PresenceUpdate,
};
use saltern_consensus::replica::Replica;
use saltern_system::lock::Mutex;
use saltern_wire::agent::AgentReport;
use saltern_wire::io::{Io, draw};
use saltern_wire::master::MasterState;
use saltern_wire::stock::StockReport;
use saltern_wire::{LogicalTime, MasterId, MinionId};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use table::PresenceTable;
use tokio::sync::{Notify, broadcast};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The time for which presence changes are collected before they are sent to the other masters.
/// People do not notice this delay, and a mass reconnect costs only ten messages a second.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// The interval at which a master reports its connected minions to the other masters even if
/// nothing has changed. It is a third of [`table::SILENT_AFTER`], after which they consider it
/// silent.
pub const UPDATE_IDLE: Duration = Duration::from_secs(2);

/// The number of periodic updates after which a master sends its peers the full list of its
/// connected minions, which is every ten minutes. Full lists repair errors that deltas cannot.
const FULL_SYNC_EVERY: u32 = 300;

/// The timeout for sending a presence update to another master and receiving its response.
pub const SEND_WITHIN: Duration = Duration::from_secs(2);

/// The number of presence changes by which a subscriber may fall behind before it gets a lag error.
const CHANGES_WAITING_MAX: usize = 256;

/// The transport that carries presence updates to the other masters.
#[async_trait::async_trait]
pub trait PeerChannel: Send + Sync + 'static {
    /// Sends `update` to the master `to` and returns its response, waiting at most [`SEND_WITHIN`].
    /// Returns `None` if the update is not known to have arrived.
    async fn send_presence(&self, to: MasterId, update: PresenceUpdate) -> Option<PresenceAck>;
}

/// A handle to this master's view of which minion is attached to which master. It is cheap to
/// clone.
#[derive(Clone)]
pub struct Presence {
    inner: Arc<PresenceInner>,
}

struct PresenceInner {
    table: Mutex<PresenceTable>,
    /// The monotonic time at which the table was created.
    created: Duration,
    io: Io,
    replica: Arc<dyn Replica>,
    /// The signal that wakes the background task when there are changes to send.
    wake: Notify,
    /// The net changes that subscribers have not received yet. A mass reconnect is merged into one
    /// change, and a minion that was only briefly offline does not appear at all.
    unpublished: Mutex<PresenceChange>,
    changes: broadcast::Sender<PresenceChange>,
}

impl Presence {
    /// Creates an empty presence table for the master that `replica` belongs to.
    pub fn new(replica: Arc<dyn Replica>, io: Io) -> Self {
        let boot = u64::from_be_bytes(draw(io.entropy.as_ref()));
        let table = Mutex::new(PresenceTable::new(replica.id(), boot));
        let changes = broadcast::Sender::new(CHANGES_WAITING_MAX);
        let unpublished = Mutex::default();
        let presence = Self {
            inner: Arc::new(PresenceInner {
                table,
                created: io.clock.monotonic(),
                io,
                replica,
                wake: Notify::new(),
                unpublished,
                changes,
            }),
        };
        presence.refresh_peers();
        presence
    }

    /// Spawns the task that sends presence updates to the other masters. The task is tracked by
    /// `tasks`, and runs until `cancel` is triggered.
    pub fn start(
        &self,
        channel: Arc<dyn PeerChannel>,
        tasks: &TaskTracker,
        cancel: CancellationToken,
    ) {
        let presence = self.clone();
        tasks.spawn(async move { presence.run(channel, cancel).await });
    }

    /// Returns whether `minion` is connected, to which master, and the details of its session.
    pub fn where_is(&self, minion: &MinionId) -> MinionPresence {
        let now = self.now();
        self.inner.table.lock().where_is(minion, now)
    }

    /// Returns all minions that are attached to this master or to a responsive peer.
    pub fn all(&self) -> BTreeSet<MinionId> {
        let now = self.now();
        self.inner.table.lock().connected(now)
    }

    /// Returns the ordinals of the minions that are attached to this master or to a responsive
    /// peer. Unlike [`Self::all`], it copies no ids.
    pub fn ordinals(&self) -> RoaringBitmap {
        let now = self.now();
        self.inner.table.lock().live_sessions(now).map(|session| session.ordinal.0).collect()
    }

    /// Returns the number of stock minions among the sessions that `master` last reported,
    /// counting only those whose status `matches`.
    pub fn count_stock_sessions(
        &self,
        master: MasterId,
        matches: impl Fn(&StockReport) -> bool,
    ) -> u64 {
        self.inner.table.lock().count_stock_sessions(master, matches)
    }

    /// Returns the number of stock minions that are attached both to `master` and to another
    /// responsive master.
    pub fn shared_sessions_of(&self, master: MasterId) -> u64 {
        let now = self.now();
        self.inner.table.lock().shared_sessions_of(master, now)
    }

    /// Returns the responsive masters to which `minion` is attached as a stock minion, with the
    /// status that each has found.
    pub fn stock_reports(&self, minion: &MinionId) -> BTreeMap<MasterId, StockReport> {
        let now = self.now();
        self.inner.table.lock().stock_reports(minion, now)
    }

    /// Returns the number of masters whose sessions are currently known, and the total number of
    /// masters.
    pub fn coverage(&self) -> Coverage {
        let now = self.now();
        self.inner.table.lock().coverage(now)
    }

    /// Returns for how long this master has known the sessions of all masters, or `None` if one of
    /// them is silent.
    pub fn complete_for(&self) -> Option<Duration> {
        let now = self.now();
        let of_peers = self.inner.table.lock().complete_for(now)?;
        Some(of_peers.min(now.saturating_sub(self.inner.created)))
    }

    /// Returns the number of sessions that `master` last reported, or `None` if it is not a known
    /// master.
    pub fn sessions_of(&self, master: MasterId) -> Option<u64> {
        self.inner.table.lock().sessions_of(master)
    }

    /// Returns whether `master` is this master or has recently sent a presence update.
    pub fn is_responsive(&self, master: MasterId) -> bool {
        let now = self.now();
        self.inner.table.lock().is_responsive(master, now)
    }

    /// Sets the rate and burst at which this master can accept new minion connections. The other
    /// masters receive the values with the next presence update.
    pub fn set_attach_capacity(&self, capacity: AttachCapacity) {
        self.inner.table.lock().set_attach_capacity(capacity);
    }

    /// Returns the total rate and burst at which the other responsive masters can accept more
    /// minions. They have a queue if any of them has, and are full if all of them are.
    pub fn attach_capacity_of_peers(&self) -> AttachCapacity {
        let now = self.now();
        self.inner.table.lock().attach_capacity_of_peers(now)
    }

    /// Returns why the kernel of `master` refuses the configured `tcp_congestion`, if that master
    /// has reported so.
    pub fn congestion_refusal_of(&self, master: MasterId) -> Option<String> {
        self.inner.table.lock().congestion_refusal_of(master)
    }

    /// Subscribes to future arrivals, departures and moves of minions anywhere in the cluster.
    pub fn subscribe(&self) -> broadcast::Receiver<PresenceChange> {
        self.inner.changes.subscribe()
    }

    /// Applies an update in which the master `from` reports which minions are connected to it, and
    /// returns the response for that master.
    pub fn handle_update(&self, from: MasterId, update: PresenceUpdate) -> PresenceAck {
        let now = self.now();
        let (ack, change) = self.inner.table.lock().handle_update(from, update, now);
        self.queue_change(change);
        ack
    }

    /// Records that a minion has attached to this master.
    pub fn attach(&self, session: AttachedMinion) {
        let change = self.inner.table.lock().attach(session);
        self.queue_change(change);
        self.inner.wake.notify_one();
    }

    /// Records that `minion` detached from this master at cluster time `at`.
    pub fn detach(&self, minion: &MinionId, at: LogicalTime) {
        let change = self.inner.table.lock().detach(minion, at);
        self.queue_change(change);
        self.inner.wake.notify_one();
    }

    /// Records the round-trip time, in microseconds, that an attached minion measured to this
    /// master. Peers receive it with the next update, but it does not trigger one.
    pub fn note_round_trip(&self, minion: &MinionId, round_trip_us: u64) {
        self.inner.table.lock().note_round_trip(minion, round_trip_us);
    }

    /// Records the status that an attached minion's agent reports, and schedules a presence update
    /// if the status changed.
    pub fn note_agent(&self, minion: &MinionId, agent: &AgentReport) {
        if self.inner.table.lock().note_agent(minion, agent) {
            self.inner.wake.notify_one();
        }
    }

    /// Returns the status reports of the agents that are attached as `minion` to other responsive
    /// masters.
    pub fn agents_elsewhere(&self, minion: &MinionId) -> Vec<AgentReport> {
        let now = self.now();
        self.inner.table.lock().agents_elsewhere(minion, now)
    }

    /// Returns the ordinals of this master's minions that another master has reported too since the
    /// last call. Each is moving, or has been cloned.
    pub fn take_duplicates(&self) -> RoaringBitmap {
        self.inner.table.lock().take_duplicates()
    }

    /// Returns whether `minion` is also attached to a responsive master with a lower id. A stock
    /// minion can be attached to all masters, and the one with the lowest id looks after it.
    pub fn is_at_lower_master(&self, minion: &MinionId) -> bool {
        let now = self.now();
        self.inner.table.lock().is_at_lower_master(minion, now)
    }

    /// Tells the other masters which minions are connected here (presence updates), and publishes
    /// changes to subscribers, until `cancel` is triggered. Updates go out shortly after each
    /// change, and also at a fixed interval.
    async fn run(self, channel: Arc<dyn PeerChannel>, cancel: CancellationToken) {
        let mut idle = tokio::time::interval(UPDATE_IDLE);
        idle.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut debounce: Option<Pin<Box<tokio::time::Sleep>>> = None;

        // At most one update is in flight to each master.
        let mut sending: BTreeSet<MasterId> = BTreeSet::new();
        let mut outcomes = FuturesUnordered::new();
        let mut rounds: u32 = 0;
        loop {
            let debounce_elapsed = async {
                match debounce.as_mut() {
                    Some(sleep) => sleep.await,
                    None => std::future::pending().await,
                }
            };

            // Wait for the next event, and determine which masters need an update.
            let recipients = tokio::select! {
                () = cancel.cancelled() => return,
                _ = idle.tick() => {
                    rounds = rounds.wrapping_add(1);
                    self.maintain(rounds.is_multiple_of(FULL_SYNC_EVERY));
                    self.publish_changes();
                    self.inner.table.lock().peers()
                }
                () = debounce_elapsed => {
                    debounce = None;
                    self.publish_changes();
                    // Refresh the peers, so that a master that has just joined gets this change now
                    // and not after an idle interval.
                    self.refresh_peers();
                    self.inner.table.lock().peers_with_unsent_changes()
                }

                // Something has changed. Wait briefly, so that several changes share one update.
                () = self.inner.wake.notified() => {
                    debounce.get_or_insert_with(|| Box::pin(tokio::time::sleep(DEBOUNCE)));
                    continue;
                }
                Some((to, ack)) = outcomes.next() => {
                    sending.remove(&to);
                    let mut table = self.inner.table.lock();
                    table.handle_ack(to, ack);
                    // Send the changes that arrived meanwhile. A master that did not respond waits
                    // for the next idle interval instead.
                    if ack.is_some() && table.peers_with_unsent_changes().contains(&to) {
                        self.inner.wake.notify_one();
                    }
                    continue;
                }
            };

            for to in recipients {
                if sending.contains(&to) {
                    continue;
                }
                let Some(update) = self.inner.table.lock().poll_update(to) else { continue };
                sending.insert(to);
                let channel = Arc::clone(&channel);
                outcomes.push(async move { (to, channel.send_presence(to, update).await) });
            }
        }
    }

    /// Performs periodic maintenance. It refreshes the list of peers, drops the sessions of masters
    /// that have long been silent, and forgets minions that are no longer accepted. If `full_sync`
    /// is set, the next update to each peer lists all sessions.
    fn maintain(&self, full_sync: bool) {
        self.refresh_peers();
        let now = self.now();
        let at = self.inner.replica.now();
        let change = {
            let mut table = self.inner.table.lock();
            table.set_congestion_refusal(self.inner.io.transport.congestion_refusal());
            if full_sync {
                table.resync();
            }
            table.poll_lost(now, at)
        };

        self.queue_change(change);
        let tables = self.inner.replica.tables();
        self.inner.table.lock().forget(|minion| tables.ordinal_of(minion).is_some());
    }

    /// Updates the table's peers from the master list, leaving out masters that are still joining.
    fn refresh_peers(&self) {
        let Some(master_list) = self.inner.replica.tables().decoded_master_list() else {
            return;
        };
        let serving =
            master_list.masters.iter().filter(|master| master.state != MasterState::Joining);
        let masters = serving.map(|master| master.id).collect();
        let now = self.now();
        self.inner.table.lock().set_peers(&masters, now);
    }

    /// Queues `change` for subscribers and wakes the background task.
    fn queue_change(&self, change: PresenceChange) {
        if !change.is_empty() {
            self.inner.unpublished.lock().merge(change);
            self.inner.wake.notify_one();
        }
    }

    /// Sends the queued changes to subscribers as one net change.
    fn publish_changes(&self) {
        let change = std::mem::take(&mut *self.inner.unpublished.lock());
        if !change.is_empty() {
            // Having no subscribers is not an error.
            let _ = self.inner.changes.send(change);
        }
    }

    fn now(&self) -> Duration {
        self.inner.io.clock.monotonic()
    }
}

/// A [`PeerChannel`] that sends presence updates over the mesh between the masters.
pub struct PresenceOverMesh(pub Arc<Mesh>);

#[async_trait::async_trait]
impl PeerChannel for PresenceOverMesh {
    async fn send_presence(&self, to: MasterId, update: PresenceUpdate) -> Option<PresenceAck> {
        match self.0.call(to, Channel::Work, &Request::Presence(update), SEND_WITHIN).await {
            Ok(Response::Presence(ack)) => Some(ack),
            _ => None,
        }
    }
}
