//! Workloads: clients that do one thing each, one operation after another, and write down what they
//! heard. One kind a file.
//!
//! | file | what its clients do | promise |
//! |---|---|---|
//! | [`registers`] | write replicated settings that rise, one writer a register; read their own writes at other masters | P1, P8 |
//! | [`reads`] | read all registers at once: confirmed, within a session, and as they come | P1, P6 |
//! | [`keys`] | accept, reject and delete the keys of guests | P1 |
//! | [`set`] | show new keys to masters: a set that only grows | P1 |
//! | [`jobs`] | submit jobs, wait for returns | P2, P4, P5 |
//! | [`starts`] | jobs whose every start leaves a line on the minion's disk | P3 |
//! | [`mine`] | let minions report rising numbers | P6 |
//! | [`append`] | one command that appends to several lists | P2 |
//! | [`events`] | listen to every master's stream of events | P2 |
//! | [`revoke`] | decide on a key and prove it to masters at the same time | P1, P10 |
//! | [`storms`] | bursts of jobs for the whole swarm | P2, P5 |
//! | [`pushes`] | push directories against each other, and read their revisions | P12 |
//! | [`failover`] | watch who leads, and through whom every minion of the swarm works | P7 |
//!
//! **Invariants.** A key, a register and a mine value have one writer each, so what a read may show
//! is known. A write is asked for until its outcome is known. Every client ends when the run does,
//! after the operation that it is at. Before each operation a client takes its turn
//! ([`Site::turn`]), so that all of them can be made to rest.

pub mod append;
pub mod events;
pub mod failover;
pub mod jobs;
pub mod keys;
pub mod mine;
pub mod phantom;
pub mod pushes;
pub mod reads;
pub mod registers;
pub mod revoke;
pub mod set;
pub mod shown;
pub mod starts;
pub mod storms;

use super::testbed::{Apart, Testbed};
use crate::real::site::Site;
use parking_lot::Mutex;
use phantom::Phantoms;
use saltern_wire::JobId;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::task::JoinSet;

/// Jobs that readers choose from: the newest are the ones that a fault may take away.
const RECENT_JOBS: usize = 64;

/// How the ids of a swarm begin.
const SWARM_PREFIX: &str = "web";

/// A kind of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Workload {
    /// [`registers`]
    Registers,
    /// [`reads`]
    Reads,
    /// [`keys`]
    Keys,
    /// [`set`]
    Set,
    /// [`jobs`]
    Jobs,
    /// [`starts`]
    Starts,
    /// [`mine`]
    Mine,
    /// [`append`]
    Append,
    /// [`events`]
    Events,
    /// [`revoke`]
    Revoke,
    /// [`storms`]
    Storms,
    /// [`pushes`]
    Pushes,
}

impl Workload {
    /// Its name in mixes and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Registers => "registers",
            Self::Reads => "reads",
            Self::Keys => "keys",
            Self::Set => "set",
            Self::Jobs => "jobs",
            Self::Starts => "starts",
            Self::Mine => "mine",
            Self::Append => "append",
            Self::Events => "events",
            Self::Revoke => "revoke",
            Self::Storms => "storms",
            Self::Pushes => "pushes",
        }
    }
}

/// Jobs that were acknowledged lately.
#[derive(Debug, Clone, Default)]
pub struct Recent(Arc<Mutex<Vec<JobId>>>);

impl Recent {
    fn add(&self, jid: JobId) {
        let mut recent = self.0.lock();
        if recent.len() == RECENT_JOBS {
            recent.remove(0);
        }
        recent.push(jid);
    }

    fn all(&self) -> Vec<JobId> {
        self.0.lock().clone()
    }
}

/// A master as minions reach it.
#[derive(Debug, Clone)]
pub struct Port {
    /// Its name.
    pub master: String,
    /// Where sessions begin.
    pub session: SocketAddr,
}

/// What every client holds. Clones share everything.
#[derive(Clone)]
pub struct Load {
    /// Masters, history, clock, end.
    pub site: Site,
    /// Who may be without a majority.
    pub apart: Apart,
    /// Minions that are processes, and work.
    pub workers: Arc<Vec<String>>,
    /// Minions that are processes, and whose keys come and go.
    pub guests: Arc<Vec<String>>,
    /// Minions of the swarm.
    pub swarm: Arc<Vec<String>>,
    /// Where sessions begin.
    pub ports: Arc<Vec<Port>>,
    /// Minions that are nothing but a key.
    pub phantoms: Arc<Phantoms>,
    /// Jobs to read.
    pub recent: Recent,
}

impl Load {
    /// The load of a testbed.
    pub fn new(testbed: &Testbed) -> anyhow::Result<Self> {
        let fleet = &testbed.cluster.fleet;
        let session = fleet.ports().session;
        let port = |master: &saltern_lab::fleet::Master| Port {
            master: master.name.clone(),
            session: SocketAddr::from((master.address, session)),
        };

        let ids: Vec<String> = fleet.minions.iter().map(|minion| minion.id.clone()).collect();
        let (workers, guests) = ids.split_at(testbed.wanted.workers.min(ids.len()));
        let swarm =
            (1..=testbed.wanted.swarm).map(|number| format!("{SWARM_PREFIX}-{number}")).collect();
        Ok(Self {
            site: testbed.site.clone(),
            apart: testbed.apart.clone(),
            workers: Arc::new(workers.to_vec()),
            guests: Arc::new(guests.to_vec()),
            swarm: Arc::new(swarm),
            ports: Arc::new(fleet.masters.iter().map(port).collect()),
            phantoms: Arc::new(Phantoms::new(testbed.cluster.ca_fingerprint.parse()?)?),
            recent: Recent::default(),
        })
    }

    /// Starts the clients of these kinds, so many of them readers. Each ends after the site's stop.
    pub fn start(&self, kinds: &[Workload], readers: u64, clients: &mut JoinSet<()>) {
        for kind in kinds {
            match kind {
                Workload::Registers => {
                    for number in 0..registers::NAMES.len() {
                        clients.spawn(registers::run(self.clone(), number));
                    }
                }
                Workload::Reads => {
                    for number in 0..readers {
                        clients.spawn(reads::run(self.clone(), number));
                    }
                }
                Workload::Keys => drop(clients.spawn(keys::run(self.clone()))),
                Workload::Set => {
                    for number in 0..set::CLIENTS {
                        clients.spawn(set::run(self.clone(), number));
                    }
                    clients.spawn(set::read(self.clone()));
                }
                Workload::Jobs => {
                    for number in 0..jobs::CLIENTS {
                        clients.spawn(jobs::run(self.clone(), number));
                    }
                }
                Workload::Starts => {
                    for number in 0..starts::CLIENTS {
                        clients.spawn(starts::run(self.clone(), number));
                    }
                }
                Workload::Mine => drop(clients.spawn(mine::run(self.clone()))),
                Workload::Append => append::start(self, clients),
                Workload::Pushes => pushes::start(self, clients),
                Workload::Events => {
                    for number in 0..self.site.masters() {
                        clients.spawn(events::run(self.clone(), number));
                    }
                }
                Workload::Revoke => {
                    for number in 0..revoke::CLIENTS {
                        clients.spawn(revoke::run(self.clone(), number));
                    }
                }
                Workload::Storms => drop(clients.spawn(storms::run(self.clone()))),
            }
        }

        clients.spawn(failover::watch(self.clone()));
    }
}

/// Streams of random numbers, one a client; nemeses have the first.
pub(super) mod stream {
    pub const REGISTERS: u64 = 100;
    pub const READS: u64 = 200;
    pub const KEYS: u64 = 300;
    pub const SET: u64 = 400;
    pub const JOBS: u64 = 500;
    pub const STARTS: u64 = 600;
    pub const MINE: u64 = 700;
    pub const APPEND: u64 = 800;
    pub const REVOKE: u64 = 900;
    pub const STORMS: u64 = 1_000;
    pub const PUSHES: u64 = 1_100;
}
