//! Metrics of minions that move between masters, and of standby sessions.

use super::register_gauge;
use crate::routes::Api;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};

/// The metric label for the reason why a minion moved here from another master.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MoveReasonLabel {
    reason: &'static str,
}

/// Registers the metrics of minions that moved to this master, and of standby sessions, which
/// minions of other masters keep open here for failover.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let help = "Standby sessions of minions whose primary session is on another master";
    register_gauge(registry, "sessions_standby", help, api.sessions.roster().counts().standby);

    // The fan-out is the socket that publishes a job to all minions at once.
    let help = "Minions that cannot reach this master's fan-out and receive all jobs over \
                their sessions";
    register_gauge(
        registry,
        "sessions_without_fanout",
        help,
        api.sessions.roster().without_fanout().len(),
    );

    let moves = api.sessions.moves();
    let arrivals: Family<MoveReasonLabel, Counter> = Family::default();
    for (reason, count) in moves.counts() {
        arrivals.get_or_create(&MoveReasonLabel { reason: reason.name() }).inc_by(count);
    }

    registry.register(
        "minion_moves",
        "Minions that moved to this master from another, by reason",
        arrivals,
    );

    let help = "Time from a minion's request to move to this master until its admission";
    registry.register_with_unit(
        "minion_move",
        help,
        Unit::Seconds,
        moves.admission_times().clone(),
    );
}
