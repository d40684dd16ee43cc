//! The `local` clients, which run jobs on minions.
//!
//! A job takes one submission and one stream of returns. Only when that stream stays silent does
//! the master ask what the minions are doing, and then it waits by the same rule as `salt`.

use crate::command::Mode;
use crate::native::{Native, QUORUM_TIMEOUT, RETRY_PAUSE};
use crate::reply::{Failure, check_result_size};
use axum::http::StatusCode;
use futures::StreamExt;
use saltern_api_types::endpoints::{Endpoint, ShowCaller, ShowJob, StreamJobEvents, SubmitJob};
use saltern_api_types::query::ReturnsQuery;
use saltern_api_types::waiting::{POLL_INTERVAL, Wait, missing_text};
use saltern_api_types::{
    ApiError, ApiErrorCode, JobEvent, JobView, MissingMinion, ReturnView, SubmitJobRequest,
    SubmittedJob,
};
use saltern_config::salt_api::SaltClient;
use saltern_wire::{JobId, Map, MinionId, Ordinal, Value, catalog, state_run};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Salt's default for the time to wait for a minion that is not running the job.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The state of a job's minions when the wait has ended.
struct Results {
    returns: BTreeMap<MinionId, ReturnView>,
    missing: Vec<MissingMinion>,
}

/// Runs a job, and returns its entries of the response's list. As in Salt, `local_batch` has one
/// entry for each minion, and the other clients have a single one.
pub(crate) async fn run(
    native: &Native,
    request: &SubmitJobRequest,
    mode: Mode,
    warnings: &mut Vec<String>,
) -> Result<Vec<Value>, Failure> {
    let mut job: SubmittedJob = match native.post(SubmitJob.body(request)).await {
        Err(error) if error.code == ApiErrorCode::NoMatch => {
            warnings.push(error.message);
            return Ok(entries(Map::new(), mode));
        }
        submitted => submitted?,
    };

    let jid = job.jid;
    warnings.append(&mut job.notices);
    if mode.client == SaltClient::LocalAsync {
        warnings.extend(job.unmatched.iter().map(MissingMinion::skipped_message));
        return Ok(vec![json!({"jid": jid, "minions": job.targeted})]);
    }

    let wait = Wait::new(jid, &request.function, mode.timeout.unwrap_or(TIMEOUT_DEFAULT));
    let results = follow(native, &job, wait).await.map_err(|failure| failure.after_start(jid))?;

    let is_full = mode.full_return && mode.client != SaltClient::LocalBatch;
    let mut values = Map::new();
    for (minion, view) in results.returns {
        let value = if is_full { full_return(jid, &request.function, view) } else { view.value };
        values.insert(minion.to_string(), value);
    }
    for missing in results.missing.iter().chain(&job.unmatched) {
        let mut value = Value::from(missing_text(jid, missing));
        if is_full {
            value = json!({"out": "no_return", "ret": value, "retcode": 1});
        }
        values.insert(missing.minion.to_string(), value);
    }
    Ok(entries(values, mode))
}

fn entries(values: Map, mode: Mode) -> Vec<Value> {
    if mode.client == SaltClient::LocalBatch {
        return values.into_iter().map(|entry| Value::from_iter([entry])).collect();
    }
    vec![values.into()]
}

fn full_return(jid: JobId, function: &str, view: ReturnView) -> Value {
    let is_state_run = catalog::is_in_state_module(function)
        && !state_run::is_untagged_result(&view.value)
        && state_run::outline(&view.value).is_some();
    let mut value = json!({"ret": view.value, "retcode": view.retcode, "jid": jid});
    if is_state_run {
        value["out"] = "highstate".into();
    }
    value
}

/// Collects the returns of `job` until all have arrived, or until `wait` gives up on the rest.
///
/// Fails if the caller's access ends, the returns are too large, or the quorum is lost for long.
async fn follow(native: &Native, job: &SubmittedJob, mut wait: Wait) -> Result<Results, Failure> {
    let jid = job.jid;
    let start = native.now();
    let elapsed = || native.now().saturating_sub(start);

    let mut events = patiently(native, || native.events(StreamJobEvents { jid })).await?;
    let mut returns = BTreeMap::new();
    let mut bytes = 0;
    let mut last_return = Duration::ZERO;

    while returns.len() < job.targeted.len() {
        let until_poll =
            wait.deadline().saturating_sub(elapsed()).clamp(RETRY_PAUSE, POLL_INTERVAL);
        let Ok(data) = timeout(until_poll, events.next()).await else {
            // No return has a higher ordinal, so the response contains only the missing minions.
            let asked = elapsed();
            let view = current_view(native, jid, Some(Ordinal(u32::MAX))).await?;

            // No return can be stored during an election, so that time does not count.
            last_return += elapsed().saturating_sub(asked);
            let now = elapsed();
            wait.handle_keywords(&view.summary.keywords);
            wait.handle_missing(&view.missing, view.summary.batch.as_ref(), last_return, now);
            if now >= wait.deadline() {
                break;
            }
            continue;
        };

        let Some(data) = data else {
            // This fails with the exact reason if the caller's access has ended.
            native.get(ShowCaller).await?;
            let message = "the stream of returns has ended early; look the job up on any master";
            return Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, message));
        };
        let (event, size) = data?;
        match event {
            JobEvent::Return { minion, view } => {
                bytes += size;
                check_result_size(bytes)?;
                returns.insert(minion, view);
                last_return = elapsed();
                wait.handle_return(last_return);
            }
            JobEvent::Missing(_) | JobEvent::Batch(_) => {}
            JobEvent::Done { .. } => break,
        }
    }

    if returns.len() == job.targeted.len() {
        return Ok(Results { returns, missing: Vec::new() });
    }
    let JobView { returns, missing, .. } = current_view(native, jid, None).await?;
    Ok(Results { returns, missing })
}

/// Reads the job `jid` with the returns that follow the ordinal `after`, once this master has
/// contact with a quorum.
async fn current_view(
    native: &Native,
    jid: JobId,
    after: Option<Ordinal>,
) -> Result<JobView, ApiError> {
    patiently(native, || async {
        let answer = native.get(ShowJob { jid }.query(&ReturnsQuery { after })).await?;
        if answer.stale_ms.is_some() {
            let message = "this master has lost its quorum; look the job up on another master";
            return Err(ApiError::new(ApiErrorCode::NoQuorum, message));
        }
        Ok(answer.value)
    })
    .await
}

/// Repeats `read` while this master is busy, has no quorum or has not applied the job's entry yet.
async fn patiently<T, F>(native: &Native, read: impl Fn() -> F) -> Result<T, ApiError>
where
    F: Future<Output = Result<T, ApiError>>,
{
    let deadline = native.now() + QUORUM_TIMEOUT;
    loop {
        match read().await {
            Err(ApiError {
                code: ApiErrorCode::Busy | ApiErrorCode::NoQuorum | ApiErrorCode::NotFound,
                ..
            }) if native.now() < deadline => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}
