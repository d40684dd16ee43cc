//! Metrics of the health of minions, and of failed jobs and states.
//!
//! The counters are part of the replicated state. All masters that have caught up therefore report
//! the same values, and a restart does not reset them.

use super::register_counter;
use crate::routes::Api;
use crate::routes::minion::MinionReader;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use saltern_api_types::minion::{Condition, MinionCounts};
use std::sync::Arc;
use std::time::Duration;

/// The time for which a scrape waits for the counts. The other metrics matter most when the master
/// is too busy to read.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// Counts the minions by condition. Returns `None` if that fails or takes too long.
pub(crate) async fn count_minions(api: &Arc<Api>) -> Option<MinionCounts> {
    let reading = api.read_unpinned(|api, tables| Ok(MinionReader::new(api, tables).count_all()?));
    let answer = tokio::time::timeout(COUNT_TIMEOUT, reading).await.ok()?.ok()?;
    Some(answer.0.value)
}

/// Registers the totals of failures, and the `counts` of minions if they are known.
pub(super) fn register(registry: &mut Registry, api: &Api, counts: Option<MinionCounts>) {
    let minions = Family::<Vec<(&'static str, &'static str)>, Gauge>::default();
    if let Some(counts) = counts {
        for condition in Condition::ALL {
            let labels = vec![("condition", condition.as_str())];
            minions.get_or_create(&labels).set(i64::from(counts.of(condition)));
        }
    }
    let help = "The number of minions with the condition in the label `condition`. A minion that \
                is not healthy may have several conditions";
    registry.register("minions", help, minions);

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
