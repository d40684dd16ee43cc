//! Runs one beacon: checks the host at its interval, queues its events, and reports its failures.

use super::checker::{CheckResult, Checker};
use super::{BeaconState, BeaconStatus, Shared};
use crate::modules::Context;
use crate::modules::beacons::{self, BeaconConfig, INTERVAL_DEFAULT, INTERVAL_MIN};
use parking_lot::Mutex;
use saltern_states::{KnownSecrets, RunLocation, is_state_run_in_progress};
use saltern_wire::minion_event::MinionEvent;
use saltern_wire::{LogicalTime, Value};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time after which a check that has not ended counts as failing.
const SLOW_CHECK: Duration = Duration::from_secs(120);

/// The minimum time between two events about the failures of one beacon.
const ERROR_EVENT_INTERVAL: Duration = Duration::from_secs(60);

/// The factor by which the pause after a failed check exceeds the duration of that check. A Python
/// beacon that hangs thus leaves the shared process to the others most of the time.
const FAILURE_PAUSE_FACTOR: u32 = 3;

/// The maximum pause that a failed check causes.
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(90);

/// One running beacon.
pub(super) struct Runner {
    shared: Arc<Shared>,
    location: RunLocation,
    name: String,
    status: Arc<Mutex<BeaconStatus>>,
    /// The error that the last event about a failure had, unless a check has succeeded since.
    announced_error: Option<String>,
    /// The monotonic time before which no further event about a failure is sent.
    next_announcement: Duration,
}

impl Runner {
    pub(super) fn new(
        shared: Arc<Shared>,
        location: RunLocation,
        name: String,
        status: Arc<Mutex<BeaconStatus>>,
    ) -> Self {
        let next_announcement = Duration::ZERO;
        Self { shared, location, name, status, announced_error: None, next_announcement }
    }

    /// Runs the beacon with the configuration `config`, until it is finished or the agent stops.
    /// `are_enabled` is whether beacons as a whole are enabled.
    pub(super) async fn run(mut self, config: Value, are_enabled: bool) {
        let Some(context) = self.shared.agent.context().await else { return };
        if let Err(error) = self.start(&context, &config, are_enabled).await {
            let error = KnownSecrets::load(&self.location.data_dir).mask(&error);
            self.handle_failure(&context, error).await;
        }
    }

    /// Starts the beacon unless it is disabled, and runs its checks.
    ///
    /// Fails if the beacon cannot be started.
    async fn start(
        &mut self,
        context: &Context,
        config: &Value,
        are_enabled: bool,
    ) -> Result<(), String> {
        let config =
            Arc::new(beacons::parse(&self.name, config).map_err(|error| error.to_string())?);
        self.status.lock().interval = config.interval.as_secs_f64();

        // In shadow mode, the stock salt-minion sends the same events.
        if !are_enabled || !config.enabled || self.shared.settings.salt.shadow {
            self.status.lock().state = BeaconState::Disabled;
            return Ok(());
        }

        let checker = Checker::new(
            self.shared.clone(),
            self.location.clone(),
            context.clone(),
            self.name.clone(),
            config.clone(),
        )?;
        while let Some(pause) = self.check_once(&checker, &config).await {
            sleep(pause).await;
        }
        Ok(())
    }

    /// Runs one check, unless the beacon is paused. Returns the time until the next one, or `None`
    /// if the beacon is finished or the agent is stopping.
    async fn check_once(&mut self, checker: &Checker, config: &BeaconConfig) -> Option<Duration> {
        if config.disable_during_state_run && is_state_run_in_progress(&self.location.data_dir) {
            let previous = std::mem::replace(&mut self.status.lock().state, BeaconState::Paused);
            if previous != BeaconState::Paused {
                checker.close();
            }
            return Some(config.interval.min(INTERVAL_DEFAULT));
        }

        // A slow check is reported, but not repeated. Another one would block in the same way.
        let context = self.shared.agent.context().await?;
        let started_at = context.clock.monotonic();
        let mut check = pin!(checker.check(context.clone()));
        let result = match timeout(SLOW_CHECK, &mut check).await {
            Ok(result) => result,
            Err(_) => {
                let error = format!(
                    "the check has been running for more than {} s; look for a file system or a \
                     program that does not respond",
                    SLOW_CHECK.as_secs()
                );
                self.handle_failure(&context, error).await;
                check.await
            }
        };
        let duration = context.clock.monotonic().saturating_sub(started_at);

        let CheckResult { events, error, has_more } = result;
        let queued = self.queue(&context, events).await;
        let pause = if has_more { INTERVAL_MIN } else { config.interval };
        if let Some(error) = error.or(queued.err()) {
            self.handle_failure(&context, error).await;
            return Some(pause.max((duration * FAILURE_PAUSE_FACTOR).min(FAILURE_PAUSE_MAX)));
        }

        if self.announced_error.take().is_some() {
            tracing::info!(beacon = self.name, "beacon works again");
        }
        let mut status = self.status.lock();
        status.error = None;
        status.state = if config.run_once { BeaconState::Finished } else { BeaconState::Running };
        (!config.run_once).then_some(pause)
    }

    /// Puts the events of a check into the event outbox, and records the check in the status.
    async fn queue(&self, context: &Context, events: Vec<MinionEvent>) -> Result<(), String> {
        let count = events.len() as u64;
        let result = if count == 0 { Ok(()) } else { self.shared.agent.queue(events).await };

        let now = LogicalTime::from_unix_micros(context.clock.wall_unix_micros()).salt_stamp();
        let mut status = self.status.lock();
        if count > 0 {
            status.events += count;
            status.last_event = Some(now.clone());
        }
        status.last_check = Some(now);
        result
    }

    /// Records `error` in the status. If the error is new, also logs it and sends an event.
    async fn handle_failure(&mut self, context: &Context, error: String) {
        let now = context.clock.monotonic();
        if self.announced_error.as_ref() != Some(&error) && now >= self.next_announcement {
            self.announced_error = Some(error.clone());
            self.next_announcement = now + ERROR_EVENT_INTERVAL;
            tracing::warn!(
                beacon = self.name,
                error,
                "beacon failed, so its events may be missing; check its configuration"
            );

            // If the event cannot be written, the log and the status still have the error.
            let event = MinionEvent::of_failed_beacon(&context.id, &self.name, &error);
            let _ = self.shared.agent.queue(vec![event]).await;
        }

        let mut status = self.status.lock();
        status.state = BeaconState::Failing;
        status.error = Some(error);
    }
}
