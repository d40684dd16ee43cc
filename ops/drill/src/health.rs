//! The health check that a drill uses before and after its faults. A cluster is healthy if all
//! masters respond and reach each other, all name the same leader, and none lags far behind.

use crate::clients::{MasterClients, with_request_timeout};
use saltern_api_types::endpoints::ShowClusterStatus;
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of log entries by which a healthy master may lag. The drill's test writes add
/// a few dozen entries per second.
const LAG_MAX: u64 = 200;

/// The pause between two health checks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The timeout for one master's response to a health check.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks once whether the cluster is healthy according to every master. If `minions_min` is set,
/// at least that many minions must be connected.
///
/// Fails with a description of the first problem found.
pub(crate) async fn check(clients: &MasterClients, minions_min: Option<u64>) -> Result<(), String> {
    let mut leaders = BTreeSet::new();
    for name in clients.names() {
        let mut client = clients.client(&name);
        let response = with_request_timeout(REQUEST_TIMEOUT, client.send(ShowClusterStatus)).await;
        let status = response
            .map_err(|error| format!("cannot get the status of master {name}: {error}"))?
            .value;
        if !status.quorum {
            return Err(format!("master {name} cannot reach a majority of the voters"));
        }

        leaders.insert(
            status
                .leader
                .clone()
                .ok_or_else(|| format!("master {name} reports that there is no leader"))?,
        );
        if let Some(unreachable) = status.members.iter().find(|member| !member.reachable) {
            return Err(format!("master {name} cannot reach master {}", unreachable.name));
        }
        if let Some(behind) =
            status.members.iter().find(|member| member.lag.is_some_and(|lag| lag > LAG_MAX))
        {
            return Err(format!(
                "master {} is {} log entries behind the leader",
                behind.name,
                behind.lag.unwrap_or(0)
            ));
        }

        if minions_min.is_some_and(|minions_min| status.minions_connected < minions_min) {
            return Err(format!(
                "the number of connected minions is {}, down from {} before the drill",
                status.minions_connected,
                minions_min.unwrap_or(0)
            ));
        }
    }

    match leaders.len() {
        1 => Ok(()),
        _ => Err(format!(
            "the masters disagree about which one is the leader: {}",
            leaders.into_iter().collect::<Vec<_>>().join(", ")
        )),
    }
}

/// Waits until the cluster is healthy. If `minions_min` is set, at least that many minions must be
/// connected.
///
/// Fails with a description of the last problem if the cluster is still unhealthy after `timeout`.
pub(crate) async fn wait_until_healthy(
    clients: &MasterClients,
    timeout: Duration,
    minions_min: Option<u64>,
) -> Result<(), String> {
    let mut last_problem = "the first health check did not finish".to_owned();
    let poll = async {
        while let Err(problem) = check(clients, minions_min).await {
            last_problem = problem;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };

    match tokio::time::timeout(timeout, poll).await {
        Ok(()) => Ok(()),
        Err(_) => Err(last_problem),
    }
}
