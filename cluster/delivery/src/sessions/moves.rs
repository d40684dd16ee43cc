//! Counters of minions that change masters.

use prometheus_client::metrics::histogram::Histogram;
use saltern_system::lock::Mutex;
use saltern_wire::session::MoveReason;
use std::collections::BTreeMap;
use std::time::Duration;

/// The histogram bucket bounds, in seconds, for the time to admit a moving minion. They range from
/// an immediate admission to one that first has to wait for a majority.
const ADMISSION_SECONDS: [f64; 8] = [0.001, 0.005, 0.02, 0.05, 0.1, 0.5, 1.0, 5.0];

/// The metrics of minions that moved to this master from another one.
pub struct Moves {
    counts: Mutex<BTreeMap<MoveReason, u64>>,
    admission_times: Histogram,
}

impl Default for Moves {
    fn default() -> Self {
        Self { counts: Mutex::default(), admission_times: Histogram::new(ADMISSION_SECONDS) }
    }
}

impl Moves {
    /// Records that a minion has moved to this master for `reason`. `took` is the time from the
    /// minion's request until its admission.
    pub fn count(&self, reason: MoveReason, took: Duration) {
        *self.counts.lock().entry(reason).or_default() += 1;
        self.admission_times.observe(took.as_secs_f64());
    }

    /// Returns the number of minions that moved here, for each reason.
    pub fn counts(&self) -> [(MoveReason, u64); MoveReason::ALL.len()] {
        let counts = self.counts.lock();
        MoveReason::ALL.map(|reason| (reason, counts.get(&reason).copied().unwrap_or(0)))
    }

    /// Returns the histogram of the time, in seconds, from a moving minion's request until its
    /// admission.
    pub fn admission_times(&self) -> &Histogram {
        &self.admission_times
    }
}
