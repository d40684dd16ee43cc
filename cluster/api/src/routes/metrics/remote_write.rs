//! Metrics of remote write: how far it is behind, and what it has sent and dropped.

use super::{register_counter, seconds_gauge};
use crate::routes::Api;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};
use saltern_model::remote_write::DropReason;
use std::time::Duration;

/// The metric label for the reason why rows were dropped.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DropReasonLabel {
    reason: &'static str,
}

/// Registers the metrics of remote write. A master that does not use it registers none.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let status = api.remote_write.status(api.io.clock.monotonic());
    let Some((status, counts)) = status.zip(api.remote_write.counts()) else { return };

    registry.register_with_unit(
        "remote_write_lag",
        "The time since this master last had no statistics left to send by remote write, in \
         seconds. About 10 is normal",
        Unit::Seconds,
        seconds_gauge(Duration::from_millis(status.lag_ms)),
    );
    register_counter(
        registry,
        "remote_write_sent_rows",
        "The number of rows of statistics that the receiver of remote write has accepted from this \
         master. A row has all values of one host at one time",
        counts.sent_rows,
    );
    register_counter(
        registry,
        "remote_write_failures",
        "The number of attempts of remote write that have failed and will be repeated",
        counts.failures,
    );

    let dropped: Family<DropReasonLabel, Counter> = Family::default();
    for reason in DropReason::ALL {
        let rows = counts.dropped_rows.get(&reason).copied().unwrap_or(0);
        dropped.get_or_create(&DropReasonLabel { reason: reason.name() }).inc_by(rows);
    }
    registry.register(
        "remote_write_dropped_rows",
        "The number of rows of statistics that this master has given up sending. The label \
         `reason` is `late` or `refused` if the receiver has refused them, and `expired` if they \
         were deleted first. A stretch of expired rows counts as one",
        dropped,
    );
}
