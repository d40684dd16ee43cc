//! Waits until a minion that has just started is accepted, connects and answers a ping.

use crate::cli::CliError;
use saltern_api_types::endpoints::{Endpoint, ShowJob, ShowMinion, SubmitJob};
use saltern_api_types::{ApiErrorCode, JobView, Presence, SubmitJobRequest};
use saltern_client::Client;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::time::human;
use saltern_wire::{JobId, Map, MinionId, cast};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause between two questions to the masters about one minion.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The reason why a minion does not count as working.
#[derive(Debug, thiserror::Error)]
pub(super) enum PingError {
    #[error("the agent was started, but did not answer within {}: {obstacle}", human(*.limit))]
    TimedOut { limit: Duration, obstacle: String },

    #[error("the agent was started, but cannot be pinged: {0}")]
    Refused(String),
}

/// The state of a minion that is expected to answer.
enum Progress {
    Answered,
    /// The minion may still answer. The field says what is missing, and what to check.
    Waiting(String),
    /// The minion has answered with this failure.
    Failed(String),
}

/// Waits until `minion` has answered a new `test.ping`. Requests are repeated while the masters are
/// unavailable.
///
/// Fails after `limit`, if the ping fails, or if the caller lacks a permission.
pub(super) async fn wait(
    minion: &MinionId,
    limit: Duration,
    client: &mut Client,
) -> Result<(), PingError> {
    let mut obstacle = "no master has responded".to_owned();
    let mut ping = None;
    let polling = async {
        loop {
            match poll(minion, &mut ping, limit, client).await {
                Ok(Progress::Answered) => return Ok(()),
                Ok(Progress::Waiting(reason)) => obstacle = reason,
                Ok(Progress::Failed(reason)) => return Err(PingError::Refused(reason)),
                Err(error) if is_refusal(&error) => {
                    return Err(PingError::Refused(error.to_string()));
                }
                Err(error) => obstacle = error.to_string(),
            }
            sleep(POLL_INTERVAL).await;
        }
    };

    let outcome = timeout(limit, polling).await;
    outcome.unwrap_or(Err(PingError::TimedOut { limit, obstacle }))
}

/// Asks the masters about `minion`. Once it is connected, opens one job that lives for `ttl`, and
/// keeps its id in `ping`.
async fn poll(
    minion: &MinionId,
    ping: &mut Option<JobId>,
    ttl: Duration,
    client: &mut Client,
) -> Result<Progress, CliError> {
    let jid = match *ping {
        Some(jid) => jid,
        None if is_connected(minion, client).await? => {
            *ping.insert(submit_ping(minion, ttl, client).await?)
        }
        None => {
            let advice = "it has not connected; check that the host reaches the masters, or name \
                          other addresses with --master";
            return Ok(Progress::Waiting(advice.into()));
        }
    };

    let job: JobView = client.send(ShowJob { jid }).await?.value;
    Ok(match job.returns.get(minion) {
        Some(answer) if answer.success => Progress::Answered,
        Some(answer) => Progress::Failed(answer.value.to_string()),
        None => Progress::Waiting(format!("run `saltern job why {jid}` to see why")),
    })
}

/// Returns whether `minion` is accepted and has a session with a master.
async fn is_connected(minion: &MinionId, client: &mut Client) -> Result<bool, CliError> {
    match client.send(ShowMinion { id: minion.clone() }).await.map_err(CliError::from) {
        Err(error) if error.api_error_code() == Some(ApiErrorCode::NotFound) => Ok(false),
        other => Ok(other?.value.presence == Presence::Connected),
    }
}

async fn submit_ping(
    minion: &MinionId,
    ttl: Duration,
    client: &mut Client,
) -> Result<JobId, CliError> {
    let request = SubmitJobRequest {
        target: Target::new(TargetKind::List, minion.as_str()),
        function: "test.ping".into(),
        arguments: Vec::new(),
        keywords: Map::new(),
        raw_arguments: Vec::new(),
        ttl_ms: Some(cast::millis(ttl)),
        batch: None,
        subset: None,
        follow: false,
        returners: Vec::new(),
    };
    Ok(client.send(SubmitJob.body(&request)).await?.value.jid)
}

/// Returns whether repeating the request that has failed with `error` is pointless.
fn is_refusal(error: &CliError) -> bool {
    matches!(
        error.api_error_code(),
        Some(ApiErrorCode::Denied | ApiErrorCode::Forbidden | ApiErrorCode::Invalid)
    )
}
