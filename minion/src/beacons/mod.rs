//! Runs the minion's beacons, and turns their reports into events (ADR 80).
//!
//! ```text
//!   Beacons ─▶ one future for each beacon ─┬─▶ its own thread ──▶ built-in monitor
//!                    │                     └─▶ a shared thread ─▶ Python process
//!                    └─▶ mask secrets, limit the size ─▶ event outbox
//! ```
//!
//! - `runner` decides when one beacon checks the host, and reports its failures.
//! - `checker` performs the checks on the threads of `worker`.
//!
//! **Invariants.** The agent's loop never waits for a check. A beacon has at most one check in
//! progress. A beacon whose configuration has not changed keeps running, with everything that it
//! remembers. A minion without beacons has no thread, timer or Python process for them.

mod checker;
mod runner;
#[cfg(test)]
mod tests;
mod worker;

use crate::modules::Context;
use crate::modules::beacons::StatisticsSource;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use saltern_states::definitions::Beacons;
use saltern_states::{Engine, RunLocation, SaltBeacons, StateSettings};
use saltern_wire::Value;
use saltern_wire::minion_event::MinionEvent;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use worker::Worker;

/// The error of a request that the agent no longer answers.
const STOPPING: &str = "the minion is stopping; try again after it has restarted";

/// The services of the agent that beacons need.
#[async_trait::async_trait]
pub(crate) trait BeaconAgent: Send + Sync {
    /// Returns the minion's ID, current grains and clock, or `None` if the agent is stopping.
    async fn context(&self) -> Option<Context>;

    /// Puts valid beacon events into the event outbox, and returns when they are on disk.
    ///
    /// Fails with a message for the operator if they could not be written.
    async fn queue(&self, events: Vec<MinionEvent>) -> Result<(), String>;
}

/// A handle to the beacons of one agent.
#[derive(Clone)]
pub struct BeaconHandle(Arc<Shared>);

/// The data that all beacons of one agent share.
struct Shared {
    agent: Arc<dyn BeaconAgent>,
    settings: Arc<StateSettings>,
    /// The directories of the host. `None` for a simulated minion, which runs no beacons.
    location: Option<RunLocation>,
    /// The rows that the beacon `statistic` reads.
    statistics: Arc<dyn StatisticsSource>,
    statuses: Mutex<BTreeMap<String, Arc<Mutex<BeaconStatus>>>>,
    /// The number of calls of [`BeaconHandle::reload`].
    reload_count: AtomicU64,
    /// The thread of the Python process, which ends with the last beacon that uses it.
    python: Mutex<Weak<Worker<SaltBeacons>>>,
}

/// The status of one beacon since it was configured, or since the agent started.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct BeaconStatus {
    /// The beacon's state.
    pub state: BeaconState,
    /// The time between two checks, in seconds.
    pub interval: f64,
    /// The time at which the last check ended, in the format of an event's `_stamp`.
    pub last_check: Option<String>,
    /// The time of the last check that had events, in the same format.
    pub last_event: Option<String>,
    /// The number of events that the beacon has reported.
    pub events: u64,
    /// The reason why the beacon is failing or cannot run, with secrets masked.
    pub error: Option<String>,
}

/// The states of a beacon.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BeaconState {
    /// The first check has not ended yet.
    #[default]
    Starting,
    /// The last check succeeded.
    Running,
    /// The last check failed, or the current one takes too long.
    Failing,
    /// A state run is in progress, and the beacon has `disable_during_state_run`.
    Paused,
    /// The beacon has `run_once`, and its check has succeeded.
    Finished,
    /// The beacon is switched off, or the minion is in shadow mode.
    Disabled,
}

/// A beacon that has been started. Dropping it stops the beacon.
struct Started {
    config: Value,
    /// Whether beacons as a whole were enabled at the start.
    are_enabled: bool,
    _stop: DropGuard,
}

impl BeaconHandle {
    /// Creates the handle of an agent whose host is at `location`. No beacon runs before
    /// [`Self::run`] is polled.
    pub(crate) fn new(
        agent: Arc<dyn BeaconAgent>,
        settings: Arc<StateSettings>,
        location: Option<RunLocation>,
        statistics: Arc<dyn StatisticsSource>,
    ) -> Self {
        Self(Arc::new(Shared {
            agent,
            settings,
            location,
            statistics,
            statuses: Mutex::default(),
            reload_count: AtomicU64::new(0),
            python: Mutex::default(),
        }))
    }

    /// Runs the beacons that `definitions` lists, and follows its changes until its sender is
    /// dropped. Dropping the future stops all beacons.
    pub async fn run(self, mut definitions: watch::Receiver<Arc<Beacons>>) {
        let Some(location) = self.0.location.clone() else { return };
        let mut started: BTreeMap<String, Started> = BTreeMap::new();
        let mut runners = FuturesUnordered::new();
        loop {
            // Stop the beacons that were removed or changed.
            let beacons = definitions.borrow_and_update().clone();
            started.retain(|name, beacon| {
                beacon.are_enabled == beacons.enabled
                    && beacons.entries.get(name) == Some(&beacon.config)
            });
            self.0.statuses.lock().retain(|name, _| started.contains_key(name));

            // Start the new ones.
            for (name, config) in &beacons.entries {
                if started.contains_key(name) {
                    continue;
                }

                let status: Arc<Mutex<BeaconStatus>> = Arc::default();
                self.0.statuses.lock().insert(name.clone(), status.clone());

                let token = CancellationToken::new();
                let runner =
                    runner::Runner::new(self.0.clone(), location.clone(), name.clone(), status);
                let work = runner.run(config.clone(), beacons.enabled);
                runners.push(token.clone().run_until_cancelled_owned(work));
                let beacon = Started {
                    config: config.clone(),
                    are_enabled: beacons.enabled,
                    _stop: token.drop_guard(),
                };
                started.insert(name.clone(), beacon);
            }

            // Drive the beacons until the definitions change.
            loop {
                tokio::select! {
                    biased;
                    changed = definitions.changed() => match changed {
                        Ok(()) => break,
                        Err(_) => return,
                    },
                    Some(_) = runners.next() => {}
                }
            }
        }
    }

    /// Returns the status of each configured beacon, by name.
    pub fn status(&self) -> BTreeMap<String, BeaconStatus> {
        let statuses = self.0.statuses.lock();
        statuses.iter().map(|(name, status)| (name.clone(), status.lock().clone())).collect()
    }

    /// Makes the Python beacons get their modules and the pillar from the masters again.
    pub fn reload(&self) {
        self.0.reload_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Checks the configuration of the beacon `name`. A Python beacon is checked by its module in
    /// the current state tree.
    ///
    /// Fails with the reason if the beacon could not run on this minion.
    pub(crate) async fn validate(&self, name: &str, config: &Value) -> Result<(), String> {
        let parsed =
            crate::modules::beacons::parse(name, config).map_err(|error| error.to_string())?;
        if parsed.is_built_in() {
            return Ok(());
        }

        let name = name.to_owned();
        let config = config.clone();
        self.with_engine(move |engine| engine.validate_beacon(&name, &config)).await
    }

    /// Returns the sorted names of the beacons that this minion can run.
    ///
    /// Fails if the Python beacons cannot be listed.
    pub(crate) async fn available(&self) -> Result<Vec<String>, String> {
        if self.0.location.is_none() {
            return Ok(crate::modules::beacons::available().into_iter().map(Into::into).collect());
        }
        self.with_engine(Engine::available_beacons).await
    }

    /// Runs `work` on a new thread, with an engine that has its own Python process.
    async fn with_engine<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Engine) -> Result<T, crate::modules::FunctionError> + Send + 'static,
    ) -> Result<T, String> {
        let context = self.0.agent.context().await.ok_or(STOPPING)?;
        let location = self.0.location.clone().ok_or("a simulated minion runs no Python")?;
        let data_dir = location.data_dir.clone();
        let settings = StateSettings::clone(&self.0.settings);

        let worker = Worker::start(move || Engine::at(context, settings, location))?;
        let task = move |engine: &mut Engine| {
            let mask = |error: String| saltern_states::KnownSecrets::load(&data_dir).mask(&error);
            work(engine).map_err(|error| mask(error.to_string()))
        };
        worker.run(task).await?
    }
}
