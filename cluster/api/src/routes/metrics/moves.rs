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
    let help = "The number of standby sessions on this master. A minion that uses another master \
                keeps such a session open so that it can fail over quickly";
    register_gauge(registry, "sessions_standby", help, api.sessions.roster().counts().standby);

    // The fan-out is the socket that publishes a job to all minions at once.
    let help = "The number of minions that cannot reach this master's broadcast (fan-out) socket \
                and therefore receive every job over their own session";
    let without_fanout = api.sessions.roster().without_fanout();

    // Stock minions never use the fan-out, so they lack nothing.
    let is_native = |number: &u32| !api.consensus.tables().is_stock(saltern_wire::Ordinal(*number));
    let native = without_fanout.iter().filter(is_native).count();
    register_gauge(registry, "sessions_without_fanout", help, native as u64);

    let moves = api.sessions.moves();
    let arrivals: Family<MoveReasonLabel, Counter> = Family::default();
    for (reason, count) in moves.counts() {
        arrivals.get_or_create(&MoveReasonLabel { reason: reason.name() }).inc_by(count);
    }

    registry.register(
        "minion_moves",
        "The number of times that a minion has moved to this master from another one. The label \
         `reason` is `lost` (the session was lost), `useless` (the old master had no quorum or \
         accepted no requests), `drain` (the old master was drained), `failback` (the minion \
         prefers this master) or `asked` (an operator requested the move)",
        arrivals,
    );

    let help = "The time from a minion's request to move to this master until the master admits \
                it, in seconds";
    registry.register_with_unit(
        "minion_move",
        help,
        Unit::Seconds,
        moves.admission_times().clone(),
    );
}
