//! Helpers that submit jobs to a [`Cluster`](super::bring_up::Cluster), wait for them and look them
//! up.

use saltern_api_types::endpoints::{Endpoint, ShowJob, SubmitJob};
use saltern_api_types::{JobState, JobView, SubmitJobRequest, SubmittedJob};
use saltern_client::{Client, ClientError};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, Map, Value};
use std::time::Duration;

/// The pause between two polls of a job.
const POLL: Duration = Duration::from_millis(20);

/// Builds a request to run `function` with positional `arguments` on the minions that match the
/// target `expression` of the given `kind`.
pub fn job(
    kind: TargetKind,
    expression: &str,
    function: &str,
    arguments: &[Value],
) -> SubmitJobRequest {
    SubmitJobRequest {
        target: Target::new(kind, expression),
        function: function.into(),
        arguments: arguments.to_vec(),
        keywords: Map::new(),
        ttl_ms: None,
        batch: None,
        subset: None,
        raw_arguments: Vec::new(),
        follow: false,
        returners: Vec::new(),
    }
}

/// Builds a request to run `function` with positional `arguments` on all minions.
pub fn for_all(function: &str, arguments: &[Value]) -> SubmitJobRequest {
    job(TargetKind::Glob, "*", function, arguments)
}

/// Submits a job without waiting for its returns.
///
/// Fails if no master responds or the job is refused.
pub async fn submit(
    client: &mut Client,
    job: &SubmitJobRequest,
) -> Result<SubmittedJob, ClientError> {
    client.send(SubmitJob.body(job)).await.map(|response| response.value)
}

/// Fetches the job `jid` with the returns that it has so far.
///
/// Fails if no master responds or the job is unknown.
pub async fn look_up(client: &mut Client, jid: JobId) -> Result<JobView, ClientError> {
    client.send(ShowJob { jid }).await.map(|response| response.value)
}

/// Waits until the job `jid` is done, but no longer than `within`, and returns the job. After a
/// timeout, the returned job is still open.
///
/// Fails only if the final look-up of the job fails.
pub async fn wait(
    client: &mut Client,
    jid: JobId,
    within: Duration,
) -> Result<JobView, ClientError> {
    let poll = async {
        loop {
            match look_up(client, jid).await {
                Ok(view) if view.summary.state == JobState::Done => return,
                // Errors are retried too: the master may not have the job yet, or may be down.
                Ok(_) | Err(_) => tokio::time::sleep(POLL).await,
            }
        }
    };

    let _ = tokio::time::timeout(within, poll).await;
    look_up(client, jid).await
}

/// Submits a job, waits until it is done or `within` has passed, and returns the job with the
/// returns that it has by then.
///
/// Fails if the submission or the final look-up fails.
pub async fn run(
    client: &mut Client,
    job: &SubmitJobRequest,
    within: Duration,
) -> Result<JobView, ClientError> {
    let submitted = submit(client, job).await?;
    wait(client, submitted.jid, within).await
}
