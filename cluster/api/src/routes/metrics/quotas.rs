//! The metric of the minions, tokens and webhooks that have used up their quotas.

use crate::routes::{Api, storage};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use saltern_model::access::ReadScope;
use saltern_wire::cast;

/// Registers the usage of the few accounts in `scope` that are over their quotas.
pub(super) fn register(registry: &mut Registry, api: &Api, scope: &ReadScope) {
    let usages = Family::<Vec<(&str, String)>, Gauge>::default();

    // This series keeps the metric from disappearing while no account is over its quota.
    usages.get_or_create(&vec![("account", String::new())]).set(0);
    for over in storage::over_quota(api, scope) {
        let labels = vec![("account", format!("{} {}", over.account.noun(), over.name))];
        usages.get_or_create(&labels).set(cast::saturating::<i64>(over.used_bytes));
    }

    registry.register_with_unit(
        "over_quota",
        "The stored bytes of a minion, token or webhook that has used up its quota. The label \
         `account` names it, such as `minion web-1`. Only the ten largest have a series, and the \
         series without a name is always 0",
        Unit::Bytes,
        usages,
    );
}
