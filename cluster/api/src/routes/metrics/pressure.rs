//! Metrics of a master's load and backpressure: queues, rejections, expired work and the ZMTP
//! proxy.

use super::{gauge, register_counter, register_gauge, seconds_gauge};
use crate::routes::Api;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use saltern_consensus::admission::rejections::{Queue, Reason};
use saltern_wire::cast;

/// The metric label for the reason of a rejection.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RejectionLabels {
    reason: &'static str,
}

/// The metric label for the queue in which work expired.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueueLabel {
    queue: &'static str,
}

/// The metric label for the queue (lane) through which a Raft proposal is admitted: `control` or
/// `bulk`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LaneLabel {
    lane: &'static str,
}

/// The metric label for one of a master's two databases: the Raft log or the tables.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DatabaseLabel {
    database: &'static str,
}

/// The metric label for an event in the ZMTP proxy or in the queue of minions that want to connect.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct EventLabel {
    event: &'static str,
}

/// Registers the metrics of load and backpressure: rejected and expired work, sessions, queued
/// returns, proposals in flight, the databases and the ZMTP proxy.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let rejections = api.rejections();
    let refused: Family<RejectionLabels, Counter> = Family::default();
    for reason in Reason::ALL {
        refused
            .get_or_create(&RejectionLabels { reason: reason.name() })
            .inc_by(rejections.refused(reason));
    }

    registry.register(
        "rejections",
        "The number of requests, messages and connections that this master has rejected or \
         throttled. The label `reason` names the limit or check that applied, such as \
         `inbox_full`, `no_quorum` or `api_client`",
        refused,
    );

    // Work that expired while it was queued.
    let expired: Family<QueueLabel, Counter> = Family::default();
    for queue in Queue::ALL {
        expired
            .get_or_create(&QueueLabel { queue: queue.name() })
            .inc_by(rejections.expired(queue));
    }

    registry.register(
        "expired",
        "The number of queued items that this master has dropped because the caller stopped \
         waiting. The label `queue` is `inbox` (messages from minions), `lane` (writes to the \
         Raft log), `mesh` (requests from other masters) or `api` (API requests)",
        expired,
    );

    // Frames on the fan-out socket, which publishes to all minions at once.
    let (published, failed) = rejections.frames();
    register_counter(
        registry,
        "fanout_frames",
        "The number of messages that this master has broadcast to minions on its fan-out socket",
        published,
    );

    register_counter(
        registry,
        "fanout_frames_failed",
        "The number of messages that this master has failed to broadcast to minions on its \
         fan-out socket",
        failed,
    );

    // Minion sessions, and the queue for opening one.
    let counts = api.sessions.roster().counts();
    register_gauge(
        registry,
        "sessions_attached",
        "The number of minion sessions on this master, including standby sessions and those of \
         minions whose key is not accepted",
        counts.attached,
    );

    // A standby session is a spare that a minion of another master keeps here for failover.
    let unaccepted = counts.attached.saturating_sub(counts.accepted).saturating_sub(counts.standby);
    register_gauge(
        registry,
        "sessions_unaccepted",
        "The number of sessions on this master that belong to minions whose key is not accepted",
        unaccepted,
    );

    register_attach_queue(registry, api);

    // Data from minions that is not in the log yet, and the credit that limits it. Credit is the
    // number of bytes that the master allows a minion to send.
    let inbox_bytes = gauge(cast::saturating::<u64>(api.sessions.inbox().held_bytes()));
    registry.register_with_unit(
        "inbox_queued",
        "The amount of data that this master has received from minions and not yet written to the \
         Raft log, in bytes",
        Unit::Bytes,
        inbox_bytes,
    );

    let (granted_bytes, waiting) = api.sessions.credit().usage();
    let help = "The amount of queued data, such as job returns, that this master has allowed \
                minions to send and has not yet written to the Raft log, in bytes";
    registry.register_with_unit("credit_granted", help, Unit::Bytes, gauge(granted_bytes));
    let help = "The number of minions that are waiting for this master's permission to send \
                queued data, such as job returns";
    register_gauge(registry, "credit_waiting", help, cast::saturating::<u64>(waiting));

    // Proposals in flight, and the databases that they are written to. Control commands and bulk
    // data have separate limits, called lanes.
    let (control, bulk) = api.consensus.lane_usage();
    let proposals: Family<LaneLabel, Gauge> = Family::default();
    for (lane, in_flight) in [("control", control), ("bulk", bulk)] {
        proposals.get_or_create(&LaneLabel { lane }).set(cast::saturating::<i64>(in_flight));
    }

    registry.register(
        "proposals_in_flight",
        "The number of writes that this master, as the leader, is currently committing. The label \
         `lane` is `control` (such as operators' commands) or `bulk` (such as job returns)",
        proposals,
    );
    register_databases(registry, api);

    // The proxy stands in front of the minion ports and speaks ZMTP, the wire protocol of ZeroMQ.
    if let Some(proxy) = &api.proxy {
        let events: Family<EventLabel, Counter> = Family::default();
        for (event, value) in proxy.counters.snapshot() {
            events.get_or_create(&EventLabel { event }).inc_by(value);
        }

        registry.register(
            "zmtp_proxy_events",
            "The number of events on connections to this master's minion ports, which use \
             ZeroMQ's protocol ZMTP. The label `event` names what happened, such as `accepted`, \
             `refused_rate` or `timed_out`",
            events,
        );
    }
}

/// Registers the metrics of the admission queue, which paces minions that want to open a session.
fn register_attach_queue(registry: &mut Registry, api: &Api) {
    let queue = api.sessions.queue();
    let help = "The number of new minion sessions that this master allows per second. It depends \
                on the cost of a handshake and on the setting `attach_per_second`";
    register_gauge(registry, "attach_rate", help, queue.rate as u64);

    let help = "The average time that this master spends on cryptography for one minion \
                handshake, in seconds";
    registry.register_with_unit("handshake_cost", help, Unit::Seconds, seconds_gauge(queue.cost));

    let help = "The period over which this master's minions would spread their reconnections if \
                it failed, in seconds. The setting `reconnect_window_ms_max` limits it";
    let window = seconds_gauge(api.sessions.reconnect_window());
    registry.register_with_unit("reconnect_window", help, Unit::Seconds, window);

    let help = "The number of probes that this master has answered for accepted minions. A guarded \
                state run sends them to check that its host can still connect to a master";
    let probes: Counter = Counter::default();
    probes.inc_by(api.sessions.probes());
    registry.register("guard_probes", help, probes);

    let help = "The number of connection slots that this master has granted to waiting minions \
                and that they have not used yet";
    register_gauge(registry, "attach_slots_waiting", help, cast::saturating::<u64>(queue.waiting));

    let slots: Family<EventLabel, Counter> = Family::default();
    let counts = queue.counts;
    for (event, value) in [
        ("entered", counts.entered),
        ("granted", counts.given),
        ("taken", counts.taken),
        ("expired", counts.expired),
        ("rejected", counts.refused),
    ] {
        slots.get_or_create(&EventLabel { event }).inc_by(value);
    }

    let help = "The number of events in the queue of minions that are connecting to this master. \
                The label `event` is `entered` (admitted immediately), `granted` (given a slot \
                for later), `taken` (slot used), `expired` (slot not used) or `rejected` (no slot \
                available)";
    registry.register("attach_slots", help, slots);
}

/// Registers the metrics that show whether the databases of the log and the tables keep up with
/// writes.
fn register_databases(registry: &mut Registry, api: &Api) {
    let [stopped, slowed, unflushed, compaction_pending]: [Family<DatabaseLabel, Gauge>; 4] =
        Default::default();
    for (database, pressure) in api.consensus.group().pressures() {
        let set = |family: &Family<DatabaseLabel, Gauge>, value: u64| {
            family.get_or_create(&DatabaseLabel { database }).set(cast::saturating::<i64>(value));
        };
        set(&stopped, u64::from(pressure.stopped));
        set(&slowed, pressure.slowed_to_bytes_per_s);
        set(&unflushed, pressure.unflushed_bytes);
        set(&compaction_pending, pressure.pending_compaction_bytes);
    }

    let help = "Whether a database has stalled its writes (1) or not (0). Job returns are \
                rejected during a stall. The label `database` is `log` (the Raft log) or `state` \
                (the cluster state)";
    registry.register("write_stopped", help, stopped);
    let help = "The rate to which a database has throttled its writes, in bytes per second, or 0 \
                if it is not throttled. The label `database` is `log` (the Raft log) or `state` \
                (the cluster state)";
    registry.register("write_throttle_bytes_per_second", help, slowed);
    let help = "The amount of data that a database has not yet flushed from memory, in bytes. The \
                label `database` is `log` (the Raft log) or `state` (the cluster state)";
    registry.register_with_unit("unflushed", help, Unit::Bytes, unflushed);
    let help = "The amount of data in a database that is waiting for compaction, in bytes. The \
                label `database` is `log` (the Raft log) or `state` (the cluster state)";
    registry.register_with_unit("compaction_pending", help, Unit::Bytes, compaction_pending);
}
