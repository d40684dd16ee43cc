//! Metrics of Raft's traffic and storage: heartbeats, snapshot transfers, and sizes on disk.

use super::{gauge, register_counter, register_gauge, seconds_gauge};
use crate::routes::Api;
use prometheus_client::registry::{Registry, Unit};

/// Registers the metrics of heartbeats and snapshot transfers, and the sizes of the log, the
/// snapshots and the tables.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let group = api.consensus.group();
    let metered = group.meters().read(api.consensus.clock().monotonic());
    let help = "The longest round-trip time of an acknowledged Raft heartbeat in the last minute, \
                in seconds. It is measured only while this master is the leader";
    registry.register_with_unit(
        "heartbeat_max",
        help,
        Unit::Seconds,
        seconds_gauge(metered.heartbeat_longest),
    );

    let limit = std::time::Duration::from_millis(group.config().heartbeat_ms) * 3 / 4;
    let help = "The timeout for the response to a Raft heartbeat, in seconds. It is three \
                quarters of the heartbeat interval";
    registry.register_with_unit("heartbeat_limit", help, Unit::Seconds, seconds_gauge(limit));
    let help = "The number of Raft heartbeats from this master that timed out although the other \
                master was reachable";
    register_counter(registry, "heartbeats_unanswered", help, metered.heartbeats_unanswered);

    // Snapshot transfers.
    let help = "The amount of Raft snapshot data that this master has sent to other masters, in \
                bytes";
    register_counter(registry, "raft_snapshot_sent_bytes", help, metered.snapshot_sent_bytes);
    let help = "The amount of Raft snapshot data that this master has received from other \
                masters, in bytes";
    register_counter(
        registry,
        "raft_snapshot_received_bytes",
        help,
        metered.snapshot_received_bytes,
    );
    let help = "The amount of data in incoming Raft snapshots that this master already had and \
                did not need to transfer, in bytes";
    register_counter(registry, "raft_snapshot_reused_bytes", help, metered.snapshot_kept_bytes);

    // Sizes on disk.
    let bytes = || Unit::Bytes;
    registry.register_with_unit(
        "raft_log",
        "The size of the entries in this master's Raft log, in bytes",
        bytes(),
        gauge(group.log_bytes()),
    );

    let machine = group.machine();
    registry.register_with_unit(
        "raft_snapshots",
        "The total size of the Raft snapshots that this master keeps, in bytes. Files that they \
         share with the cluster state are counted each time, so the actual disk usage can be \
         lower",
        bytes(),
        gauge(machine.snapshots().bytes()),
    );

    // If the size cannot be read, the database is about to shut down, so the metric is left out.
    if let Ok(table_bytes) = machine.tables().disk_bytes() {
        registry.register_with_unit(
            "state",
            "The size of the cluster state on this master's disk, in bytes",
            bytes(),
            gauge(table_bytes),
        );
    }

    let index = machine.snapshots().current().map_or(0, |snapshot| snapshot.manifest.applied);
    register_gauge(
        registry,
        "raft_snapshot_index",
        "The log index of the last entry that this master's newest Raft snapshot includes",
        index,
    );
}
