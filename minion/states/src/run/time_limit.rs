//! Ends a run that exceeds its time limit.
//!
//! A timer thread stops the run's host, as a kill of the job would. That kills the running program,
//! and lets a state finish the file that it is writing. Unlike a killed run, the run then returns a
//! result for every state.
//!
//! The time counts from the moment at which the run has its lock, so it includes rendering and
//! reboots, but not the wait for another run.

use super::engine::Engine;
use saltern_modules::{Args, ArgumentError};
use saltern_sls::run::Outcome;
use saltern_wire::cast;
use saltern_wire::time::human;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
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

/// The means to end the current run early.
#[derive(Default)]
struct Ending {
    /// The run's time limit, and the channel that cancels its timer when it is dropped.
    timer: RefCell<Option<(TimeLimit, Sender<()>)>>,
    /// The reason why the run was ended, once it has been.
    reason: Arc<OnceLock<String>>,
}

impl Engine {
    /// Starts the time limit that the argument `time_limit` or the configuration sets. A limit of 0
    /// means that there is none.
    ///
    /// Fails if the argument is not a number of seconds.
    pub(super) fn start_time_limit(&self, args: &Args) -> Result<(), ArgumentError> {
        let configured = self.run_context.option(OPTION).as_u64().map(Duration::from_secs);
        let length = args.seconds("time_limit")?.or(configured).unwrap_or_default();
        if !length.is_zero() {
            let now = self.host.context.clock.wall_unix_micros();
            let expires_micros = now.saturating_add(cast::micros(length));
            self.enforce_time_limit(TimeLimit { length, expires_micros });
        }
        Ok(())
    }

    /// Ends the run when `limit` expires.
    pub(super) fn enforce_time_limit(&self, limit: TimeLimit) {
        let text = format!("the run exceeded its time limit of {}", human(limit.length));
        let now = self.host.context.clock.wall_unix_micros();
        let remaining = Duration::from_micros(limit.expires_micros.saturating_sub(now));
        if remaining.is_zero() {
            return self.end_run(text);
        }

        let ending = self.host.run_data::<Ending>();
        let reason = Arc::clone(&ending.reason);
        let stopper = self.host.stop_guard();
        let (canceller, cancelled) = channel();
        ending.timer.replace(Some((limit, canceller)));
        std::thread::spawn(move || match cancelled.recv_timeout(remaining) {
            Err(RecvTimeoutError::Timeout) => {
                reason.get_or_init(|| text);
                drop(stopper);
            }
            Ok(()) | Err(RecvTimeoutError::Disconnected) => drop(stopper.disarm()),
        });
    }

    /// Returns the time limit of the current run, if it has one.
    pub(super) fn time_limit(&self) -> Option<TimeLimit> {
        let ending = self.host.run_data::<Ending>();
        ending.timer.borrow().as_ref().map(|(limit, _)| *limit)
    }

    /// Cancels the timer of a run that is over.
    pub(super) fn clear_time_limit(&self) {
        self.host.run_data::<Ending>().timer.take();
    }

    /// Ends the run before its next call. `reason` completes the sentence "Not run, because …".
    pub(super) fn end_run(&self, reason: String) {
        self.host.run_data::<Ending>().reason.get_or_init(|| reason);
        drop(self.host.stop_guard());
    }

    /// Returns the reason why the run has been ended early, or `None` if it may go on.
    pub(super) fn reason_to_end(&self) -> Option<String> {
        self.host.run_data::<Ending>().reason.get().cloned()
    }

    /// Returns whether `outcome` belongs to a call that the end of the run has cut off. A state
    /// function that still succeeded keeps its result.
    pub(super) fn is_cut_off(&self, outcome: &Outcome) -> bool {
        let has_succeeded = matches!(outcome, Outcome::State(report) if !report.is_failure());
        !has_succeeded && self.reason_to_end().is_some()
    }
}
