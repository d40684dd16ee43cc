//! The end of a run. This module waits until no job is open, and then records in the history what
//! every master and every minion's disk holds. These are the final reads.

use super::workload::{WorkloadContext, append, keys, mine, registers, starts};
use crate::real::client_context::ClientContext;
use crate::real::execution_log;
use crate::real::workload::jobs;
use crate::real::workload::mine::FUNCTION;
use anyhow::{Context, ensure};
use futures::{StreamExt, stream};
use saltern_api_types::endpoints::{Endpoint, ListJobs, ListKeys, ListMine, ListSettings, ShowJob};
use saltern_api_types::query::{JobListQuery, MineQuery};
use saltern_api_types::{ApiErrorCode, JobSummary, JobView};
use saltern_client::{Client, ClientError};
use saltern_history::Op;
use saltern_wait::Wait;
use saltern_wire::JobId;
use saltern_wire::cast;
use saltern_wire::target::Target;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum time to wait for open jobs to finish. It covers the rest of their time to live, and
/// the sweep that expires them afterwards.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(130);

/// The time for which a final read is retried.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of jobs that are read concurrently.
const READERS: usize = 6;

/// The number of jobs to request per page of the job list.
const PAGE_SIZE: usize = 500;

/// Waits until every master reports that no job is open. On timeout this only logs an error,
/// because the final reads then show the open jobs and the checker reports them.
pub async fn wait_until_settled(context: &ClientContext) {
    let mut wait = Wait::new("no open job").within(SETTLE_TIMEOUT);
    let query = JobListQuery { active: true, limit: Some(1), ..JobListQuery::default() };
    for number in 0..context.masters() {
        loop {
            let mut client = context.client_of(number);
            let request = client.send(ListJobs.query(&query).consistent());
            let page = tokio::time::timeout(SETTLE_TIMEOUT, request).await;
            if matches!(page, Ok(Ok(page)) if page.value.jobs.is_empty()) {
                break;
            }

            if wait.pause("jobs are open").await.is_err() {
                tracing::error!("jobs are open after {} s", SETTLE_TIMEOUT.as_secs());
                return;
            }
        }
    }
}

/// Makes the final reads, which record in the history what every master holds and which jobs each
/// minion started.
///
/// Fails if a master does not answer in time, or if a record on disk is unreadable.
pub async fn read_all(workloads: &WorkloadContext) -> anyhow::Result<()> {
    let context = &workloads.client_context;

    // Collect the jobs to read, starting with those that were acknowledged to a client.
    let mut jids = BTreeSet::new();
    for operation in context.history.operations() {
        if let Op::Submit { jid: Some(jid), .. } = operation.op {
            jids.insert(jid.parse::<JobId>()?);
        }
    }

    // Add the jobs that any master lists. The same listings give the lists of the append workload,
    // which treats each minion's jobs as a list and starts with empty lists in each round.
    let mut lists_by_master = Vec::new();
    for (number, endpoint) in workloads.endpoints.iter().enumerate() {
        let jobs = list_jobs(context, number)
            .await
            .with_context(|| format!("the jobs of {}", endpoint.master))?;
        let ours = |job: &&JobSummary| is_workload_job(job);
        jids.extend(jobs.iter().filter(ours).map(|job| job.jid));
        lists_by_master.push(append::lists_by_round(&jobs));
    }

    // Record each master's lists for every round, and then its other data.
    let rounds: BTreeSet<u64> =
        lists_by_master.iter().flat_map(|lists| lists.keys().copied()).collect();
    for (number, endpoint) in workloads.endpoints.iter().enumerate() {
        let at = context.now();
        for round in &rounds {
            let lists = lists_by_master[number].get(round).cloned().unwrap_or_default();
            context.history.note(&endpoint.master, Op::FinalLists { round: *round, lists }, 0, at);
        }

        read_master(workloads, number, &jids)
            .await
            .with_context(|| format!("what {} holds", endpoint.master))?;
    }

    // Record the pushed files and the minions' own records on disk.
    super::workload::pushes::read_all(workloads).await;
    record_start_counts(context)?;
    record_batch_executions(context)
}

/// Returns whether `job` was submitted by a job workload, so that its arguments name a submission.
/// Jobs of the append workload are excluded.
fn is_workload_job(job: &JobSummary) -> bool {
    let token = jobs::token_of(&job.function, &job.arguments);
    token.is_some_and(|token| !token.starts_with("append "))
}

/// Returns all jobs that the master with index `number` lists, using consistent reads, and those
/// that were archived from it.
///
/// Fails if the master does not answer in time.
pub async fn list_jobs(context: &ClientContext, number: usize) -> anyhow::Result<Vec<JobSummary>> {
    let mut jobs = list_stored_jobs(context, number).await?;
    context.archive.add_expired_jobs(number, &mut jobs);
    Ok(jobs)
}

/// Returns the jobs that the master with index `number` has now, using consistent reads.
pub(super) async fn list_stored_jobs(
    context: &ClientContext,
    number: usize,
) -> anyhow::Result<Vec<JobSummary>> {
    let mut jobs = Vec::new();
    let mut query = JobListQuery { limit: Some(PAGE_SIZE), ..JobListQuery::default() };
    loop {
        let page = retry(|| async {
            context.client_of(number).send(ListJobs.query(&query).consistent()).await
        })
        .await?
        .value;
        jobs.extend(page.jobs);
        match page.next {
            Some(next) => query.before = Some(next),
            None => return Ok(jobs),
        }
    }
}

/// Reads the minion keys, the registers (replicated settings that the test writes), the mine and
/// the jobs `jids` from the master with index `number` at the end of a run, and records them in the
/// history.
async fn read_master(
    workloads: &WorkloadContext,
    number: usize,
    jids: &BTreeSet<JobId>,
) -> anyhow::Result<()> {
    // The 0 in each record below is its Raft log index, which final reads do not have.
    let context = &workloads.client_context;
    let master = &workloads.endpoints[number].master;
    let client = || -> Client { context.client_of(number) };
    let keys = retry(|| async { client().send(ListKeys.consistent()).await }).await?.value;
    let at = context.now();
    context.history.note(master, Op::FinalKeys { keys: keys::states(&keys) }, 0, at);

    let settings =
        retry(|| async { client().send(ListSettings.consistent().undecoded()).await }).await?.value;
    context.history.note(
        master,
        Op::FinalRegisters { values: registers::values(&settings) },
        0,
        context.now(),
    );

    // Only the workers take part in the mine workload, so ignore other minions' values.
    let call = ListMine.query(&MineQuery::new(Target::glob("*"), FUNCTION)).consistent();
    let entries = retry(|| async { client().send(call.clone()).await }).await?.value;
    let mut counters: BTreeMap<String, u64> = mine::numbers(&entries);
    counters.retain(|minion, _| workloads.workers.contains(minion));
    context.history.note(master, Op::FinalMine { counters }, 0, context.now());

    // Read the jobs concurrently. `Some(None)` means that the jid belongs to a job that no workload
    // submitted.
    let reads = stream::iter(jids.iter().copied().map(|jid| read_job(context, number, jid)));
    let mut reads = reads.buffer_unordered(READERS);
    while let Some(read) = reads.next().await {
        let (jid, view) = read?;
        let observed = view.as_ref().map(jobs::to_history_job);
        ensure!(observed != Some(None), "{master} shows another job as {jid}: {view:?}");

        context.history.note(
            master,
            Op::FinalJob { jid: jid.to_string(), job: observed.flatten() },
            0,
            at,
        );
    }

    Ok(())
}

/// Reads the job `jid` from the master with index `number`, retrying on errors. Returns the jid and
/// the job, or `None` for a job that the master does not have and that was not archived from it.
///
/// Fails if the master does not answer in time.
pub async fn read_job(
    context: &ClientContext,
    number: usize,
    jid: JobId,
) -> anyhow::Result<(JobId, Option<JobView>)> {
    let deadline = context.now() + READ_TIMEOUT;
    loop {
        match context.client_of(number).send(ShowJob { jid }).await {
            Ok(response) => return Ok((jid, Some(response.value))),
            Err(ClientError::Refused { failure }) if failure.code == ApiErrorCode::NotFound => {
                return Ok((jid, context.archive.job(number, jid)));
            }
            Err(error) if context.now() > deadline => return Err(error).context(jid.to_string()),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Retries `request` until it succeeds, because a master may be busy. Fails with the last error
/// after `READ_TIMEOUT`.
pub(super) async fn retry<T, F>(mut request: impl FnMut() -> F) -> anyhow::Result<T>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut wait = Wait::new("an answer").within(READ_TIMEOUT).every(Duration::from_millis(50));
    loop {
        let error = match tokio::time::timeout(READ_TIMEOUT, request()).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => error,
            Err(_) => anyhow::bail!("no answer within {} s", READ_TIMEOUT.as_secs()),
        };
        if wait.pause(&error).await.is_err() {
            return Err(error.into());
        }
    }
}

/// Records how often each minion started each job. Every start appends a line to the file
/// `marks/TOKEN.MINION`.
fn record_start_counts(context: &ClientContext) -> anyhow::Result<()> {
    let at = context.now();
    for entry in std::fs::read_dir(context.dir.join("marks"))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let (token, minion) = name.split_once('.').with_context(|| format!("{name} is no mark"))?;
        let times = std::fs::read_to_string(entry.path())?.lines().count();
        let times = cast::saturating::<u64>(times);
        let token = token.to_owned();
        let minion = minion.to_owned();
        context.history.note("disk", Op::Started { token, minion, times }, 0, at);
    }
    Ok(())
}

/// Records in the history when the minions ran each batched job, according to the jobs' execution
/// logs.
fn record_batch_executions(context: &ClientContext) -> anyhow::Result<()> {
    let at = context.now();
    for entry in std::fs::read_dir(context.dir.join(starts::BATCH_LOGS))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let (token, size) =
            name.split_once('.').with_context(|| format!("{name} is not named TOKEN.SIZE"))?;

        let executions = execution_log::read(&entry.path())?;
        context.history.note(
            "disk",
            Op::BatchRan { token: token.to_owned(), size: size.parse()?, executions },
            0,
            at,
        );
    }

    Ok(())
}
