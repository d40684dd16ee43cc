//! Metrics of the transports that this master's minions use.

use super::register_gauge;
use crate::routes::Api;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use saltern_wire::cast;
use saltern_wire::io::TransportKind;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TransportLabel {
    transport: &'static str,
}

/// Registers the number of sessions on each transport, and of the minions that could not use QUIC.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let transports = api.sessions.roster().transports();

    let sessions: Family<TransportLabel, Gauge> = Family::default();
    for kind in TransportKind::ALL {
        let count = transports.iter().filter(|transport| transport.kind == kind).count();
        let label = TransportLabel { transport: kind.name() };
        sessions.get_or_create(&label).set(cast::saturating::<u32>(count).into());
    }
    let help = "The number of accepted minions that are attached to this master. The label \
                `transport` is `zeromq` or `quic`";
    registry.register("sessions_by_transport", help, sessions);

    let fallbacks = transports.iter().filter(|transport| transport.fallback.is_some()).count();
    let help = "The number of this master's minions that are configured for QUIC, but use TCP \
                because they cannot reach one of its ports over UDP";
    register_gauge(registry, "sessions_without_quic", help, fallbacks as u64);
}
