//! Metrics of Raft's traffic and storage: heartbeats, snapshot transfers, and sizes on disk.

use super::{gauge, register_counter, register_gauge, seconds_gauge};
use crate::routes::Api;
use prometheus_client::registry::{Registry, Unit};

/// Registers the metrics of heartbeats and snapshot transfers, and the sizes of the log, the
/// snapshots and the tables.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let group = api.consensus.group();
    let metered = group.meters().read(api.consensus.clock().monotonic());
    let help = "Longest round-trip time of an acknowledged heartbeat in the last minute, \
                while this master is the leader";
    registry.register_with_unit(
        "heartbeat_max",
        help,
        Unit::Seconds,
        seconds_gauge(metered.heartbeat_longest),
    );

    let limit = std::time::Duration::from_millis(group.config().heartbeat_ms) * 3 / 4;
    let help = "Timeout for a heartbeat response: three quarters of the heartbeat interval";
    registry.register_with_unit("heartbeat_limit", help, Unit::Seconds, seconds_gauge(limit));
    let help = "Heartbeats to a reachable master that timed out";
    register_counter(registry, "heartbeats_unanswered", help, metered.heartbeats_unanswered);

    // Snapshot transfers.
    let help = "Snapshot bytes sent to other masters";
    register_counter(registry, "snapshot_sent_bytes", help, metered.snapshot_sent_bytes);
    let help = "Snapshot bytes received from other masters";
    register_counter(registry, "snapshot_received_bytes", help, metered.snapshot_received_bytes);
    let help = "Bytes of incoming snapshots that were already present and not transferred again";
    register_counter(registry, "snapshot_reused_bytes", help, metered.snapshot_kept_bytes);

    // Sizes on disk.
    let bytes = || Unit::Bytes;
    registry.register_with_unit(
        "raft_log",
        "Size of the entries in this master's Raft log",
        bytes(),
        gauge(group.log_bytes()),
    );

    let machine = group.machine();
    registry.register_with_unit(
        "snapshots",
        "Size of the retained snapshots, counting files shared with the replicated \
                state each time",
        bytes(),
        gauge(machine.snapshots().bytes()),
    );

    // If the size cannot be read, the database is about to shut down, so the metric is left out.
    if let Ok(table_bytes) = machine.tables().disk_bytes() {
        registry.register_with_unit(
            "state",
            "Size of the replicated state on disk",
            bytes(),
            gauge(table_bytes),
        );
    }

    let index = machine.snapshots().current().map_or(0, |snapshot| snapshot.manifest.applied);
    register_gauge(
        registry,
        "snapshot_index",
        "Index of the last log entry in the newest snapshot",
        index,
    );
}
