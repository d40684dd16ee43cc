//! Metrics of the things that operators hold still: frozen or held minions, and rolled-back
//! environments.

use crate::routes::Api;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use saltern_wire::cast;

/// Registers the numbers of frozen and of held minions, the age of the oldest freeze, and the
/// number of environments that a rollback holds.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let tables = api.consensus.tables();
    registry.register(
        "minions_frozen",
        "The number of minions on which a freeze stops state runs",
        ConstGauge::new(cast::saturating::<i64>(tables.frozen().len())),
    );

    registry.register(
        "minions_held",
        "The number of minions on which a rollout stops automatic state runs",
        ConstGauge::new(cast::saturating::<i64>(tables.held().len())),
    );

    let oldest_ms = tables.freezes(None).first().map_or(0, |oldest| oldest.age_ms);
    registry.register_with_unit(
        "freeze_oldest_age",
        "The age of the oldest freeze, in seconds, or 0 if no minion is frozen",
        Unit::Seconds,
        ConstGauge::new(cast::saturating::<i64>(oldest_ms / 1000)),
    );

    let held = tables.environments().iter().filter(|environment| environment.held).count();
    registry.register(
        "files_environments_held",
        "The number of environments that take no changes, because they were rolled back",
        ConstGauge::new(cast::saturating::<i64>(held)),
    );
}
