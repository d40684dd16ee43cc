//! Metrics of the live output of jobs.

use super::{register_counter, register_gauge};
use crate::routes::Api;
use prometheus_client::registry::Registry;
use std::sync::atomic::Ordering;

/// Registers the metrics of the live output that this master receives and streams.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let streams = api.output.streams.load(Ordering::Relaxed);
    let help = "The number of clients that follow the live output of a job through this master";
    register_gauge(registry, "live_output_streams", help, streams);

    let dropped = api.output.dropped_bytes.load(Ordering::Relaxed);
    let help = "The live output that the clients of this master have missed because it came faster \
                than it was read, in bytes";
    register_counter(registry, "live_output_dropped_bytes", help, dropped);

    let counts = api.sessions.output_counts();
    let help = "The live output that this master has received from its own minions, in bytes";
    register_counter(registry, "live_output_received_bytes", help, counts.accepted_bytes);

    let help = "The number of pages of live output that this master has rejected because they were \
                invalid or had not been requested. A correct minion never sends one";
    register_counter(registry, "live_output_rejected_pages", help, counts.rejected_pages);
}
