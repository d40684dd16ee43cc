//! Connects the host's statistics to the agent's loop: starts each sample, and sends the rows.

use super::core::{AgentCore, FinishedWork};
use crate::config::Config;
use crate::dir::STATISTICS_DIR;
use crate::executor::Executor;
use crate::statistics::{Backlog, Columns, Moment, NewestRow, Sample, SampledRow, Sampler, Timing};
use futures::FutureExt;
use saltern_wire::io::Io;
use saltern_wire::limits::COLLECTOR_PROBLEMS_MAX;
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::statistics::{CollectorProblem, Row, StatisticsReport, StatisticsVerdict};
use saltern_wire::{Value, cast};
use std::time::Duration;

/// The pause after a master has not taken a report, unless the master asks for a longer one.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The longest pause that a master can ask for.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(600);

/// The longest time for which a new row waits for a keepalive. It is a little more than the default
/// interval of keepalives.
const KEEPALIVE_WAIT_MAX: Duration = Duration::from_secs(6);

/// The state of a minion that samples statistics.
pub(super) struct Sampling {
    interval: Duration,
    /// The sampler, or `None` while it is taking a sample.
    sampler: Option<Box<dyn Sampler>>,
    timing: Timing,
    columns: Columns,
    backlog: Backlog,
    pub(super) newest: NewestRow,
    /// The end of the current pause in sending, if there is one.
    paused_until: Option<Duration>,
    /// The time until which a new row waits for the master's next keepalive. The rows of a fleet
    /// then arrive in batches, which cost a master much less than single ones.
    held_until: Option<Duration>,
    /// The reason for which the master rejected the last report, which has then been logged.
    rejection: Option<String>,
}

/// A finished sample, with the sampler that took it.
pub(super) struct FinishedSample {
    sampler: Box<dyn Sampler>,
    started: Moment,
    sample: Sample,
}

impl Sampling {
    /// Prepares the sampling. Returns `None` if it is switched off, or if `executor` has no host to
    /// sample.
    pub(super) fn open(config: &Config, io: &Io, executor: &dyn Executor) -> Option<Self> {
        let interval = config.statistics_interval?;
        Some(Self {
            interval,
            sampler: Some(executor.sampler(config, io.clock.clone())?),
            timing: Timing::new(&config.id, interval),
            columns: Columns::default(),
            backlog: Backlog::open(io.disk.clone(), config.data_dir.join(STATISTICS_DIR)),
            newest: NewestRow::awaiting_first(),
            paused_until: None,
            held_until: None,
            rejection: None,
        })
    }

    /// Returns the next time at which a sample is due or a pause ends.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let due = self.sampler.is_some().then(|| self.timing.due());
        due.into_iter().chain(self.paused_until).chain(self.held_until).min()
    }

    /// Returns the call with the oldest rows that wait, if one may be sent now.
    pub(super) fn next_call(&mut self, io: &Io) -> Option<Call> {
        if self.paused_until.is_some() || self.held_until.is_some() {
            return None;
        }

        // A report also tells the master the current problems, so it waits for the first sample.
        let newest = self.newest.get().ok()??;
        let batch = self.backlog.next_batch()?;
        Some(Call::Statistics(Box::new(StatisticsReport {
            now_ms: Moment::of(io.clock.as_ref()).wall_ms,
            interval_ms: cast::millis(self.interval),
            schemas: batch.schema.into_iter().collect(),
            rows: batch.rows,
            problems: newest.problems.clone(),
        })))
    }

    /// Handles the master's reply to the report in flight.
    fn handle_reply(&mut self, result: Result<CallResponse, CallError>, now: Duration) {
        match result {
            Ok(CallResponse::Statistics(StatisticsVerdict::Done)) => {
                self.rejection = None;
                self.backlog.handle_acknowledged(now);
            }
            Ok(CallResponse::Statistics(StatisticsVerdict::UnknownSchema)) => {
                if !self.backlog.handle_unknown_schema() {
                    self.retry_after(RETRY_PAUSE, now);
                }
            }
            Err(CallError::Invalid(reason)) => {
                if self.rejection.as_ref() != Some(&reason) {
                    tracing::warn!(
                        reason,
                        "master rejected statistics, so the host's graphs will have a gap; check \
                         that the minion and the masters run the same version"
                    );
                }
                self.rejection = Some(reason);
                self.backlog.handle_rejected();
            }
            Err(CallError::Busy { retry_after_ms }) => {
                // A busy master must not get more reports than an idle one.
                let asked =
                    Duration::from_millis(retry_after_ms).clamp(RETRY_PAUSE, RETRY_PAUSE_MAX);
                self.retry_after(asked.max(self.timing.due().saturating_sub(now)), now);
            }
            Ok(_) | Err(CallError::NoQuorum | CallError::Unknown | CallError::NotAccepted) => {
                self.retry_after(RETRY_PAUSE, now);
            }
        }
    }

    /// Releases the row that waits for a keepalive.
    pub(super) fn handle_keepalive(&mut self) {
        self.held_until = None;
    }

    /// Queues the recent rows again after the session has ended.
    pub(super) fn handle_session_over(&mut self, now: Duration) {
        self.backlog.handle_session_over(now);
        self.paused_until = Some(now + self.timing.resend_delay());
    }

    /// Saves the rows that no master has acknowledged, because the agent is stopping.
    pub(super) fn handle_stop(&mut self) {
        self.backlog.handle_stop();
    }

    /// Queues the report in flight again, and sends nothing for at least `pause`. Each host adds
    /// its own delay, so that a fleet does not come back at one moment.
    fn retry_after(&mut self, pause: Duration, now: Duration) {
        self.backlog.handle_failed();
        self.paused_until = Some(now + pause + self.timing.resend_delay());
    }
}

impl AgentCore {
    /// Ends a pause that is over, and starts a sample if one is due.
    pub(super) fn poll_statistics(&mut self, now: Duration) {
        let Some(sampling) = &mut self.sampling else { return };
        sampling.paused_until.take_if(|until| now >= *until);
        sampling.held_until.take_if(|until| now >= *until);
        if now < sampling.timing.due() {
            return;
        }
        let Some(mut sampler) = sampling.sampler.take() else { return };

        let clock = self.io.clock.clone();
        sampling.timing.handle_sample(Moment::of(clock.as_ref()));
        let work = async move {
            let started = Moment::of(clock.as_ref());
            let sample = sampler.sample().await;
            FinishedWork::Sample(Box::new(FinishedSample { sampler, started, sample }))
        };
        self.futures.push(work.boxed());
    }

    /// Handles the master's reply to the report of statistics that is in flight.
    pub(super) fn handle_statistics_reply(&mut self, result: Result<CallResponse, CallError>) {
        if let Some(sampling) = &mut self.sampling {
            sampling.handle_reply(result, self.io.clock.monotonic());
        }
    }

    /// Turns a finished sample into a row, and queues it.
    pub(super) fn handle_sample(&mut self, finished: FinishedSample) {
        let Some(sampling) = &mut self.sampling else { return };
        let FinishedSample { sampler, started, sample } = finished;
        sampling.sampler = Some(sampler);

        let arranged = sampling.columns.arrange(&sample.values, started.monotonic);
        let problems = problems_to_report(sample.problems, arranged.left_out, &*self.executor);
        let schema = arranged.schema;
        let row = Row { sampled_ms: started.wall_ms, schema: schema.id, values: arranged.values };

        if !self.config.states.is_masterless {
            let now = Moment::of(self.io.clock.as_ref());
            sampling.backlog.push(row.clone(), schema.clone(), now);
            if sampling.timing.is_routine() {
                sampling.held_until.get_or_insert(now.monotonic + KEEPALIVE_WAIT_MAX);
            }
        }
        sampling.newest.set(SampledRow { taken_at: started.monotonic, schema, row, problems });
    }
}

/// Returns the `problems` of a sample as they may leave the host: with secrets masked, and within
/// the limits of a report. `left_out` is the number of series for which the row had no column.
fn problems_to_report(
    mut problems: Vec<CollectorProblem>,
    left_out: usize,
    executor: &dyn Executor,
) -> Vec<CollectorProblem> {
    if left_out > 0 {
        let message = format!(
            "{left_out} new series are left out, because the list of series changes at most once \
             in ten minutes; if this lasts, look for a source whose names or labels keep changing"
        );
        problems.insert(0, CollectorProblem { source: "list of series".into(), message });
    }
    problems.truncate(COLLECTOR_PROBLEMS_MAX);
    if problems.is_empty() {
        return problems;
    }

    // A plugin may print a password in its error. Mask before shortening, because a part of a
    // secret is not recognised.
    let mut messages: Value = problems.iter().map(|problem| problem.message.as_str()).collect();
    executor.mask(&mut messages);
    for (position, problem) in problems.iter_mut().enumerate() {
        problem.message = messages[position].as_str().unwrap_or_default().to_owned();
    }
    problems.iter().map(CollectorProblem::truncated).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::InProcess;
    use crate::testing::MemoryDisk;
    use saltern_wire::Map;
    use saltern_wire::limits::COLLECTOR_PROBLEM_BYTES_MAX;
    use std::sync::Arc;

    #[test]
    fn series_that_are_left_out_are_named_first_and_the_problems_fit_a_report() {
        let executor = InProcess::new(Arc::new(MemoryDisk::default()), "outbox".into(), Map::new());
        let problem = CollectorProblem { source: "plugin".into(), message: "a".repeat(1000) };

        let problems = problems_to_report(vec![problem; 20], 3, &executor);

        assert_eq!(problems.len(), COLLECTOR_PROBLEMS_MAX);
        assert!(problems[0].message.contains("new series are left out"), "{:?}", problems[0]);
        assert_eq!(problems[1].message.len(), COLLECTOR_PROBLEM_BYTES_MAX);
    }
}
