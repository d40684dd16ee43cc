//! The metric of the panics that this master has survived.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use saltern_system::panic::Scope;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ScopeLabel {
    scope: &'static str,
}

/// Registers the number of panics in each scope.
pub(super) fn register(registry: &mut Registry) {
    let panics: Family<ScopeLabel, Counter> = Family::default();
    for scope in Scope::ALL {
        panics.get_or_create(&ScopeLabel { scope: scope.name() }).inc_by(scope.panics());
    }

    let help = "The number of panics that have ended a single connection or request, and not this \
                master. Each is a bug. The label `scope` is `session` (a native minion), `gateway` \
                (a stock minion), `transport` (a connection of either) or `request` (HTTP)";
    registry.register("panics", help, panics);
}
