//! Decides from a series of probes whether a host has lost contact with its masters.
//!
//! The period begins with the first probe that fails, and any success ends it. Only a probe that
//! began after the period can show that contact is lost, so a host that was merely suspended gets
//! another try.

use super::{ProbeFailure, Prober};
use parking_lot::Mutex;
use saltern_modules::Host;
use saltern_system::clock::SystemEntropy;
use saltern_wire::io::{Clock, draw};
use saltern_wire::undo::BUSY_PERIODS_MAX;
use std::sync::Arc;
use std::time::Duration;

/// The mean time between two probes while a run goes on.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The mean pause after a failed probe while the guard has nothing else to wait for.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The number of probes that must fail in a row, however short the period is.
const FAILURES_MIN: u32 = 3;

/// The probes of one guard. Threads may share it.
pub(crate) struct Contact {
    clock: Arc<dyn Clock>,
    period: Duration,
    outage: Mutex<Option<Outage>>,
    /// The lock that lets one probe run at a time.
    turn: Mutex<()>,
}

/// The probes that have failed since the last success. All times are monotonic.
#[derive(Debug, Clone)]
struct Outage {
    /// The start of the first probe.
    began: Duration,
    /// The start of the last probe.
    last: Duration,
    /// The start of the last probe that has found the masters busy, or else of the first one.
    last_sign: Duration,
    count: u32,
    failure: ProbeFailure,
}

impl Contact {
    pub(crate) fn new(clock: Arc<dyn Clock>, period: Duration) -> Self {
        Self { clock, period, outage: Mutex::default(), turn: Mutex::default() }
    }

    /// Makes one probe, unless another thread is making one.
    pub(crate) fn probe_if_idle(&self, prober: &dyn Prober) {
        if let Some(_turn) = self.turn.try_lock() {
            drop(self.attempt(|| prober.probe()));
        }
    }

    /// Repeats `probe` until it succeeds. Fails with its last failure when the period is over, or
    /// when the run on `host` is stopped.
    pub(crate) fn wait_for(
        &self,
        host: &Host,
        probe: impl Fn() -> Result<(), ProbeFailure>,
    ) -> Result<(), ProbeFailure> {
        let _turn = self.turn.lock();
        loop {
            let Err(failure) = self.attempt(&probe) else { return Ok(()) };
            let pause = if failure == ProbeFailure::Busy { PROBE_INTERVAL } else { RETRY_PAUSE };
            if self.lost_for().is_some() || host.sleep(spread(pause)).is_err() {
                return Err(failure);
            }
        }
    }

    /// Returns whether the last probe has failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.outage.lock().is_some()
    }

    /// Returns the time since the end of the period, or `None` if contact is not lost.
    pub(crate) fn lost_for(&self) -> Option<Duration> {
        self.outage.lock().as_ref()?.overdue_by(self.period)
    }

    fn attempt(&self, probe: impl Fn() -> Result<(), ProbeFailure>) -> Result<(), ProbeFailure> {
        let started = self.clock.monotonic();
        let result = probe();

        let mut outage = self.outage.lock();
        *outage = result.clone().err().map(|failure| Outage::add(outage.take(), failure, started));
        if let Some(Outage { count: 1, failure, .. }) = &*outage {
            tracing::warn!("a probe of a guarded run has failed: {failure}; retrying");
        }
        result
    }
}

impl Outage {
    /// Returns the outage after a probe that had `started` then has failed.
    fn add(earlier: Option<Self>, failure: ProbeFailure, started: Duration) -> Self {
        let Some(earlier) = earlier else {
            return Self { began: started, last: started, last_sign: started, count: 1, failure };
        };
        let last_sign = if failure == ProbeFailure::Busy { started } else { earlier.last_sign };
        Self { last: started, last_sign, count: earlier.count + 1, failure, ..earlier }
    }

    /// Returns how long after the end of `period` the last probe began, or `None` if it is too
    /// early to give up.
    fn overdue_by(&self, period: Duration) -> Option<Duration> {
        let end = (self.last_sign + period).min(self.began + period * BUSY_PERIODS_MAX);
        self.last.checked_sub(end).filter(|_| self.count >= FAILURES_MIN)
    }
}

/// Returns a random time within a quarter of `mean`, so that hosts do not probe in step.
pub(crate) fn spread(mean: Duration) -> Duration {
    let [fraction] = draw(&SystemEntropy);
    mean * 3 / 4 + mean * u32::from(fraction) / 512
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether contact is lost after failed probes at these `seconds`, with a period of
    /// 10 s. The masters have answered that they are busy before `busy_until`.
    fn is_lost(seconds: &[u64], busy_until: u64) -> bool {
        let outage = seconds.iter().fold(None, |outage, second| {
            let silence = ProbeFailure::Failed("no answer".into());
            let failure = if *second < busy_until { ProbeFailure::Busy } else { silence };
            Some(Outage::add(outage, failure, Duration::from_secs(*second)))
        });
        outage.unwrap().overdue_by(Duration::from_secs(10)).is_some()
    }

    #[test]
    fn the_period_begins_with_the_first_failure() {
        assert!(!is_lost(&[100, 105, 109], 0));
        assert!(is_lost(&[100, 105, 110], 0));
    }

    #[test]
    fn a_host_that_was_suspended_gets_another_try() {
        assert!(!is_lost(&[0, 1000], 0));
    }

    #[test]
    fn busy_masters_extend_the_period_up_to_five_times() {
        assert!(!is_lost(&[0, 5, 14], 6));
        assert!(is_lost(&[0, 5, 15], 6));
        assert!(!is_lost(&[0, 25, 49], 99));
        assert!(is_lost(&[0, 25, 50], 99));
    }
}
