//! The agent: the event loop that keeps a minion attached to a master, accepts jobs, and delivers
//! their outcomes.
//!
//! - `run` is the loop itself.
//! - `connection` holds the session and fan-out subscription of one master.
//! - `standby` maintains a standby session with a second master, and moves between masters.
//! - `incoming` handles the master's messages, and `stall` estimates how stale they may be.
//! - `core` holds the agent's state (rules, journal, outbox, delivery queue), carries out decisions
//!   and passes jobs to the executor.
//! - `outcomes` stores the outcomes of finished jobs, and deletes them once they are committed.
//! - `controls` applies a blackout to the agent's own functions, and reads `mine_functions` from
//!   the pillar.
//! - `definitions` runs `schedule.*` and `beacons.*`, and reports invalid schedules and beacons.
//! - `events` takes events into the event outbox, and sends the start event.
//! - `scheduler` starts the runs of the minion's own schedules, and reports them.
//! - `masterless` stands in for the masters of a minion that has none.
//! - `beacons` connects the beacons to the loop.
//! - `statistics` starts the samples of the host's statistics, and sends their rows.
//! - `packages` starts the collections of the host's packages.
//! - `calls` sends requests to the master and handles the responses.
//! - `agent_functions` implements the functions that run inside the agent, such as `mine.*`,
//!   `saltutil.*` and `grains.setval`. They reach the loop through `loop_handle`.
//!
//! **Invariants.** One task owns all of the agent's state. A decision is written to disk before it
//! is carried out, and a result is written to disk before it is reported. Nothing depends on any
//! single message arriving, because masters repeat their offers and the agent repeats its requests.
//!
//! The agent never obeys a master that is not in the master list, and never discards an uncommitted
//! outcome.

mod agent_functions;
mod beacons;
mod calls;
mod connection;
mod controls;
mod core;
mod definitions;
mod dial_warnings;
mod events;
mod grain_store;
mod incoming;
mod last_good;
mod loop_handle;
mod loop_requests;
mod masterless;
mod outcomes;
mod packages;
mod reboot;
mod relay;
mod revocation;
mod run;
mod scheduler;
mod stall;
mod standby;
mod startup;
mod statistics;
mod subscription;
mod template_answers;

pub use events::SendEventError;
pub use scheduler::ScheduleHandle;

use crate::config::Config;
use crate::dir::DataDirError;
use crate::executor::Executor;
use crate::journal::JournalError;
use crate::outbox::OutboxError;
use futures::FutureExt;
use futures::future::BoxFuture;
use saltern_states::masters::Relay;
use saltern_wire::MasterId;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::io::{Address, Io};
use saltern_wire::minion_event::MinionEvent;
use saltern_wire::session::KeyStatus;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The reason why the minion's agent could not start. Each message is a single line.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration has no `ca_fingerprint`.
    #[error(
        "ca_fingerprint is not set; add the CA fingerprint that `saltern cluster status` shows to \
         the minion's configuration, or pass --ca-fingerprint"
    )]
    NoCaFingerprint,
    /// The configuration names no master.
    #[error(
        "no master is configured; set `master: [HOST, …]` in the minion's configuration, or pass \
         --master, or set `file_client: local` to run without masters; /etc/salt is not read, so \
         convert it with `saltern-minion import`"
    )]
    NoMaster,
    /// The data directory could not be read or written.
    #[error(transparent)]
    Directory(#[from] DataDirError),
    /// The journal of jobs could not be read or written.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The outbox of job outcomes or of events could not be read or written.
    #[error(transparent)]
    Outbox(#[from] OutboxError),
}

/// Fails if `config` has no master or no CA fingerprint, unless the minion runs without masters.
pub(crate) fn check_masters(config: &Config) -> Result<(), StartError> {
    if config.states.is_masterless {
        return Ok(());
    }
    if config.masters.is_empty() {
        return Err(StartError::NoMaster);
    }
    config.ca_fingerprint.map(drop).ok_or(StartError::NoCaFingerprint)
}

/// A snapshot of the agent's connection to the masters and of its jobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The fingerprint of the minion's key.
    pub fingerprint: Fingerprint,
    /// The master that the minion is attached to and obeys, if any.
    pub attached: Option<Attached>,
    /// The status of the minion's key, as last reported by a master. `None` if no master has
    /// reported it.
    pub key_status: Option<KeyStatus>,
    /// Whether the minion receives its master's broadcasts. They arrive over the master's publish
    /// socket (the fan-out), or through the session if that socket is unreachable.
    pub subscribed: bool,
    /// The second master, if any, with which the minion holds a standby session for failover.
    pub standby: Option<Attached>,
    /// The number of times that the minion has dialled a master for its primary session. Standby
    /// sessions are not counted.
    pub attempts: u64,
    /// The number of jobs that are in the journal and have no outcome yet.
    pub running: usize,
    /// The number of job outcomes that the masters have not committed yet.
    pub waiting: usize,
}

/// A master with which the minion has a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attached {
    /// The ID of the master.
    pub master: MasterId,
    /// The name of the master.
    pub name: String,
    /// The address at which the minion dialled the master.
    pub address: Address,
}

/// The entry point for starting a minion's agent. See [`Agent::start`].
pub struct Agent;

impl Agent {
    /// Opens the data directory, recovers the jobs that an earlier agent left unfinished, and
    /// spawns the agent's loop. Must be called inside a Tokio runtime.
    ///
    /// Production, tests and the simulation differ only in the `io` and `executor` that they pass.
    ///
    /// Fails if the configuration has no CA fingerprint or no master, or if the files in the data
    /// directory cannot be opened.
    pub fn start(
        config: Config,
        io: Io,
        executor: Arc<dyn Executor>,
    ) -> Result<AgentHandle, StartError> {
        Self::start_wrapped(config, io, executor, |agent| agent)
    }

    /// Opens the data directory and starts the agent, passing the future of its event loop through
    /// `wrap` before spawning it. The wrapper controls when the loop is polled.
    ///
    /// Fails if the configuration has no CA fingerprint or no master, or if the files in the data
    /// directory cannot be opened.
    pub fn start_wrapped(
        config: Config,
        io: Io,
        executor: Arc<dyn Executor>,
        wrap: impl FnOnce(BoxFuture<'static, ()>) -> BoxFuture<'static, ()>,
    ) -> Result<AgentHandle, StartError> {
        let (core, receivers) = core::AgentCore::open(config, io, executor)?;
        let (status_sender, status) = watch::channel(Status {
            fingerprint: core.identity.public_key().fingerprint(),
            attached: None,
            key_status: None,
            subscribed: false,
            standby: None,
            attempts: 0,
            running: core.running.len(),
            waiting: core.delivery.len(),
        });

        let loop_handle = core.loop_handle.clone();
        let token = CancellationToken::new();
        let tasks = TaskTracker::new();
        tasks.spawn(wrap(
            run::run(core, receivers, status_sender, token.clone(), tasks.clone()).boxed(),
        ));
        tasks.close();
        Ok(AgentHandle { status, loop_handle, token, tasks })
    }
}

/// A handle to a running agent. Dropping the handle does not stop the agent. Call
/// [`AgentHandle::stop`] for that.
pub struct AgentHandle {
    status: watch::Receiver<Status>,
    loop_handle: loop_handle::LoopHandle,
    token: CancellationToken,
    tasks: TaskTracker,
}

impl AgentHandle {
    /// Returns the agent's current status.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Checks that the agent's loop is responsive, by waiting for its reply to an empty request.
    /// Never returns if the loop has ended or is stuck.
    pub async fn ping_loop(&self) {
        if self.loop_handle.request(loop_handle::LoopRequest::Ping).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns the channel through which running functions send requests to this agent and its
    /// masters.
    pub fn relay(&self) -> Relay {
        agent_functions::relay(self.loop_handle.clone())
    }

    /// Sends `event` from this minion, and returns when it is in the event outbox on disk. The
    /// agent then delivers it exactly once, also after a restart.
    ///
    /// Fails with a message for the operator if the event is invalid, the outbox is full or not
    /// writable, or the agent is stopping.
    pub async fn send_event(&self, event: MinionEvent) -> Result<(), SendEventError> {
        self.loop_handle.send_event(event).await
    }

    /// Returns the handle of the scheduler that runs the minion's own schedules.
    pub fn schedules(&self) -> ScheduleHandle {
        self.loop_handle.schedules()
    }

    /// Sends an event as if the beacon `name` had reported the mapping `data`, and returns when it
    /// is in the event outbox on disk. This is for simulated minions, which have no host to check.
    ///
    /// Fails if the outbox is not writable, or if the agent is stopping. The event may still be
    /// sent in that case.
    pub async fn send_beacon_event(
        &self,
        name: &str,
        data: saltern_wire::Value,
    ) -> Result<(), SendEventError> {
        self.loop_handle.send_beacon_event(name, data).await
    }

    /// Returns a handle to the minion's beacons.
    pub fn beacons(&self) -> &crate::beacons::BeaconHandle {
        &self.loop_handle.beacons
    }

    /// Returns a receiver that is notified whenever the agent's status changes.
    pub fn watch(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Waits until the agent's status satisfies `predicate`, and returns that status. Returns
    /// `None` if the agent stops first.
    pub async fn wait_for(&self, predicate: impl FnMut(&Status) -> bool) -> Option<Status> {
        self.status.clone().wait_for(predicate).await.ok().map(|status| status.clone())
    }

    /// Waits until the agent's loop has ended. Unless it is stopped, the loop ends only if it
    /// panics.
    pub async fn ended(&self) {
        let mut status = self.status.clone();
        // The channel closes only when the loop ends.
        while status.changed().await.is_ok() {}
    }

    /// Stops the agent's loop and waits for it to end. Jobs that have their own processes keep
    /// running.
    pub async fn stop(self) {
        self.token.cancel();
        self.tasks.wait().await;
    }
}
