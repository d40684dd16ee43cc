//! Distances between masters, and the timing that has to fit them.

use super::{Peer, count, seconds};
use crate::routes::Api;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use saltern_members::regions::duty;
use saltern_wire::master::master_name;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Registers what is known of the latencies to the other masters.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let Some(master_list) = api.master_list() else { return };
    let half: Family<Peer, Gauge<f64, AtomicU64>> = Family::default();
    let most: Family<Peer, Gauge<f64, AtomicU64>> = Family::default();
    for master in master_list.masters.iter().filter(|master| master.id != api.consensus.id()) {
        let Some(way) = api.consensus.latencies().to(master.id) else { continue };
        let label = Peer { peer: master_name(Some(&master_list), master.id) };
        half.get_or_create(&label).set(Duration::from_micros(way.p50_us).as_secs_f64());
        most.get_or_create(&label).set(Duration::from_micros(way.p99_us).as_secs_f64());
    }

    let help = "Round trip that half of the probes of the last minutes did not exceed";
    registry.register_with_unit("peer_round_trip_p50", help, Unit::Seconds, half);
    let help = "Round trip that ninety-nine of a hundred probes of the last minutes did not exceed";
    registry.register_with_unit("peer_round_trip_p99", help, Unit::Seconds, most);

    let timing = duty::status(&api.consensus, &master_list);
    let heartbeat = seconds(Duration::from_millis(api.consensus.timing().heartbeat_ms));
    registry.register_with_unit(
        "raft_heartbeat_interval",
        "Raft's timing on this master",
        Unit::Seconds,
        heartbeat,
    );

    let help = "1 while a round trip between voters is longer than the cluster's profile bears";
    count(registry, "profile_latency_exceeded", help, u64::from(timing.latency_warning.is_some()));
    let help = "Masters that run with another timing than the cluster's profile";
    count(registry, "profile_mismatched_masters", help, timing.mismatched_masters.len() as u64);
}
