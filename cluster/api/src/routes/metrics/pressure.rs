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
        "Rejected work, including throttled sessions, by reason",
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
        "Work dropped because its caller stopped waiting, by queue",
        expired,
    );

    // Frames on the fan-out socket, which publishes to all minions at once.
    let (published, failed) = rejections.frames();
    register_counter(
        registry,
        "fanout_frames",
        "Frames published on the fan-out socket",
        published,
    );

    register_counter(
        registry,
        "fanout_frames_failed",
        "Frames that could not be published on the fan-out socket",
        failed,
    );

    // Minion sessions, and the queue for opening one.
    let counts = api.sessions.roster().counts();
    register_gauge(
        registry,
        "sessions_attached",
        "Minion sessions on this master, whether or not the key is accepted",
        counts.attached,
    );

    // A standby session is a spare that a minion of another master keeps here for failover.
    let unaccepted = counts.attached.saturating_sub(counts.accepted).saturating_sub(counts.standby);
    register_gauge(
        registry,
        "sessions_unaccepted",
        "Sessions of minions whose key is not accepted",
        unaccepted,
    );

    register_attach_queue(registry, api);

    // Data from minions that is not in the log yet, and the credit that limits it. Credit is the
    // number of bytes that the master allows a minion to send.
    let inbox_bytes = gauge(cast::saturating::<u64>(api.sessions.inbox().held_bytes()));
    registry.register_with_unit(
        "inbox_queued",
        "Data received from minions and not yet written to the log",
        Unit::Bytes,
        inbox_bytes,
    );

    let (granted_bytes, waiting) = api.sessions.credit().usage();
    let help = "Send credit granted to minions for outbox data not yet written to the log";
    registry.register_with_unit("credit_granted", help, Unit::Bytes, gauge(granted_bytes));
    let help = "Minions waiting for credit to send their outbox data";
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
        "Proposals in flight on this master as the leader, by lane",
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
            "Events on minion connections in the ZMTP proxy, by event",
            events,
        );
    }
}

/// Registers the metrics of the admission queue, which paces minions that want to open a session.
fn register_attach_queue(registry: &mut Registry, api: &Api) {
    let queue = api.sessions.queue();
    let help = "New minion sessions allowed per second, based on the handshake cost and the \
                attach_per_second setting";
    register_gauge(registry, "attach_rate", help, queue.rate as u64);

    let help = "Average time spent on cryptography per handshake";
    registry.register_with_unit("handshake_cost", help, Unit::Seconds, seconds_gauge(queue.cost));

    let help = "Period over which this master's minions would reconnect if it failed, \
                limited by the reconnect_window_ms_max setting";
    let window = seconds_gauge(api.sessions.reconnect_window());
    registry.register_with_unit("reconnect_window", help, Unit::Seconds, window);

    let help = "Connection slots granted to minions and not yet used";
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

    let help = "Admission queue events: entered (admitted immediately), slot granted, taken \
                or expired, and rejected (no slot)";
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

    let help = "1 if database writes are stalled, during which returns are rejected";
    registry.register("write_stopped", help, stopped);
    let help = "Write rate limit of the database in bytes per second, or 0 if it is not \
                throttled";
    registry.register("write_throttle_bytes_per_second", help, slowed);
    let help = "Size of the database's data that is not yet flushed from memory";
    registry.register_with_unit("unflushed", help, Unit::Bytes, unflushed);
    let help = "Size of the database's data that is waiting for compaction";
    registry.register_with_unit("compaction_pending", help, Unit::Bytes, compaction_pending);
}
