//! The progress of remote write, which the sender records, and which metrics and other masters
//! read.

use saltern_model::remote_write::{DropReason, RemoteWriteStatus};
use saltern_system::lock::Mutex;
use saltern_wire::cast;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time for which the status reports that rows were dropped.
const DROPS_REPORTED_FOR: Duration = Duration::from_secs(3600);

/// A handle to the progress of remote write on this master. It is empty until a sender starts. All
/// times are readings of the monotonic clock.
#[derive(Debug, Clone, Default)]
pub struct Progress(Arc<Mutex<Option<State>>>);

/// What remote write has done since the master started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of rows that the receiver has accepted.
    pub sent_rows: u64,
    /// The number of rows that were given up, by reason. The number of expired rows is not known,
    /// so each stretch of them counts as one.
    pub dropped_rows: BTreeMap<DropReason, u64>,
    /// The number of rounds that a failure has ended.
    pub failures: u64,
}

#[derive(Debug, Default)]
struct State {
    started: Duration,
    /// The start of the last round that sent everything.
    caught_up: Option<Duration>,
    failure: Option<String>,
    last_drops: BTreeMap<DropReason, Duration>,
    counts: Counts,
}

impl Progress {
    /// Returns the status at `now`, or `None` if this master does not use remote write.
    pub fn status(&self, now: Duration) -> Option<RemoteWriteStatus> {
        let state = self.0.lock();
        let state = state.as_ref()?;

        let lag = now.saturating_sub(state.caught_up.unwrap_or(state.started));
        let drops = state.last_drops.iter();
        let recent = drops.filter(|(_, time)| now.saturating_sub(**time) < DROPS_REPORTED_FOR);
        Some(RemoteWriteStatus {
            lag_ms: cast::millis(lag),
            has_caught_up: state.caught_up.is_some(),
            failure: state.failure.clone(),
            recent_drops: recent.map(|(reason, _)| *reason).collect(),
        })
    }

    /// Returns the counts, or `None` if this master does not use remote write.
    pub fn counts(&self) -> Option<Counts> {
        self.0.lock().as_ref().map(|state| state.counts.clone())
    }

    pub(super) fn start(&self, now: Duration) {
        *self.0.lock() = Some(State { started: now, ..State::default() });
    }

    pub(super) fn record_sent(&self, rows: u64) {
        self.update(|state| {
            state.counts.sent_rows += rows;
            state.failure = None;
        });
    }

    pub(super) fn record_dropped(&self, reason: DropReason, rows: u64, now: Duration) {
        self.update(|state| {
            *state.counts.dropped_rows.entry(reason).or_default() += rows;
            state.last_drops.insert(reason, now);
        });
    }

    /// Records that the round which began at `begun` has sent everything.
    pub(super) fn record_caught_up(&self, begun: Duration) {
        self.update(|state| {
            state.caught_up = Some(begun);
            state.failure = None;
        });
    }

    pub(super) fn record_failure(&self, message: String) {
        self.update(|state| {
            state.counts.failures += 1;
            state.failure = Some(message);
        });
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        if let Some(state) = self.0.lock().as_mut() {
            change(state);
        }
    }
}
