//! Performs the checks of one beacon outside of the agent's loop, and turns each report into events
//! that may leave the host.

use super::Shared;
use super::worker::Worker;
use crate::modules::beacons::{BeaconConfig, Monitor, Report, StatisticsSource};
use crate::modules::dir::RUN_LOCK_FILE;
use crate::modules::{Context, HostMut, NoTree};
use saltern_states::{KnownSecrets, RunLocation, SaltBeaconCheck, SaltBeacons};
use saltern_system::disk::SystemDisk;
use saltern_wire::MinionId;
use saltern_wire::io::Disk;
use saltern_wire::minion_event::MinionEvent;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The means to run the checks of one beacon. Dropping it releases the beacon's resources.
pub(super) struct Checker {
    shared: Arc<Shared>,
    location: RunLocation,
    name: String,
    config: Arc<BeaconConfig>,
    /// The minion's context when the beacon was configured.
    context: Context,
    /// The monotonic time at which the beacon was configured.
    configured_at: Duration,
    thread: Thread,
}

/// The thread on which a beacon's checks run.
enum Thread {
    /// The own thread of a built-in beacon.
    BuiltIn(Worker<Option<Box<dyn Monitor>>>),
    /// The thread that all Python beacons share.
    Python(Arc<Worker<SaltBeacons>>),
}

/// The result of one check, with secrets masked.
#[derive(Default)]
pub(super) struct CheckResult {
    /// The valid events of the check.
    pub(super) events: Vec<MinionEvent>,
    pub(super) error: Option<String>,
    /// Whether the check left input unread, so that the next one should follow soon.
    pub(super) has_more: bool,
}

impl Checker {
    /// Prepares the checks of the beacon `name`.
    ///
    /// Fails if no thread can be started.
    pub(super) fn new(
        shared: Arc<Shared>,
        location: RunLocation,
        context: Context,
        name: String,
        config: Arc<BeaconConfig>,
    ) -> Result<Self, String> {
        let thread = if config.is_built_in() {
            let config = config.clone();
            let run_lock = location.data_dir.join(RUN_LOCK_FILE);
            let statistics = shared.statistics.clone();
            Thread::BuiltIn(Worker::start(move || create_monitor(&config, &run_lock, statistics))?)
        } else {
            Thread::Python(python_thread(&shared, &location)?)
        };

        let configured_at = context.clock.monotonic();
        Ok(Self { shared, location, name, config, context, configured_at, thread })
    }

    /// Checks the host once. Dropping the future kills the program that a built-in beacon is
    /// running, if any.
    pub(super) async fn check(&self, context: Context) -> CheckResult {
        let id = context.id.clone();
        let name = self.name.clone();
        let data_dir = self.location.data_dir.clone();
        let finish = move |report: Report| CheckResult::new(report, &id, &name, &data_dir);

        // The thread sends its stop guard into this channel, where it stays unread.
        let (guard_sender, _guard_receiver) = tokio::sync::oneshot::channel();
        let result = match &self.thread {
            Thread::BuiltIn(worker) => {
                let root = self.location.root.clone();
                let task = move |monitor: &mut Option<Box<dyn Monitor>>| {
                    let host = HostMut::new(context, root, Rc::new(NoTree));
                    drop(guard_sender.send(host.stop_guard()));

                    let mut report = Report::default();
                    if let Some(monitor) = monitor {
                        let result = monitor.check(&host, &mut report);
                        report.attempt(result);
                    }
                    finish(report)
                };
                worker.run(task).await
            }
            Thread::Python(worker) => {
                let check = SaltBeaconCheck {
                    context,
                    name: self.name.clone(),
                    config: self.config.clone(),
                    configured_at: self.configured_at,
                    reload_count: self.shared.reload_count.load(Ordering::Relaxed),
                };
                let task = move |python: &mut SaltBeacons| {
                    finish(match python.check(&check) {
                        Ok(events) => Report { events, ..Report::default() },
                        Err(error) => {
                            Report { error: Some(error.to_string()), ..Report::default() }
                        }
                    })
                };
                worker.run(task).await
            }
        };
        result.unwrap_or_else(|error| CheckResult { error: Some(error), ..CheckResult::default() })
    }

    /// Calls the function `close` of a Python beacon, as Salt does when a beacon pauses or ends.
    pub(super) fn close(&self) {
        let Thread::Python(worker) = &self.thread else { return };
        let context = self.context.clone();
        let name = self.name.clone();
        let config = self.config.clone();
        worker.send(move |python| python.close(&context, &name, &config));
    }
}

impl Drop for Checker {
    fn drop(&mut self) {
        self.close();
    }
}

impl CheckResult {
    /// Masks the secrets in `report`, and makes events of the beacon `name` from it.
    fn new(report: Report, minion: &MinionId, name: &str, data_dir: &Path) -> Self {
        let Report { events, error, has_more } = report;
        if events.is_empty() && error.is_none() {
            return Self { has_more, ..Self::default() };
        }

        // Mask before the tag is shortened, because a part of a secret is not recognised.
        let secrets = KnownSecrets::load(data_dir);
        let name = secrets.mask(name);
        let mut masked = Vec::new();
        for mut data in events {
            secrets.mask_json(&mut data);
            masked.push(MinionEvent::of_beacon(minion, &name, data));
        }
        Self { events: masked, error: error.map(|error| secrets.mask(&error)), has_more }
    }
}

/// Creates the monitor of a built-in beacon. `run_lock` is the file that state runs lock.
fn create_monitor(
    config: &BeaconConfig,
    run_lock: &Path,
    statistics: Arc<dyn StatisticsSource>,
) -> Option<Box<dyn Monitor>> {
    let mut monitor = config.monitor()?;
    monitor.read_statistics_from(statistics);
    if config.disable_during_state_run {
        // The file is missing before the first state run. If it cannot be created, the monitor
        // reports that it cannot watch it.
        if !run_lock.exists() {
            let _ = SystemDisk.append(run_lock, &[]);
        }
        monitor.ignore_state_runs(run_lock);
    }
    Some(monitor)
}

/// Returns the thread of the Python beacons, and starts it if no other beacon is using it.
fn python_thread(
    shared: &Shared,
    location: &RunLocation,
) -> Result<Arc<Worker<SaltBeacons>>, String> {
    let mut current = shared.python.lock();
    if let Some(worker) = current.upgrade() {
        return Ok(worker);
    }

    let settings = shared.settings.as_ref().clone();
    let location = location.clone();
    let worker = Arc::new(Worker::start(move || SaltBeacons::new(settings, location))?);
    *current = Arc::downgrade(&worker);
    Ok(worker)
}
