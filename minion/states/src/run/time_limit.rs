//! Ends a run that exceeds its time limit.
//!
//! A timer thread stops the run's host, as a kill of the job would. That kills the running program,
//! and lets a state finish the file that it is writing. Unlike a killed run, the run then returns a
//! result for every state.
//!
//! The time counts from the moment at which the run has its lock, so it includes rendering and
//! reboots, but not the wait for another run.

use super::engine::Engine;
use saltern_modules::HostMut;
use saltern_sls::run::Outcome;
use saltern_wire::cast;
use saltern_wire::time::human;
use serde::{Deserialize, Serialize};
use std::rc::Rc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The option that holds the default time limit.
const OPTION: &str = "state_time_limit_seconds";

/// The time limit of a run.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct TimeLimit {
    length: Duration,
    /// The time on the host's wall clock at which the limit expires, in Unix microseconds.
    expires_micros: u64,
}

/// A function that acts like [`Ending::end_run`], on any thread.
pub(super) type EndRun = Arc<dyn Fn(String) + Send + Sync>;

/// The means to end one run early.
pub(super) struct Ending {
    host: Rc<HostMut>,
    /// The run's time limit, and the channel that cancels its timer when it is dropped.
    timer: Option<(TimeLimit, Sender<()>)>,
    /// The reason why the run was ended, once it has been.
    reason: Arc<OnceLock<String>>,
}

impl TimeLimit {
    /// Returns the limit of a run that starts now, or `None` if it has none. `requested` is the
    /// argument `time_limit`, which overrides the configuration. A limit of 0 means none.
    pub(super) fn starting_now(engine: &Engine, requested: Option<Duration>) -> Option<Self> {
        let configured = engine.run_context.option(OPTION).as_u64().map(Duration::from_secs);
        let length = requested.or(configured).filter(|length| !length.is_zero())?;
        let now = engine.host.context.clock.wall_unix_micros();
        Some(Self { length, expires_micros: now.saturating_add(cast::micros(length)) })
    }
}

impl Ending {
    /// Prepares to end the run on `host`, which has no time limit yet.
    pub(super) fn new(host: Rc<HostMut>) -> Self {
        Self { host, timer: None, reason: Arc::default() }
    }

    /// Ends the run when `limit` expires.
    pub(super) fn enforce_time_limit(&mut self, limit: TimeLimit) {
        let text = format!("the run exceeded its time limit of {}", human(limit.length));
        let now = self.host.context.clock.wall_unix_micros();
        let remaining = Duration::from_micros(limit.expires_micros.saturating_sub(now));
        if remaining.is_zero() {
            return self.end_run(text);
        }

        let reason = Arc::clone(&self.reason);
        let stopper = self.host.stop_guard();
        let (canceller, cancelled) = channel();
        self.timer = Some((limit, canceller));
        std::thread::spawn(move || match cancelled.recv_timeout(remaining) {
            Err(RecvTimeoutError::Timeout) => {
                reason.get_or_init(|| text);
                drop(stopper);
            }
            Ok(()) | Err(RecvTimeoutError::Disconnected) => drop(stopper.disarm()),
        });
    }

    /// Returns the time limit of the run, if it has one.
    pub(super) fn time_limit(&self) -> Option<TimeLimit> {
        self.timer.as_ref().map(|(limit, _)| *limit)
    }

    /// Cancels the timer of a run that is over.
    pub(super) fn clear_time_limit(&mut self) {
        self.timer = None;
    }

    /// Ends the run before its next call. `reason` completes the sentence "Not run, because …".
    pub(super) fn end_run(&self, reason: String) {
        self.reason.get_or_init(|| reason);
        drop(self.host.stop_guard());
    }

    /// Returns a function with which another thread can end the run.
    pub(super) fn for_other_threads(&self) -> EndRun {
        let reason = Arc::clone(&self.reason);
        let stopped = self.host.stop_guard().disarm();
        Arc::new(move |text| {
            reason.get_or_init(|| text);
            stopped.cancel();
        })
    }

    /// Returns the reason why the run has been ended early, or `None` if it may go on.
    pub(super) fn reason_to_end(&self) -> Option<String> {
        self.reason.get().cloned()
    }

    /// Returns whether a signal to the job's process has stopped the run.
    pub(super) fn is_signalled(&self) -> bool {
        self.host.is_stopped() && self.reason_to_end().is_none()
    }

    /// Returns whether `outcome` belongs to a call that the end of the run has cut off. A state
    /// function that still succeeded keeps its result.
    pub(super) fn is_cut_off(&self, outcome: &Outcome) -> bool {
        let has_succeeded = matches!(outcome, Outcome::State(report) if !report.is_failure());
        !has_succeeded && self.reason_to_end().is_some()
    }
}
