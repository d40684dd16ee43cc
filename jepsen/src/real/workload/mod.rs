//! Workloads: the clients of a Jepsen run. Each client performs one kind of operation, one at a
//! time, and records every result in the history. Each workload has its own module.
//!
//! | file | what its clients do | promise |
//! |---|---|---|
//! | [`registers`] | write increasing settings, and read them back at other masters | P1, P8 |
//! | [`reads`] | read all registers: consistently, within a session, or locally | P1, P6 |
//! | [`keys`] | accept, reject and delete the keys of guest minions | P1 |
//! | [`set`] | submit new keys to masters, forming a grow-only set | P1 |
//! | [`jobs`] | submit jobs and wait for their returns | P2, P4, P5 |
//! | [`starts`] | submit jobs that append a line to a file each time they start | P3 |
//! | [`mine`] | make minions send increasing numbers to the mine | P6 |
//! | [`append`] | append to several lists with one command | P2 |
//! | [`events`] | listen to every master's event stream | P2 |
//! | [`revoke`] | accept and reject a key, and authenticate with it in between | P1, P10 |
//! | [`storms`] | submit bursts of jobs to the whole swarm | P2, P5 |
//! | [`pushes`] | push directories concurrently, and read the resulting revisions | P12 |
//! | [`reactor`] | send events, whose reactions append a line to a file | P14 |
//! | [`schedules`] | define schedules, whose runs append a line to a file | P14 |
//! | [`failover`] | record the leader, and the master of each swarm minion | P7 |
//!
//! Every key, register and mine value has exactly one writer, so the checkers know which values a
//! read may return. A write is retried until its outcome is known. When the run ends, each client
//! finishes its current operation and stops. A client takes a permit before each operation
//! ([`ClientContext::operation_permit`]), which lets a nemesis pause all clients.

pub mod append;
pub mod events;
pub mod evidence;
pub mod failover;
pub mod jobs;
pub mod keys;
pub mod mine;
pub mod phantom;
pub mod pushes;
pub mod reactor;
pub mod reads;
pub mod registers;
pub mod revoke;
pub mod schedules;
pub mod set;
pub mod starts;
pub mod storms;

use super::testbed::{IsolatedMasters, Testbed};
use crate::real::client_context::ClientContext;
use parking_lot::Mutex;
use phantom::Phantoms;
use saltern_wire::JobId;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::task::JoinSet;

/// The number of recent jobs from which readers choose. The newest jobs are the ones that a fault
/// could lose.
const RECENT_JOBS: usize = 64;

/// The prefix of the ids of the swarm's simulated minions.
const SWARM_PREFIX: &str = "web";

/// A kind of client that a Jepsen run can start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Workload {
    /// Writes increasing values to cluster settings ([`registers`]).
    Registers,
    /// Reads the settings that the register workload writes, in every consistency mode ([`reads`]).
    Reads,
    /// Accepts, rejects and deletes minion keys ([`keys`]).
    Keys,
    /// Submits new keys, forming a grow-only set ([`set`]).
    Set,
    /// Submits jobs and waits for their returns ([`jobs`]).
    Jobs,
    /// Submits jobs that record each of their starts on disk ([`starts`]).
    Starts,
    /// Sends increasing numbers to the mine and reads them ([`mine`]).
    Mine,
    /// Appends to several lists atomically and reads them ([`append`]).
    Append,
    /// Listens to every master's event stream ([`events`]).
    Events,
    /// Accepts and rejects keys, and authenticates with them ([`revoke`]).
    Revoke,
    /// Submits bursts of jobs to all simulated minions ([`storms`]).
    Storms,
    /// Pushes directories of files concurrently ([`pushes`]).
    Pushes,
    /// Sends events whose reactions record each of their starts on disk ([`reactor`]).
    Reactor,
    /// Defines schedules whose runs record each of their starts on disk ([`schedules`]).
    Schedules,
    /// Uses the remaining features, and measures the processes. It makes a mix the soak test.
    Soak,
}

impl Workload {
    /// Returns the name by which test configurations and reports refer to this workload.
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
            Self::Reactor => "reactor",
            Self::Schedules => "schedules",
            Self::Soak => "soak",
        }
    }
}

/// The ids of the most recently acknowledged jobs, at most [`RECENT_JOBS`]. Clones share the list.
#[derive(Debug, Clone, Default)]
pub struct RecentJobs(Arc<Mutex<Vec<JobId>>>);

impl RecentJobs {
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

    /// Forgets all jobs, so that no reader chooses one that has expired during a long pause.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// A master's name and the address at which minions connect to it.
#[derive(Debug, Clone)]
pub struct MasterEndpoint {
    /// The name of the master.
    pub master: String,
    /// The address on which the master accepts minion sessions.
    pub session: SocketAddr,
}

/// The state that every workload client needs. Clones share all of it.
#[derive(Clone)]
pub struct WorkloadContext {
    /// The masters' API sockets, and the run's history, clock and stop signal.
    pub client_context: ClientContext,
    /// The masters that may currently be cut off from a majority.
    pub isolated: IsolatedMasters,
    /// The ids of the minion processes that run jobs.
    pub workers: Arc<Vec<String>>,
    /// The ids of the minion processes whose keys are accepted, rejected and deleted during the
    /// run.
    pub guests: Arc<Vec<String>>,
    /// The ids of the simulated minions in the swarm.
    pub swarm: Arc<Vec<String>>,
    /// The address at which minions connect to each master, by master index.
    pub endpoints: Arc<Vec<MasterEndpoint>>,
    /// The factory for phantoms, fake minions that only present a key to a master.
    pub phantoms: Arc<Phantoms>,
    /// The recently acknowledged jobs, from which readers choose.
    pub recent: RecentJobs,
}

impl WorkloadContext {
    /// Creates the client state for the cluster in `testbed`.
    ///
    /// Fails if the cluster's CA fingerprint is malformed or the ZeroMQ transport cannot be
    /// created.
    pub fn new(testbed: &Testbed) -> anyhow::Result<Self> {
        let fleet = &testbed.cluster.fleet;
        let session_port = fleet.ports().session;
        let endpoint_of = |master: &saltern_fleet::Master| MasterEndpoint {
            master: master.name.clone(),
            session: SocketAddr::from((master.address, session_port)),
        };

        let ids: Vec<String> = fleet.minions.iter().map(|minion| minion.id.clone()).collect();
        let (workers, guests) = ids.split_at(testbed.layout.workers.min(ids.len()));
        let swarm =
            (1..=testbed.layout.swarm).map(|number| format!("{SWARM_PREFIX}-{number}")).collect();
        Ok(Self {
            client_context: testbed.context.clone(),
            isolated: testbed.isolated.clone(),
            workers: Arc::new(workers.to_vec()),
            guests: Arc::new(guests.to_vec()),
            swarm: Arc::new(swarm),
            endpoints: Arc::new(fleet.masters.iter().map(endpoint_of).collect()),
            phantoms: Arc::new(Phantoms::new(testbed.cluster.ca_fingerprint.parse()?)?),
            recent: RecentJobs::default(),
        })
    }

    /// Spawns the clients of each workload in `kinds` into `clients`, plus a task that records
    /// leader changes. `readers` is the number of clients for [`Workload::Reads`]. All of them end
    /// when the run stops.
    pub fn start(&self, kinds: &[Workload], readers: u64, clients: &mut JoinSet<()>) {
        // `drop` only discards a task's abort handle. The task keeps running in `clients`.
        for kind in kinds {
            match kind {
                Workload::Registers => {
                    // The first register is the retention of jobs, which the soak test needs.
                    let first = usize::from(kinds.contains(&Workload::Soak));
                    for number in first..registers::NAMES.len() {
                        clients.spawn(registers::run(self.clone(), number));
                    }
                }
                Workload::Reads => {
                    for number in 0..readers {
                        clients.spawn(reads::run(self.clone(), number));
                    }
                }
                Workload::Keys => drop(clients.spawn(keys::run(self.clone()))),
                // Enrol new minion keys, which form a grow-only set.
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

                // Run jobs that record each of their starts on disk.
                Workload::Starts => {
                    for number in 0..starts::CLIENTS {
                        clients.spawn(starts::run(self.clone(), number));
                    }
                }
                Workload::Mine => drop(clients.spawn(mine::run(self.clone()))),
                Workload::Append => append::start(self, clients),
                Workload::Pushes => pushes::start(self, clients),
                Workload::Reactor => reactor::start(self, clients),
                // Schedules run without clients, and the soak test starts its own.
                Workload::Schedules | Workload::Soak => {}
                Workload::Events => {
                    for number in 0..self.client_context.masters() {
                        clients.spawn(events::run(self.clone(), number));
                    }
                }

                // Accept and reject keys, and authenticate with them.
                Workload::Revoke => {
                    for number in 0..revoke::CLIENTS {
                        clients.spawn(revoke::run(self.clone(), number));
                    }
                }

                // Submit bursts of jobs to many minions.
                Workload::Storms => drop(clients.spawn(storms::run(self.clone()))),
            }
        }

        clients.spawn(failover::watch(self.clone()));
    }
}

/// The base id of each workload's stream of random numbers. A client adds its own number, so that
/// each client draws from a separate stream. Stream 1 belongs to the nemeses, which inject faults.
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
    pub const REACTOR: u64 = 1_200;
    pub const SCHEDULES: u64 = 1_300;
    pub const FEATURES: u64 = 1_400;
}
