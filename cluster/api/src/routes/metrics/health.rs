//! Metrics of the health of hosts, and of failed jobs and states.
//!
//! The counters are part of the replicated state. All masters that have caught up therefore report
//! the same values, and a restart does not reset them.

use super::register_counter;
use crate::routes::Api;
use crate::routes::host::HostReader;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use saltern_api_types::host::{Condition, HostCounts};
use std::sync::Arc;
use std::time::Duration;

/// The time for which a scrape waits for the counts. The other metrics matter most when the master
/// is too busy to read.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// Counts the hosts by condition. Returns `None` if that fails or takes too long.
pub(crate) async fn count_hosts(api: &Arc<Api>) -> Option<HostCounts> {
    let reading = api.read_unpinned(|api, tables| Ok(HostReader::new(api, tables).count_all()?));
    let answer = tokio::time::timeout(COUNT_TIMEOUT, reading).await.ok()?.ok()?;
    Some(answer.0.value)
}

/// Registers the totals of failures, and the `counts` of hosts if they are known.
pub(super) fn register(registry: &mut Registry, api: &Api, counts: Option<HostCounts>) {
    let hosts = Family::<Vec<(&'static str, &'static str)>, Gauge>::default();
    if let Some(counts) = counts {
        for condition in Condition::ALL {
            let labels = vec![("condition", condition.as_str())];
            hosts.get_or_create(&labels).set(i64::from(counts.of(condition)));
        }
    }
    let help = "The number of hosts with the condition in the label `condition`. A host that is \
                not healthy may have several conditions";
    registry.register("hosts", help, hosts);

    // A master whose tables cannot be read stops, and reports that in other ways.
    let Ok(totals) = api.consensus.tables().failure_totals() else { return };
    let help = "The number of jobs in the cluster that have failed on at least one minion";
    register_counter(registry, "jobs_failed", help, totals.jobs);

    let help = "The number of returns in the cluster that were failures, including refusals and \
                interruptions";
    register_counter(registry, "job_returns_failed", help, totals.returns);

    let help = "The number of states that have failed on any minion. Plans and other dry runs do \
                not count";
    register_counter(registry, "states_failed", help, totals.states);
}
