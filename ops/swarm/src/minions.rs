//! Starts, stops, freezes and disconnects the minions of one worker.

use crate::SwarmConfig;
use crate::call_scheduler::CallScheduler;
use crate::executor::{ExecutionCounters, HarmlessExecutor};
use crate::faults::{
    CuttableTransport, DIAL_QUEUE_TIMEOUT, Dials, MinionFaults, poll_unless_frozen,
};
use crate::states::{HandshakeProber, RootedStateRunner};
use crate::status_table::{StatusTable, track_status};
use futures::FutureExt;
use saltern_minion::agent::{Agent, AgentHandle, StartError};
use saltern_minion::config::Config;
use saltern_minion::dir::MinionDataDir;
use saltern_wire::io::{Disk, Io};
use saltern_wire::{Map, MinionId};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::TaskTracker;

/// The pause between starting one group of simulated minions and the next, which limits the start
/// rate.
const START_BATCH_PAUSE: Duration = Duration::from_millis(50);

/// The resources that all minions of one worker share.
pub struct WorkerResources {
    /// The I/O interfaces. The disk is a `Pool`, which stores the files of all the worker's minions
    /// in one log.
    pub io: Io,
    /// The configuration of all minions.
    pub config: Config,
    /// The host's grains, which are the same for all minions.
    pub facts: Map,
    /// The connection status of each minion.
    pub status_table: Arc<StatusTable>,
    /// The counters of the calls that the minions have run.
    pub tally: Arc<ExecutionCounters>,
    /// The counters and the concurrency limit of connection attempts.
    pub dials: Arc<Dials>,
    /// The scheduler that holds function calls back until all minions of the worker have received
    /// the job.
    pub call_scheduler: Arc<CallScheduler>,
    /// The background tasks: the scheduler's loop, and one status watcher per minion.
    tasks: TaskTracker,
    roots: Option<std::path::PathBuf>,
}

impl WorkerResources {
    /// Creates the shared resources for one worker of the swarm that `plan` describes.
    pub fn new(plan: &SwarmConfig, io: Io, status_table: Arc<StatusTable>) -> Self {
        let facts = json!({
            "os": "Swarm",
            "os_family": "Swarm",
            "kernel": "Linux",
            "cpuarch": std::env::consts::ARCH,
            "swarm": plan.prefix,
        });

        let facts = facts.as_object().cloned().unwrap_or_default();
        let counters = Arc::default();

        let dials = Arc::default();
        let tasks = TaskTracker::new();
        let call_scheduler = Arc::new(CallScheduler::new(&tasks));
        Self {
            io,
            config: plan.config.clone(),
            facts,
            status_table,
            tally: counters,
            dials,
            call_scheduler,
            tasks,
            roots: plan.roots.clone(),
        }
    }
}

/// One minion of a worker.
struct SwarmMinion {
    id: MinionId,
    faults: watch::Sender<MinionFaults>,
    /// The running agent, or `None` while the minion is stopped.
    agent: Option<AgentHandle>,
}

/// The minions of one worker, indexed by their number within the worker.
pub struct SwarmMinions {
    resources: Arc<WorkerResources>,
    minions: Vec<SwarmMinion>,
}

impl SwarmMinions {
    /// Creates one stopped minion for each of `ids`.
    pub fn new(resources: WorkerResources, ids: Vec<MinionId>) -> Self {
        let member = |id| SwarmMinion {
            id,
            faults: watch::Sender::new(MinionFaults::default()),
            agent: None,
        };
        Self { resources: Arc::new(resources), minions: ids.into_iter().map(member).collect() }
    }

    /// Returns the numbers of the first `count` minions that satisfy `predicate`.
    fn first_matching(&self, count: usize, predicate: impl Fn(&SwarmMinion) -> bool) -> Vec<usize> {
        let found = self.minions.iter().enumerate().filter(|(_, member)| predicate(member));
        found.map(|(number, _)| number).take(count).collect()
    }

    /// Starts all stopped minions, at a rate of `per_second`, and returns how many were started.
    ///
    /// Fails with the error of the first minion that does not start.
    pub async fn start(&mut self, per_second: usize) -> Result<usize, StartError> {
        let stopped = self.first_matching(usize::MAX, |member| member.agent.is_none());

        // There are 20 batches per second. No pause is needed if all fit into one second.
        let batch_size = (per_second / 20).max(1);
        for (batch, numbers) in stopped.chunks(batch_size).enumerate() {
            if batch > 0 && per_second < stopped.len() {
                tokio::time::sleep(START_BATCH_PAUSE).await;
            }

            // Start the minions of this batch in parallel.
            let mut starting = JoinSet::new();
            for number in numbers {
                let resources = self.resources.clone();
                let number = *number;
                let member = &self.minions[number];
                let id = member.id.clone();
                let faults = member.faults.subscribe();
                self.resources.status_table.set_stopped(number, false);
                starting
                    .spawn(async move { (number, start_agent(&resources, number, id, faults)) });
            }

            while let Some(started) = starting.join_next().await {
                // A panic in the task exits the worker through the panic hook.
                let Ok((number, started)) = started else { continue };
                match started {
                    Ok(agent) => self.minions[number].agent = Some(agent),
                    Err(error) => {
                        self.resources.status_table.set_stopped(number, true);
                        return Err(error);
                    }
                }
            }
        }

        Ok(stopped.len())
    }

    /// Stops the first `count` running minions, and returns how many were stopped.
    pub async fn stop(&mut self, count: usize) -> usize {
        let numbers = self.first_matching(count, |member| member.agent.is_some());
        let mut stopping = JoinSet::new();
        for number in &numbers {
            let Some(agent) = self.minions[*number].agent.take() else { continue };
            self.thaw_one(*number);
            self.resources.status_table.set_stopped(*number, true);
            stopping.spawn(agent.stop());
        }

        stopping.join_all().await;
        numbers.len()
    }

    /// Stops the first `count` running minions, then starts all stopped minions at once. Returns
    /// how many were stopped.
    ///
    /// Fails if a minion does not start.
    pub async fn restart(&mut self, count: usize) -> Result<usize, StartError> {
        let stopped = self.stop(count).await;
        self.start(usize::MAX).await?;
        Ok(stopped)
    }

    /// Cuts the connections of the first `count` running minions, and returns how many were cut.
    pub fn cut(&self, count: usize) -> usize {
        let numbers = self.first_matching(count, |member| member.agent.is_some());
        for number in &numbers {
            self.minions[*number].faults.send_modify(|faults| faults.cuts += 1);
        }
        numbers.len()
    }

    /// Freezes the first `count` running minions that are not frozen yet, and returns how many were
    /// frozen.
    pub fn freeze(&self, count: usize) -> usize {
        let numbers = self.first_matching(count, |member| {
            member.agent.is_some() && !member.faults.borrow().frozen
        });
        for number in &numbers {
            self.resources.status_table.set_frozen(*number, true);
            self.minions[*number].faults.send_modify(|faults| faults.frozen = true);
        }
        numbers.len()
    }

    /// Resumes all frozen minions, and returns how many there were.
    pub fn thaw(&self) -> usize {
        let numbers = self.first_matching(usize::MAX, |member| member.faults.borrow().frozen);
        numbers.iter().for_each(|number| self.thaw_one(*number));
        numbers.len()
    }

    fn thaw_one(&self, number: usize) {
        self.resources.status_table.set_frozen(number, false);
        self.minions[number].faults.send_modify(|faults| faults.frozen = false);
    }
}

/// Starts the agent of one minion, and a task that copies its status to the status table.
fn start_agent(
    resources: &Arc<WorkerResources>,
    number: usize,
    id: MinionId,
    faults: watch::Receiver<MinionFaults>,
) -> Result<AgentHandle, StartError> {
    // The dial timeout has to cover the wait for a permit to connect. The transport limits the
    // handshake itself.
    let config = Config {
        data_dir: id.as_str().into(),
        id,
        dial_timeout: DIAL_QUEUE_TIMEOUT,
        ..resources.config.clone()
    };

    // Wrap the transport so that the swarm can cut the minion's links.
    let transport = CuttableTransport::new(
        resources.io.transport.clone(),
        faults.clone(),
        resources.dials.clone(),
    );
    let io = Io { transport: Arc::new(transport), ..resources.io.clone() };

    // Build the executor. To run states it needs the agent's relay to the master, which is sent to
    // it once the agent has started.
    let disk: Arc<dyn Disk> = resources.io.disk.clone();
    let outbox = MinionDataDir::at(disk.clone(), &config.data_dir).outbox();
    let counters = resources.tally.clone();
    let call_scheduler = resources.call_scheduler.clone();
    let (relay_sender, relay) = watch::channel(None);
    let state_runner = resources.roots.as_ref().map(|roots| {
        let prober =
            HandshakeProber { config: config.clone(), io: io.clone(), runtime: Handle::current() };
        RootedStateRunner { root: roots.join(config.id.as_str()), relay, prober: Arc::new(prober) }
    });
    let executor = HarmlessExecutor::new(
        disk,
        outbox,
        resources.facts.clone(),
        counters,
        call_scheduler,
        number,
        state_runner,
    );

    // Start the agent so that the swarm can freeze it.
    let agent = Agent::start_wrapped(config, io, Arc::new(executor), |agent| {
        poll_unless_frozen(agent, faults).boxed()
    })?;

    relay_sender.send_replace(Some(agent.relay()));
    resources.tasks.spawn(track_status(resources.status_table.clone(), number, agent.watch()));
    Ok(agent)
}
