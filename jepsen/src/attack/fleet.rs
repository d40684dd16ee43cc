//! The legitimate workload that runs during an attack. This module submits jobs, and reads the
//! minions' sessions and the masters' memory use.

use crate::real::RealCluster;
use saltern_api_types::endpoints::ListMinions;
use saltern_api_types::{JobView, Presence, SubmitJobRequest};
use saltern_client::{Client, ClientError};
use saltern_fleet::jobs;
use saltern_wire::cast;
use saltern_wire::target::TargetKind;
use saltern_wire::{LogicalTime, Value};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The pause between two jobs, and between two attempts to submit one.
const JOB_PAUSE: Duration = Duration::from_millis(200);

/// The maximum time that a job may take. Minions have a minute to accept a job, although most jobs
/// finish in milliseconds.
const JOB_TIMEOUT: Duration = Duration::from_secs(60);

/// The spacing of jobs that minions must record in their on-disk journal: every fifth job is a
/// `cmd.run`. All others are `test.ping`, which is safe to repeat and needs no record.
const JOURNALLED_EVERY: u64 = 5;

/// Statistics about the legitimate jobs that ran during an attack.
#[derive(Debug, Clone, Default)]
pub struct JobStats {
    /// The number of jobs that the workload tried to run.
    pub attempted: u64,
    /// The number of jobs for which every minion returned.
    pub completed: u64,
    /// Descriptions of the first ten jobs that did not complete.
    pub failures: Vec<String>,
    /// The number of submissions that were refused and retried. Refusals are expected, because
    /// attackers, masters and minions share the CPUs, and a starved leader loses its lease.
    pub refused: u64,
    /// The longest time from a job's submission to its last return, in milliseconds.
    pub slowest_ms: u64,
}

/// Runs one job after another on all `minions` until `over` is cancelled, and returns statistics.
/// The jobs go through the masters' `clients` in turn.
pub async fn run_jobs_until_cancelled(
    mut clients: Vec<Client>,
    minions: usize,
    over: CancellationToken,
) -> JobStats {
    let mut jobs = JobStats::default();
    while !over.is_cancelled() {
        let client_index = usize::try_from(jobs.attempted).unwrap_or(0) % clients.len();
        jobs.attempted += 1;

        // Mix in `cmd.run`. Unlike `test.ping`, it has side effects, so the minions must write it
        // to their journals.
        let (function, arguments) = if jobs.attempted.is_multiple_of(JOURNALLED_EVERY) {
            ("cmd.run", vec![Value::String("echo done".into())])
        } else {
            ("test.ping", vec![])
        };

        // Run the job. It only counts as completed if every minion returned.
        let job = jobs::job(TargetKind::Glob, "minion-*", function, &arguments);
        match timed(run_with_retries(&mut clients[client_index], &job, &mut jobs.refused)).await {
            (Ok(view), took_ms) if is_complete(&view, minions) => {
                jobs.completed += 1;
                jobs.slowest_ms = jobs.slowest_ms.max(took_ms);
            }
            (Ok(view), _) => jobs.record_failure(format!(
                "{} returns of {minions}, missing {:?}",
                view.returns.len(),
                view.missing
            )),
            (Err(error), _) => jobs.record_failure(error.to_string()),
        }

        tokio::select! {
            () = tokio::time::sleep(JOB_PAUSE) => {}
            () = over.cancelled() => {}
        }
    }

    jobs
}

/// Submits `job` and waits for its returns. Retries a refused submission for about a minute, as an
/// operator would, and counts the retries in `refused`.
async fn run_with_retries(
    client: &mut Client,
    job: &SubmitJobRequest,
    refused: &mut u64,
) -> Result<JobView, ClientError> {
    let mut retries_left = JOB_TIMEOUT.as_millis() / JOB_PAUSE.as_millis();
    loop {
        match jobs::submit(client, job).await {
            Ok(submitted) => return jobs::wait(client, submitted.jid, JOB_TIMEOUT).await,
            Err(error) if retries_left == 0 => return Err(error),
            Err(_) => {
                retries_left -= 1;
                *refused += 1;
                tokio::time::sleep(JOB_PAUSE).await;
            }
        }
    }
}

impl JobStats {
    /// Records why a job did not complete. Only the first ten reasons are retained.
    fn record_failure(&mut self, fault: String) {
        if self.failures.len() < 10 {
            self.failures.push(fault);
        }
    }
}

fn is_complete(view: &JobView, minions: usize) -> bool {
    view.returns.len() == minions && view.missing.is_empty()
}

/// Awaits `work` and returns its output together with the elapsed milliseconds.
async fn timed<T>(work: impl Future<Output = T>) -> (T, u64) {
    use saltern_system::clock::SystemClock;
    use saltern_wire::io::Clock;
    let clock = SystemClock::new();
    let outcome = work.await;
    (outcome, cast::millis(clock.monotonic()))
}

/// The session of each minion, by minion id: the name of its master and the time at which it
/// connected.
pub type MinionSessions = BTreeMap<String, (String, LogicalTime)>;

/// Returns the sessions of the connected legitimate minions, as the first master reports them.
///
/// Fails if the request to that master fails.
pub async fn sessions(real_cluster: &RealCluster) -> anyhow::Result<MinionSessions> {
    let list = real_cluster.cluster.client(0).send(ListMinions).await?.value;
    let minions = list.minions.into_iter().filter(|view| view.id.as_str().starts_with("minion-"));
    let connected = minions.filter(|view| view.presence == Presence::Connected);
    Ok(connected
        .filter_map(|view| Some((view.id.as_str().to_owned(), (view.master?, view.since?))))
        .collect())
}

/// A master's memory use during an attack, in KiB.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemoryUse {
    /// The memory use before the attack.
    pub before: u64,
    /// The highest memory use that was sampled.
    pub peak: u64,
    /// The memory use after the attack.
    pub after: u64,
}

/// Returns the current memory use of each master in KiB, or 0 for a master that has exited.
pub fn memory(real_cluster: &RealCluster) -> Vec<u64> {
    let masters = real_cluster.cluster.fleet.masters.iter();
    masters
        .map(|master| master.process.as_ref().and_then(|process| process.memory_kib()).unwrap_or(0))
        .collect()
}
