//! Metrics of this master's gateway and its stock minions.

use super::register_gauge;
use crate::routes::Api;
use prometheus_client::registry::Registry;
use saltern_api_types::GatewayState;

/// Registers whether the gateway's ports are closed, and the numbers of stock minions.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let ports = api.gateway.as_ref().map(saltern_node::Gateway::ports);

    let is_closed = ports.as_ref().is_some_and(|ports| ports.state != GatewayState::Listening);
    let help = "1 if this master has `salt_gateway: true` but its ports for stock minions are \
                closed, and 0 otherwise. `saltern cluster gateway status` shows the reason";
    register_gauge(registry, "gateway_closed", help, u64::from(is_closed));

    let help = "The number of stock minions that are connected to this master. A stock minion can \
                be connected to several masters at once";
    register_gauge(registry, "sessions_stock", help, ports.map_or(0, |ports| ports.minions));

    let misconfigured = api.presence.count_stock_sessions(api.consensus.id(), |report| {
        report.config.is_some_and(|config| !config.lacking().is_empty())
    });
    let help = "The number of this master's stock minions that lack the recommended \
                configuration. `saltern doctor` names them";
    register_gauge(registry, "sessions_stock_misconfigured", help, misconfigured);
}
