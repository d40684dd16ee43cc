//! Which minion is attached where: in memory, shared between the masters in batched deltas, never
//! in Raft.
//!
//! ```text
//!   sessions ── attach, detach ──▶ Table ── PresenceUpdate ──▶ PeerChannel ──▶ every other master
//!   every other master ── PresenceUpdate ──▶ handle_update ──▶ Table ── Change ──▶ subscribers
//! ```
//!
//! [`table`] decides, this file locks it for the length of one decision and carries its messages.
//! What it says is as good as the last message of each master, so every answer goes with its
//! [`Coverage`].
//!
//! **It refuses** to be authoritative: presence informs operators, and nothing that must be correct
//! is derived from it.

pub mod history;
pub mod table;

pub use table::{Change, Coverage, Step, Whereabouts};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::mesh::presence::{AttachRoom, Heard, PresenceUpdate, Seat};
use saltern_consensus::replica::Replica;
use saltern_wire::agent::AgentReport;
use saltern_wire::io::{Io, draw};
use saltern_wire::master::MasterState;
use saltern_wire::{LogicalTime, MasterId, MinionId};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use table::Table;
use tokio::sync::{Notify, broadcast};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long changes are gathered before the others are told: people cannot see it, and a herd costs
/// ten messages a second.
const GATHER: Duration = Duration::from_millis(100);

/// How often a master that has nothing to say says so. A third of [`table::SILENT_AFTER`].
pub const UPDATE_IDLE: Duration = Duration::from_secs(2);

/// Idle intervals between two whole lists, which repair what deltas cannot: about a minute.
const WHOLE_EVERY: u32 = 30;

/// How long a message to another master may take, an answer included.
pub const SEND_WITHIN: Duration = Duration::from_secs(2);

/// Changes that a slow watcher of events may be behind before it is told that it lags.
const CHANGES_WAITING_MAX: usize = 256;

/// The way to the other masters.
#[async_trait::async_trait]
pub trait PeerChannel: Send + Sync + 'static {
    /// Tells `to`, waiting at most [`SEND_WITHIN`]; `None` if it is not known to have arrived.
    async fn send_presence(&self, to: MasterId, update: PresenceUpdate) -> Option<Heard>;
}

/// Who is attached where, as this master knows it. Cheap to clone.
#[derive(Clone)]
pub struct Presence {
    shared: Arc<Shared>,
}

struct Shared {
    table: Mutex<Table>,
    io: Io,
    replica: Arc<dyn Replica>,
    wake: Notify,
    /// What watchers have yet to be told: a herd is one change, and who was away for a moment is
    /// none.
    untold: Mutex<Change>,
    changes: broadcast::Sender<Change>,
}

impl Presence {
    /// An empty table for the master of `replica`.
    pub fn new(replica: Arc<dyn Replica>, io: Io) -> Self {
        let boot = u64::from_be_bytes(draw(io.entropy.as_ref()));
        let table = Mutex::new(Table::new(replica.id(), boot));
        let changes = broadcast::Sender::new(CHANGES_WAITING_MAX);
        let untold = Mutex::default();
        let presence = Self {
            shared: Arc::new(Shared { table, io, replica, wake: Notify::new(), untold, changes }),
        };
        presence.learn_peers();
        presence
    }

    /// Starts telling the other masters, until `cancel`. One task, tracked by `tasks`.
    pub fn start(
        &self,
        channel: Arc<dyn PeerChannel>,
        tasks: &TaskTracker,
        cancel: CancellationToken,
    ) {
        let presence = self.clone();
        tasks.spawn(async move { presence.run(channel, cancel).await });
    }

    /// Where `minion` is.
    pub fn where_is(&self, minion: &MinionId) -> Whereabouts {
        let now = self.now();
        self.shared.table.lock().where_is(minion, now)
    }

    /// Every minion attached to a master that answers.
    pub fn all(&self) -> BTreeSet<MinionId> {
        let now = self.now();
        self.shared.table.lock().connected(now)
    }

    /// How much of the cluster is known.
    pub fn coverage(&self) -> Coverage {
        let now = self.now();
        self.shared.table.lock().coverage(now)
    }

    /// How many sessions `master` has told of; `None` if it is no master.
    pub fn sessions_of(&self, master: MasterId) -> Option<u64> {
        self.shared.table.lock().sessions_of(master)
    }

    /// Whether `master` has told of its sessions lately.
    pub fn hears(&self, master: MasterId) -> bool {
        let now = self.now();
        self.shared.table.lock().hears(master, now)
    }

    /// This master could take on so many minions.
    pub fn set_room(&self, room: AttachRoom) {
        self.shared.table.lock().set_room(room);
    }

    /// What the other masters that answer could take on together.
    pub fn room_of_others(&self) -> AttachRoom {
        let now = self.now();
        self.shared.table.lock().room_of_others(now)
    }

    /// Returns why the kernel of `master` refuses the configured `tcp_congestion`, if that master
    /// has reported so.
    pub fn congestion_refusal_of(&self, master: MasterId) -> Option<String> {
        self.shared.table.lock().congestion_refusal_of(master)
    }

    /// What changes for the cluster as a whole, from now on.
    pub fn subscribe(&self) -> broadcast::Receiver<Change> {
        self.shared.changes.subscribe()
    }

    /// Takes what `from` tells of its sessions. The mesh calls this.
    pub fn handle_update(&self, from: MasterId, update: PresenceUpdate) -> Heard {
        let now = self.now();
        let (heard, change) = self.shared.table.lock().handle_update(from, update, now);
        self.announce(change);
        heard
    }

    /// A minion is attached here.
    pub fn attach(&self, seat: Seat) {
        let change = self.shared.table.lock().attach(seat);
        self.announce(change);
        self.shared.wake.notify_one();
    }

    /// A minion is no longer attached here.
    pub fn detach(&self, minion: &MinionId, at: LogicalTime) {
        let change = self.shared.table.lock().detach(minion, at);
        self.announce(change);
        self.shared.wake.notify_one();
    }

    /// Records the round trip that an attached minion measured to this master. Peers get it with
    /// the next update; it triggers none.
    pub fn note_round_trip(&self, minion: &MinionId, round_trip_us: u64) {
        self.shared.table.lock().note_round_trip(minion, round_trip_us);
    }

    /// The agent of a minion that is attached here says this of itself.
    pub fn note_agent(&self, minion: &MinionId, agent: &AgentReport) {
        if self.shared.table.lock().note_agent(minion, agent) {
            self.shared.wake.notify_one();
        }
    }

    /// The agents that work as `minion` through other masters that answer.
    pub fn agents_elsewhere(&self, minion: &MinionId) -> Vec<AgentReport> {
        let now = self.now();
        self.shared.table.lock().agents_elsewhere(minion, now)
    }

    async fn run(self, channel: Arc<dyn PeerChannel>, cancel: CancellationToken) {
        let mut idle = tokio::time::interval(UPDATE_IDLE);
        idle.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut gathering: Option<Pin<Box<tokio::time::Sleep>>> = None;

        let mut sending: BTreeSet<MasterId> = BTreeSet::new();
        let mut outcomes = FuturesUnordered::new();
        let mut rounds: u32 = 0;
        loop {
            let gathered = async {
                match gathering.as_mut() {
                    Some(sleep) => sleep.await,
                    None => std::future::pending().await,
                }
            };

            let due = tokio::select! {
                () = cancel.cancelled() => return,
                _ = idle.tick() => {
                    rounds = rounds.wrapping_add(1);
                    self.tidy(rounds.is_multiple_of(WHOLE_EVERY));
                    self.tell_changes();
                    self.shared.table.lock().peers()
                }
                () = gathered => {
                    gathering = None;
                    self.tell_changes();
                    // A master that has just joined hears of this at once, not after an idle
                    // interval.
                    self.learn_peers();
                    self.shared.table.lock().owing()
                }
                () = self.shared.wake.notified() => {
                    gathering.get_or_insert_with(|| Box::pin(tokio::time::sleep(GATHER)));
                    continue;
                }
                Some((to, heard)) = outcomes.next() => {
                    sending.remove(&to);
                    let mut table = self.shared.table.lock();
                    table.handle_heard(to, heard);
                    // What came up meanwhile goes next; a master that does not answer waits for the
                    // idle round.
                    if heard.is_some() && table.owing().contains(&to) {
                        self.shared.wake.notify_one();
                    }
                    continue;
                }
            };

            for to in due {
                if sending.contains(&to) {
                    continue;
                }
                let Some(update) = self.shared.table.lock().poll_update(to) else { continue };
                sending.insert(to);
                let channel = Arc::clone(&channel);
                outcomes.push(async move { (to, channel.send_presence(to, update).await) });
            }
        }
    }

    fn tidy(&self, whole: bool) {
        self.learn_peers();
        let now = self.now();
        let at = self.shared.replica.now();
        let change = {
            let mut table = self.shared.table.lock();
            table.set_congestion_refusal(self.shared.io.transport.congestion_refusal());
            if whole {
                table.resync();
            }
            table.poll_lost(now, at)
        };

        self.announce(change);
        let state = self.shared.replica.tables();
        self.shared.table.lock().forget(|minion| state.ordinal_of(minion).is_some());
    }

    fn learn_peers(&self) {
        let signed = self.shared.replica.tables().master_list();
        let Some(master_list) = signed.and_then(|signed| signed.peek().ok()) else { return };
        let serving =
            master_list.masters.iter().filter(|master| master.state != MasterState::Joining);
        let masters = serving.map(|master| master.id).collect();
        let now = self.now();
        self.shared.table.lock().set_peers(&masters, now);
    }

    fn announce(&self, change: Change) {
        if !change.is_empty() {
            self.shared.untold.lock().amend(change);
            self.shared.wake.notify_one();
        }
    }

    /// Tells watchers what was gathered.
    fn tell_changes(&self) {
        let change = std::mem::take(&mut *self.shared.untold.lock());
        if !change.is_empty() {
            // Having no subscribers is not an error.
            let _ = self.shared.changes.send(change);
        }
    }

    fn now(&self) -> Duration {
        self.shared.io.clock.monotonic()
    }
}

/// Presence over the mesh.
pub struct PresenceOverMesh(pub Arc<Mesh>);

#[async_trait::async_trait]
impl PeerChannel for PresenceOverMesh {
    async fn send_presence(&self, to: MasterId, update: PresenceUpdate) -> Option<Heard> {
        match self.0.ask(to, Channel::Work, &Request::Presence(update), SEND_WITHIN).await {
            Ok(Response::Presence(heard)) => Some(heard),
            _ => None,
        }
    }
}
