//! The job workload. Clients submit jobs to swarm minions, wait for the returns, and read the jobs
//! again.

use super::{WorkloadContext, stream};
use crate::real::client_context::{OpOutcome, WriteOutcome};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use saltern_api_types::endpoints::{Endpoint, ShowJob, SubmitJob};
use saltern_api_types::{ApiErrorCode, JobView, SubmitJobRequest};
use saltern_client::ClientError;
use saltern_history::{ExpectedJob, ObservedJob, Op, digest};
use saltern_wire::job::Progress;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, Map, Value};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of clients that submit jobs.
pub const CLIENTS: u64 = 3;

/// The time during which minions may accept a job, in milliseconds. It is long enough for a job to
/// survive a minute of consecutive faults.
pub const TTL_MS: u64 = 120_000;

/// The time that a client waits for a job before it submits the next. It is also the timeout for
/// one read.
const WAIT: Duration = Duration::from_secs(3);

/// The maximum number of minions that one job targets.
const MINIONS_MAX: usize = 6;

/// Runs job client `number` until the test run stops. Each operation submits a `test.echo` job with
/// a unique argument to a few random simulated minions, and sometimes waits for the returns.
pub(super) async fn run(context: WorkloadContext, number: u64) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::JOBS + number);
    let process = format!("jobs-{}", number + 1);
    let mut count = 0;
    while !client_context.stop.is_cancelled() && !context.swarm.is_empty() {
        let permit = client_context.operation_permit().await;
        count += 1;
        let token = format!("{process}-{count}");
        let minion_count = rng.random_range(1..=MINIONS_MAX.min(context.swarm.len()));
        let minions: BTreeSet<String> =
            context.swarm.sample(&mut rng, minion_count).cloned().collect();

        let job = job_request("test.echo", token.clone(), &minions);
        let expect = digest(&Value::String(token.clone()));
        let expected_job = ExpectedJob { pure: true, minions, expect, ttl_ms: TTL_MS };
        if let Some(jid) = submit(&context, &process, &token, &job, expected_job, &mut rng).await {
            context.recent.add(jid);
            if rng.random_bool(0.4) {
                wait(&context, &process, jid, &mut rng).await;
            }
        }

        drop(permit);
        client_context.sleep_random(&mut rng, 60..240).await;
    }
}

/// Builds a request to run `function` with one string argument on exactly these `minions`.
pub(super) fn job_request(
    function: &str,
    argument: String,
    minions: &BTreeSet<String>,
) -> SubmitJobRequest {
    let expression = minions.iter().cloned().collect::<Vec<_>>().join(",");
    SubmitJobRequest {
        target: Target::new(TargetKind::List, expression),
        function: function.into(),
        arguments: vec![Value::String(argument)],
        keywords: Map::new(),
        ttl_ms: Some(TTL_MS),
        batch: None,
        subset: None,
        raw_arguments: Vec::new(),
        follow: false,
        returners: Vec::new(),
    }
}

/// Submits `job` and records the outcome in the history, under the client name `process`. `token`
/// is the unique text that identifies this submission, and `expected` describes the job for the
/// checkers.
///
/// Returns the jid if the submission was acknowledged.
pub(super) async fn submit(
    context: &WorkloadContext,
    process: &str,
    token: &str,
    job: &SubmitJobRequest,
    expected: ExpectedJob,
    rng: &mut ChaCha8Rng,
) -> Option<JobId> {
    let client_context = &context.client_context;
    let started_at = client_context.now();
    let (outcome, jid) = match client_context.write(rng, SubmitJob.body(job)).await {
        WriteOutcome::Done(response) => {
            (OpOutcome::Done(response.log_index.0), Some(response.value.jid))
        }
        WriteOutcome::Refused | WriteOutcome::Denied => (OpOutcome::Refused, None),
        WriteOutcome::Unknown => (OpOutcome::Unknown, None),
    };
    let op = Op::Submit { token: token.into(), job: expected, jid: jid.map(|jid| jid.to_string()) };
    client_context.record(process, op, outcome, started_at);
    jid
}

/// Polls a job until it is done, [`WAIT`] has passed, or the run stops. Every read is recorded in
/// the history.
pub(super) async fn wait(
    context: &WorkloadContext,
    process: &str,
    jid: JobId,
    rng: &mut ChaCha8Rng,
) {
    let deadline = context.client_context.now() + WAIT;
    while context.client_context.now() < deadline && !context.client_context.stop.is_cancelled() {
        if read(context, process, jid, rng).await {
            return;
        }
        context.client_context.sleep_random(rng, 60..160).await;
    }
}

/// Reads a job consistently from a random master and records the result in the history. Returns
/// whether the job is done, which is `false` if the read fails.
pub(super) async fn read(
    context: &WorkloadContext,
    process: &str,
    jid: JobId,
    rng: &mut ChaCha8Rng,
) -> bool {
    let client_context = &context.client_context;
    let started_at = client_context.now();
    let mut client = client_context.client_of(rng.random_range(0..client_context.masters()));

    let result = tokio::time::timeout(WAIT, client.send(ShowJob { jid }.consistent())).await;
    let op = |job| Op::ReadJob { jid: jid.to_string(), job };
    match result {
        Ok(Ok(response)) => {
            let job = to_history_job(&response.value);
            let done = job.as_ref().is_some_and(|job| job.done);
            client_context.record(
                process,
                op(job),
                OpOutcome::Done(response.log_index.0),
                started_at,
            );
            done
        }
        // "Not found" is a valid result of the read, not a failure.
        Ok(Err(ClientError::Refused { failure })) if failure.code == ApiErrorCode::NotFound => {
            client_context.record(process, op(None), OpOutcome::Done(0), started_at);
            false
        }
        Ok(Err(_)) | Err(_) => {
            client_context.record(process, op(None), OpOutcome::Refused, started_at);
            client_context.sleep_random(rng, 40..80).await;
            false
        }
    }
}

/// Extracts from a job's arguments the unique token of the workload submission that created it.
/// Returns `None` if the job does not have the form that the workloads use.
pub fn token_of(function: &str, arguments: &[Value]) -> Option<String> {
    let text = arguments.first()?.as_str()?;
    match function {
        "test.echo" => Some(text.to_owned()),
        "cmd.run" => Some(text.strip_prefix(": ")?.split_once(';')?.0.to_owned()),
        _ => None,
    }
}

/// Converts a master's view of a job into the form that the history stores. Returns `None` if the
/// job's arguments lack the unique token with which workloads mark their jobs.
pub fn to_history_job(view: &JobView) -> Option<ObservedJob> {
    let token = token_of(&view.summary.function, &view.summary.arguments)?;
    let returned = |returned: &saltern_api_types::ReturnView| {
        (progress_name(returned.state), digest(&returned.value))
    };
    Some(ObservedJob {
        token,
        minions: view.minions.iter().map(ToString::to_string).collect(),
        done: view.summary.state == saltern_api_types::JobState::Done,
        returns: view
            .returns
            .iter()
            .map(|(minion, view)| (minion.to_string(), returned(view)))
            .collect(),
        missing: view
            .missing
            .iter()
            .map(|missing| (missing.minion.to_string(), progress_name(missing.state)))
            .collect(),
    })
}

/// Returns the name that the API uses for a minion's progress in a job, such as `returned`.
pub(super) fn progress_name(state: Progress) -> String {
    serde_json::to_value(state)
        .ok()
        .and_then(|value| value.as_str().map(str::to_owned))
        .unwrap_or_default()
}
