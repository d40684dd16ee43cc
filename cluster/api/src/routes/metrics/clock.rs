//! Metrics of the distance between the cluster's time and the masters' clocks.

use crate::routes::Api;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use saltern_wire::cast;
use std::time::Duration;

/// Registers the size of the unconfirmed jump, and the distance of the clocks in either direction.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let status = crate::routes::clock::status(api);
    registry.register_with_unit(
        "clock_jump",
        "The size of the jump of the masters' clocks that waits for a correction or a \
         confirmation, in seconds, or 0 if there is none",
        Unit::Seconds,
        ConstGauge::new(cast::saturating::<i64>(status.jump_ms.unwrap_or(0) / 1000)),
    );

    let clocks = status.clocks.unwrap_or(status.time);
    let seconds = |duration: Duration| cast::saturating::<i64>(duration.as_secs());
    registry.register_with_unit(
        "clock_offset",
        "The time by which the median of the masters' clocks is ahead of the cluster's time, in \
         seconds. It is negative if the clocks are behind, and 0 without a majority",
        Unit::Seconds,
        ConstGauge::new(seconds(clocks.since(status.time)) - seconds(status.time.since(clocks))),
    );
}
