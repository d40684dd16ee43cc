//! Metrics of the latency between masters, and of the Raft timing that must suit it.

use super::{PeerLabel, register_gauge, seconds_gauge};
use crate::routes::Api;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use saltern_members::regions::tasks;
use saltern_wire::master::master_name;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Registers the round-trip times to the other masters, Raft's heartbeat interval, and whether the
/// cluster's timing profile fits those times. A timing profile is a preset of Raft timeouts: `lan`,
/// `metro` or `geo`.
///
/// Registers nothing if this master has no master list yet.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let Some(master_list) = api.master_list() else { return };

    let p50: Family<PeerLabel, Gauge<f64, AtomicU64>> = Family::default();
    let p99: Family<PeerLabel, Gauge<f64, AtomicU64>> = Family::default();
    for master in master_list.masters.iter().filter(|master| master.id != api.consensus.id()) {
        let Some(latency) = api.consensus.latencies().to(master.id) else { continue };
        let label = PeerLabel { peer: master_name(Some(&master_list), master.id) };
        p50.get_or_create(&label).set(Duration::from_micros(latency.p50_us).as_secs_f64());
        p99.get_or_create(&label).set(Duration::from_micros(latency.p99_us).as_secs_f64());
    }

    let help = "The median of the recent round-trip times to another master, in seconds. The \
                label `peer` is the name of the other master";
    registry.register_with_unit("peer_round_trip_p50", help, Unit::Seconds, p50);
    let help = "The 99th percentile of the recent round-trip times to another master, in seconds. \
                The label `peer` is the name of the other master";
    registry.register_with_unit("peer_round_trip_p99", help, Unit::Seconds, p99);

    let timing = tasks::status(&api.consensus, &master_list);
    let heartbeat = seconds_gauge(Duration::from_millis(api.consensus.timing().heartbeat_ms));
    registry.register_with_unit(
        "raft_heartbeat_interval",
        "The interval between Raft heartbeats that this master uses, in seconds",
        Unit::Seconds,
        heartbeat,
    );

    let help = "Whether the round-trip time between voters exceeds the limit of the cluster's \
                timing profile (1) or not (0)";
    register_gauge(
        registry,
        "profile_latency_exceeded",
        help,
        u64::from(timing.latency_warning.is_some()),
    );
    let help = "The number of masters whose Raft timing differs from the cluster's timing profile";
    register_gauge(
        registry,
        "profile_mismatched_masters",
        help,
        timing.mismatched_masters.len() as u64,
    );
}
