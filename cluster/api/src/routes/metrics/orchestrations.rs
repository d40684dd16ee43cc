//! Metrics of orchestrations. The values come from the replicated state, so all masters that have
//! caught up report the same.

use super::register_gauge;
use crate::routes::Api;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use saltern_model::automation::orchestration::OrchestrationStatus;
use saltern_wire::cast;
use std::collections::BTreeSet;

/// The label of one series, as a pair of name and value.
type StatusLabel = [(&'static str, &'static str); 1];

/// Registers the metrics of open and of ended orchestrations. They are left out if the tables
/// cannot be read.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let tables = api.consensus.tables();
    let only_open = true;
    let Ok(open) = tables.orchestrations(None, usize::MAX, only_open, &|_| true) else { return };
    let Ok(totals) = tables.orchestration_totals() else { return };

    let by_status = Family::<StatusLabel, Gauge>::default();
    for status in
        [OrchestrationStatus::Starting, OrchestrationStatus::Running, OrchestrationStatus::Paused]
    {
        let count = open.iter().filter(|summary| summary.status == status).count();
        by_status.get_or_create(&[("status", status.as_str())]).set(cast::saturating::<i64>(count));
    }
    registry.register(
        "orchestrations_open",
        "The number of orchestrations that have not ended. The label `status` is `starting`, \
         `running` or `paused`",
        by_status,
    );

    let now = api.consensus.now();
    let blocked = open.iter().filter(|summary| summary.is_stuck(now)).count();
    let help = "The number of orchestrations that the leader has been unable to continue for a \
                minute or more";
    register_gauge(registry, "orchestrations_blocked", help, cast::saturating::<u64>(blocked));

    // A parent makes no progress of its own while it waits for its children.
    let parents: BTreeSet<_> = open.iter().filter_map(|summary| summary.parent).collect();
    let innermost = open.iter().filter(|summary| !parents.contains(&summary.jid));
    let idle = innermost.map(|summary| now.since(summary.updated)).max().unwrap_or_default();
    registry.register_with_unit(
        "orchestration_idle",
        "The longest time for which an open orchestration has made no progress, in seconds, or 0 \
         if none is open. A paused orchestration counts too",
        Unit::Seconds,
        ConstGauge::new(cast::saturating::<i64>(idle.as_secs())),
    );

    let ended = Family::<StatusLabel, Counter>::default();
    for (status, count) in [
        (OrchestrationStatus::Succeeded, totals.succeeded),
        (OrchestrationStatus::Failed, totals.failed),
        (OrchestrationStatus::Killed, totals.killed),
        (OrchestrationStatus::Stopped, totals.stopped),
    ] {
        ended.get_or_create(&[("status", status.as_str())]).inc_by(count);
    }
    registry.register(
        "orchestrations_ended",
        "The number of orchestrations that have ended in this cluster, without dry runs, \
         children and single commands such as `salt.execute`. The label `status` is `succeeded`, \
         `failed`, `killed` or `stopped`",
        ended,
    );
}
