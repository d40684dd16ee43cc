//! Whether a cluster is well: every voter answers, all name the same leader, none is far behind.

use crate::clients::{Clients, within};
use saltern_wire::api::ClusterStatus;
use std::collections::BTreeSet;
use std::time::Duration;

/// Entries that a master may be behind: a canary writes some dozens a second.
const LAG_MAX: u64 = 200;

/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How long one master may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Looks once. An error says what is not as it should be. `minions` are those that have to be
/// connected at least.
pub async fn look(clients: &Clients, minions: Option<u64>) -> Result<(), String> {
    let mut leaders = BTreeSet::new();
    for name in clients.names() {
        let mut client = clients.client(&name);
        let answer =
            within(ANSWER_WITHIN, client.get::<ClusterStatus>("/v1/cluster/status", "")).await;
        let status = answer.map_err(|error| format!("{name} does not answer: {error}"))?.value;
        if !status.quorum {
            return Err(format!("{name} has no contact to a majority"));
        }

        leaders.insert(status.leader.clone().ok_or_else(|| format!("{name} knows no leader"))?);
        if let Some(silent) = status.members.iter().find(|member| !member.reachable) {
            return Err(format!("{name} does not reach {}", silent.name));
        }
        if let Some(behind) =
            status.members.iter().find(|member| member.lag.is_some_and(|lag| lag > LAG_MAX))
        {
            return Err(format!("{} is {} entries behind", behind.name, behind.lag.unwrap_or(0)));
        }

        if minions.is_some_and(|minions| status.minions_connected < minions) {
            return Err(format!(
                "{} minions are connected, {} were before",
                status.minions_connected,
                minions.unwrap_or(0)
            ));
        }
    }

    match leaders.len() {
        1 => Ok(()),
        _ => Err(format!(
            "masters name different leaders: {}",
            leaders.into_iter().collect::<Vec<_>>().join(", ")
        )),
    }
}

/// Waits until it is well. An error says what was not as it should be in the end. `minions` are
/// those that have to be connected at least.
pub async fn wait(
    clients: &Clients,
    patience: Duration,
    minions: Option<u64>,
) -> Result<(), String> {
    let mut last = "not checked yet".to_owned();
    let looks = async {
        while let Err(cause) = look(clients, minions).await {
            last = cause;
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };

    match tokio::time::timeout(patience, looks).await {
        Ok(()) => Ok(()),
        Err(_) => Err(last),
    }
}
