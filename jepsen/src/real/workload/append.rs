//! Jepsen's list-append workload, over a command that changes several objects at once.
//!
//! Each minion's jobs form a list. A job for several minions is one log entry that appends an
//! element to each of their lists. A list is in log order, which is also the order of the logical
//! times at which the jobs were opened. One read of the job list shows all lists at one revision.
//!
//! Accepting many keys at once is the other command that changes several objects. It changes
//! registers rather than lists, and the start-up of the swarm exercises it.
//!
//! The run is divided into rounds of [`ELEMENTS_MAX`] elements, which keeps the lists short. A read
//! that does not reach back to the start of its round is incomplete and is recorded as refused.

use super::{WorkloadContext, jobs, stream};
use crate::real::client_context::{ClientContext, OpOutcome, WriteOutcome};
use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::IndexedRandom;
use saltern_api_types::endpoints::{Endpoint, ListJobs, SubmitJob};
use saltern_api_types::query::JobListQuery;
use saltern_api_types::{JobPage, JobSummary};
use saltern_history::Op;
use saltern_wire::LogicalTime;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::task::JoinSet;

/// The number of clients that append.
const APPENDERS: u64 = 3;

/// The number of clients that read the lists.
const READERS: u64 = 2;

/// The number of elements appended in one round, after which the workload starts again with empty
/// lists. It is small enough that one read of all [`LISTS`] lists fits on a screen.
const ELEMENTS_MAX: u64 = 60;

/// The number of lists to which the workload appends. Each list is the sequence of jobs of one
/// simulated minion.
const LISTS: usize = 6;

/// The number of jobs that one read requests. A page must hold all jobs submitted since the lists
/// were last reset, including those of other workloads, and some older ones.
const PAGE_SIZE: usize = 600;

/// A safety margin in microseconds. A page of jobs counts as complete only if its oldest job is
/// this much older than the current round of appends.
///
/// Each master creates jids from its own view of the logical time, and these views can differ by
/// the duration of a fault.
const MARGIN_MICROS: u64 = 20_000_000;

/// The Salt function that the appending jobs run. It has no effect on a minion.
const FUNCTION: &str = "test.echo";

/// The current round of appends. Each round starts with empty lists.
#[derive(Debug, Default)]
struct Round {
    /// The number of the round, from 1.
    number: u64,
    /// The number of elements handed out in this round.
    elements: u64,
    /// The cluster's logical time just before the round began. `None` until the first round.
    since: Option<LogicalTime>,
}

type SharedRound = Arc<Mutex<Round>>;

/// Spawns the appending and reading clients into `clients`.
pub(super) fn start(context: &WorkloadContext, clients: &mut JoinSet<()>) {
    let round = SharedRound::default();
    for number in 0..APPENDERS {
        clients.spawn(append(context.clone(), number, Arc::clone(&round)));
    }
    for number in 0..READERS {
        clients.spawn(read(context.clone(), number, Arc::clone(&round)));
    }
}

/// Returns the round and the number of the next element to append. Starts a new round if the
/// current one is full. Each round has fresh lists, made of the jobs opened after its logical time
/// `since`.
///
/// Returns `None` if a new round is needed but no master reports the cluster's logical time.
async fn next_element(client_context: &ClientContext, round: &SharedRound) -> Option<(u64, u64)> {
    let needs_new_round = {
        let round = round.lock();
        round.since.is_none() || round.elements >= ELEMENTS_MAX
    };

    if needs_new_round {
        let mut client = client_context.client_of(0);

        // Get the logical time from any master that responds. The read is consistent, so every job
        // of the new round is opened later.
        let query = JobListQuery { limit: Some(1), ..JobListQuery::default() };
        let mut now = client_context.read(client.send(ListJobs.query(&query).consistent())).await;
        for number in 1..client_context.masters() {
            if now.is_none() {
                let mut client = client_context.client_of(number);
                let query = JobListQuery { limit: Some(1), ..JobListQuery::default() };
                now = client_context.read(client.send(ListJobs.query(&query).consistent())).await;
            }
        }

        let now = now?.as_of;
        let mut round = round.lock();

        // Another client may have started the new round in the meantime.
        if round.since.is_none() || round.elements >= ELEMENTS_MAX {
            *round = Round { number: round.number + 1, elements: 0, since: Some(now) };
        }
    }

    let mut round = round.lock();
    round.elements += 1;
    Some((round.number, round.elements))
}

/// Runs appending client `number` until the test run stops.
///
/// Each minion's jobs form a list. An operation appends one element to between two and four lists
/// at once, by submitting one job to their minions.
async fn append(context: WorkloadContext, number: u64, round: SharedRound) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::APPEND + number);
    let process = format!("append-{}", number + 1);
    let all_lists: Vec<&String> = context.swarm.iter().take(LISTS).collect();
    while !client_context.stop.is_cancelled() && all_lists.len() > 1 {
        // The permit keeps a fault injector from pausing the clients in mid-operation.
        let permit = client_context.operation_permit().await;
        if let Some((round, element)) = next_element(client_context, &round).await {
            let list_count = rng.random_range(2..=all_lists.len().min(4));
            let lists: BTreeSet<String> =
                all_lists.sample(&mut rng, list_count).map(|list| (*list).clone()).collect();
            let job = jobs::job_request(FUNCTION, token(round, element), &lists);
            let started_at = client_context.now();

            let (outcome, jid) = match client_context.write(&mut rng, SubmitJob.body(&job)).await {
                WriteOutcome::Done(response) => {
                    (OpOutcome::Done(response.log_index.0), Some(response.value.jid.to_string()))
                }
                WriteOutcome::Refused | WriteOutcome::Denied => (OpOutcome::Refused, None),
                WriteOutcome::Unknown => (OpOutcome::Unknown, None),
            };
            client_context.record(
                &process,
                Op::Append { round, element, lists, jid },
                outcome,
                started_at,
            );
        }

        drop(permit);
        client_context.sleep_random(&mut rng, 60..250).await;
    }
}

/// Runs reading client `number` until the test run stops. Each operation fetches the job list from
/// a random master, and records which elements of the current `round` each minion's jobs contain.
async fn read(context: WorkloadContext, number: u64, round: SharedRound) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::APPEND + APPENDERS + number);
    let process = format!("lists-{}", number + 1);
    while !client_context.stop.is_cancelled() {
        // The permit keeps a fault injector from pausing the clients in mid-operation.
        let permit = client_context.operation_permit().await;
        let (round, since) = {
            let round = round.lock();
            (round.number, round.since)
        };

        if let Some(since) = since {
            let started_at = client_context.now();
            let mut client =
                client_context.client_of(rng.random_range(0..client_context.masters()));
            let query = JobListQuery { limit: Some(PAGE_SIZE), ..JobListQuery::default() };
            let response =
                client_context.read(client.send(ListJobs.query(&query).consistent())).await;

            // A page that does not cover the whole round counts as a refused read.
            let complete = response.filter(|response| covers_jobs_since(&response.value, since));
            let outcome = complete
                .as_ref()
                .map_or(OpOutcome::Refused, |response| OpOutcome::Done(response.log_index.0));

            // Keep only the lists of this round. A refused read has none.
            let lists = complete
                .map(|response| {
                    lists_by_round(&response.value.jobs).remove(&round).unwrap_or_default()
                })
                .unwrap_or_default();
            client_context.record(&process, Op::ReadLists { round, lists }, outcome, started_at);
        }

        drop(permit);
        client_context.sleep_random(&mut rng, 150..400).await;
    }
}

/// Returns whether `page` is certain to contain every job opened at or after `since`.
fn covers_jobs_since(page: &JobPage, since: LogicalTime) -> bool {
    let oldest = page.jobs.last().map(|job| job.opened);
    page.next.is_none()
        || oldest.is_some_and(|oldest| {
            oldest.unix_micros().saturating_add(MARGIN_MICROS) < since.unix_micros()
        })
}

/// Returns the job argument that identifies an element of a round.
fn token(round: u64, element: u64) -> String {
    format!("append {round} {element}")
}

/// Returns the round and element number in a job's argument, or `None` if the job is not from this
/// workload.
fn element_of(job: &JobSummary) -> Option<(u64, u64)> {
    let rest = job.arguments.first()?.as_str()?.strip_prefix("append ")?;
    let (round, element) = rest.split_once(' ')?;
    Some((round.parse().ok()?, element.parse().ok()?))
}

/// Reconstructs the append workload's lists from `jobs`. Returns a map from round to minion id to
/// that minion's elements, in log order. Jobs of other workloads are ignored.
pub fn lists_by_round(jobs: &[JobSummary]) -> BTreeMap<u64, BTreeMap<String, Vec<u64>>> {
    let mut appends: Vec<(LogicalTime, u64, u64, &str)> = Vec::new();
    for job in jobs {
        if let Some((round, element)) = element_of(job) {
            appends.push((job.opened, round, element, &job.target.expression));
        }
    }

    appends.sort_unstable();
    let mut rounds: BTreeMap<u64, BTreeMap<String, Vec<u64>>> = BTreeMap::new();
    for (_, round, element, lists) in appends {
        for list in lists.split(',') {
            rounds.entry(round).or_default().entry(list.to_owned()).or_default().push(element);
        }
    }

    rounds
}
