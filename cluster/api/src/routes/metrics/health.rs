//! Metrics of the health of minions, and of failed jobs and states.
//!
//! The counters are part of the replicated state. All masters that have caught up therefore report
//! the same values, and a restart does not reset them.

use super::register_counter;
use crate::routes::Api;
use crate::routes::minion::MinionReader;
use crate::routes::packages::hosts::Fleet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use saltern_api_types::minion::{Condition, MinionCounts};
use saltern_api_types::packages::{PatchOverview, PatchStatus};
use saltern_model::access::ReadScope;
use saltern_wire::cast;
use std::sync::Arc;
use std::time::Duration;

/// The time for which a scrape waits for the counts. The other metrics matter most when the master
/// is too busy to read.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// The numbers of minions in one scrape.
#[derive(Clone, Copy)]
pub struct Census {
    conditions: MinionCounts,
    patches: PatchOverview,
    /// The number of connected minions that do not find out about new updates.
    stale: usize,
}

/// Counts the minions, but reads the packages only of those in `scope`. Returns `None` if that
/// fails or takes too long.
pub(crate) async fn count_minions(api: &Arc<Api>, scope: ReadScope) -> Option<Census> {
    let reading = api.read_unpinned(move |api, tables| {
        let fleet = Fleet::read(api, &scope, None)?;
        Ok(Census {
            conditions: MinionReader::new(api, tables).count_all(&scope)?,
            patches: fleet.overview(),
            stale: fleet.hosts.iter().filter(|host| host.is_stale()).count(),
        })
    });
    let answer = tokio::time::timeout(COUNT_TIMEOUT, reading).await.ok()?.ok()?;
    Some(answer.0.value)
}

/// Registers the totals of failures, and the `counts` of minions if they are known.
pub(super) fn register(registry: &mut Registry, api: &Api, counts: Option<Census>) {
    let minions = Family::<Vec<(&'static str, &'static str)>, Gauge>::default();
    if let Some(counts) = counts {
        for condition in Condition::ALL {
            let labels = vec![("condition", condition.as_str())];
            minions.get_or_create(&labels).set(i64::from(counts.conditions.of(condition)));
        }
    }
    let help = "The number of minions with the condition in the label `condition`. A minion may \
                have several conditions";
    registry.register("minions", help, minions);
    if let Some(counts) = counts {
        register_packages(registry, counts);
    }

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

fn register_packages(registry: &mut Registry, counts: Census) {
    let by_status = Family::<Vec<(&'static str, &'static str)>, Gauge>::default();
    for status in PatchStatus::ALL {
        let labels = vec![("patch_status", status.as_str())];
        by_status.get_or_create(&labels).set(i64::from(counts.patches.of(status)));
    }
    let help = "The number of minions with the status in the label `patch_status`. Each minion has \
                exactly one";
    registry.register("package_minions", help, by_status);

    let stale: Gauge = Gauge::default();
    stale.set(i64::from(cast::saturating::<u32>(counts.stale)));
    let help = "The number of connected minions whose last successful check for updates is over \
                three days old, or whose checks have all failed";
    registry.register("package_stale_minions", help, stale);
}
