//! The questions that `saltern ssh attach` asks the API: where the masters are, which keys they
//! know, and whether a host has open jobs.

use crate::cli::CliError;
use saltern_api_types::endpoints::{
    Endpoint, ListJobs, ListKeys, ShowClusterStatus, ShowJobHistory, ShowMinion,
};
use saltern_api_types::query::{JobHistoryQuery, JobListQuery};
use saltern_api_types::{ApiErrorCode, ClusterStatus, JobSummary, KeyView};
use saltern_client::{Client, ClientError};
use saltern_tunnel::relay::MasterAddresses;
use saltern_wire::MinionId;
use saltern_wire::io::Address;
use saltern_wire::job::Progress;
use std::time::Duration;
use tokio::sync::watch;

/// The time between two reads of the master list. The hosts may have to wait this long before they
/// can use a new master.
const MASTERS_REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the cluster's status. Fails if the request fails.
pub(super) async fn status(client: &mut Client) -> Result<ClusterStatus, ClientError> {
    Ok(client.send(ShowClusterStatus).await?.value)
}

/// Returns the keys of all minions. Fails if the request fails.
pub(super) async fn keys(client: &mut Client) -> Result<Vec<KeyView>, ClientError> {
    Ok(client.send(ListKeys).await?.value)
}

/// Fails if the API token is limited to other minions than `minion`, or if the request fails.
pub(super) async fn require_readable(
    client: &mut Client,
    minion: &MinionId,
) -> Result<(), CliError> {
    match client.send(ShowMinion { id: minion.clone() }).await.map_err(CliError::from) {
        Err(error) if error.api_error_code() == Some(ApiErrorCode::NotFound) => Ok(()),
        other => other.map(drop),
    }
}

/// Returns the addresses to which hosts may connect: those of the masters in `status`, and the
/// `extra` ones that the operator has named.
pub(super) fn addresses(status: &ClusterStatus, extra: &[Address]) -> MasterAddresses {
    let mut addresses = MasterAddresses::default();
    for member in &status.members {
        // An agent subscribes at the host of its session, and at the port that the master names.
        for session in extra.iter().chain([&member.endpoints.session]) {
            addresses.sessions.insert(session.clone());
            addresses.fanouts.insert(Address::new(session.host(), member.endpoints.fanout.port()));
        }
    }
    addresses
}

/// Keeps `masters` up to date. While no master responds, the last addresses remain.
pub(super) async fn follow_masters(
    mut client: Client,
    extra: &[Address],
    masters: watch::Sender<MasterAddresses>,
) -> ! {
    loop {
        tokio::time::sleep(MASTERS_REFRESH_INTERVAL).await;
        if let Ok(status) = status(&mut client).await {
            masters.send_replace(addresses(&status, extra));
        }
    }
}

/// Returns whether a job waits for `minion` to run it or to return. Fails if a request fails.
pub(super) async fn has_open_job(
    client: &mut Client,
    minion: &MinionId,
) -> Result<bool, ClientError> {
    let of_minion = JobHistoryQuery { minion: minion.clone() };
    let mut query =
        JobListQuery { active: true, minion: Some(minion.to_string()), ..JobListQuery::default() };
    loop {
        let page = client.send(ListJobs.query(&query)).await?.value;

        // A job stays open as long as any of its minions has not returned.
        for job in &page.jobs {
            let history =
                client.send(ShowJobHistory { jid: job.jid }.query(&of_minion)).await?.value;
            if is_due(job, history.state) {
                return Ok(true);
            }
        }

        let Some(next) = page.next else { return Ok(false) };
        query.before = Some(next);
    }
}

/// Returns whether a minion with this `progress` will run `job` without an operator's help.
fn is_due(job: &JobSummary, progress: Progress) -> bool {
    let is_paused = job.batch.as_ref().is_some_and(|batch| batch.status.paused);
    matches!(progress, Progress::Waiting | Progress::Accepted)
        || (progress == Progress::Held && !is_paused)
}
