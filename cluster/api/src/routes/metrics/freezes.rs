//! Metrics of the freezes of minions, of environments and of the cluster.

use crate::routes::Api;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use saltern_wire::cast;

/// Registers the numbers of frozen minions and environments, the age of the oldest freeze, and
/// whether a restore has frozen the cluster.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let tables = api.consensus.tables();
    registry.register(
        "minions_frozen",
        "The number of minions on which a freeze stops all state runs",
        ConstGauge::new(cast::saturating::<i64>(tables.frozen().len())),
    );

    registry.register(
        "minions_frozen_for_automatic_runs",
        "The number of minions on which a freeze stops automatic state runs",
        ConstGauge::new(cast::saturating::<i64>(tables.frozen_for_automatic_runs().len())),
    );

    registry.register(
        "cluster_frozen",
        "Whether a restore or recovery has frozen all automatic work (1) or not (0)",
        ConstGauge::new(i64::from(tables.cluster_freeze().is_some())),
    );

    let oldest_ms = tables.freezes(None).first().map_or(0, |oldest| oldest.age_ms);
    registry.register_with_unit(
        "freeze_oldest_age",
        "The age of the oldest freeze, in seconds, or 0 if there is none",
        Unit::Seconds,
        ConstGauge::new(cast::saturating::<i64>(oldest_ms / 1000)),
    );

    let frozen = tables.environments().iter().filter(|record| record.freeze.is_some()).count();
    registry.register(
        "files_environments_frozen",
        "The number of environments that take no changes, because they are frozen",
        ConstGauge::new(cast::saturating::<i64>(frozen)),
    );
}
