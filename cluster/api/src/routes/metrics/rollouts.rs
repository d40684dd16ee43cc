//! Metrics of the active rollouts, which are those that are in progress or keep minions frozen.
//!
//! The values come from the replicated state, so all masters that have caught up report the same.

use super::register_gauge;
use crate::routes::Api;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use saltern_model::access::ReadScope;
use saltern_model::rollout::{RolloutStatus, RolloutSummary};
use saltern_wire::cast;

/// Registers the number of active rollouts by status, and the totals of their minions.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    // Zeros would end the alerts, so a master that cannot read the rollouts reports nothing.
    let Ok(mut rollouts) = api.consensus.tables().rollouts(&ReadScope::default()) else { return };

    let succeeded = rollouts.iter().filter(|rollout| rollout.status == RolloutStatus::Succeeded);
    let skipped = succeeded.max_by_key(|rollout| rollout.ended).map_or(0, |last| last.skipped);
    let help = "The number of minions that the last rollout to succeed has left out";
    register_gauge(registry, "rollout_skipped_minions", help, u64::from(skipped));

    rollouts.retain(RolloutSummary::is_active);

    let counts = Family::<Vec<(&str, &str)>, Gauge>::default();
    for status in RolloutStatus::ALL {
        if status != RolloutStatus::Succeeded {
            let count = rollouts.iter().filter(|rollout| rollout.status == status).count();
            let labels = vec![("status", status.as_str())];
            counts.get_or_create(&labels).set(cast::saturating::<i64>(count));
        }
    }
    registry.register(
        "rollouts_active",
        "The number of rollouts that are in progress or keep minions frozen. The label `status` is \
         `running`, `paused`, `awaiting_approval`, `stopping`, `rolling_back`, `stopped`, \
         `rolled_back`, `rollback_failed` or `killed`",
        counts,
    );

    let total = |count: fn(&RolloutSummary) -> u32| -> u64 {
        rollouts.iter().map(count).map(u64::from).sum()
    };
    let help = "The number of minions in active rollouts";
    register_gauge(registry, "rollout_minions", help, total(|rollout| rollout.minions));

    let help =
        "The number of minions in active rollouts that have started and not refused their plan";
    register_gauge(registry, "rollout_changed_minions", help, total(|rollout| rollout.changed));

    let help = "The number of minions in active rollouts that count against a failure budget";
    register_gauge(registry, "rollout_failed_minions", help, total(|rollout| rollout.failed));
}
