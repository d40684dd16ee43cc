//! Metrics of the machines that the cluster has created at providers.
//!
//! The values come from the replicated state, so a scrape never asks a provider.

use super::register_gauge;
use crate::routes::Api;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use saltern_model::cloud::{MachinePhase, OrphanKind};
use saltern_wire::cast;
use std::collections::BTreeMap;

/// Registers the numbers of machines, of orphans and of failed listings.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let list = api.consensus.tables().machines(api.consensus.now());

    let mut phases_by_provider: BTreeMap<String, Vec<MachinePhase>> = BTreeMap::new();
    for machine in &list.machines {
        let provider = machine.provider.name.clone();
        phases_by_provider.entry(provider).or_default().push(machine.phase);
    }
    if phases_by_provider.is_empty() {
        // A cluster without machines reports zeros. Prometheus drops an empty label.
        phases_by_provider.insert(String::new(), Vec::new());
    }

    let machines = Family::<Vec<(&str, String)>, Gauge>::default();
    for (provider, phases) in phases_by_provider {
        for phase in MachinePhase::ALL {
            let count = phases.iter().filter(|each| **each == phase).count();
            let labels = vec![("phase", phase.name().into()), ("provider", provider.clone())];
            machines.get_or_create(&labels).set(cast::saturating::<i64>(count));
        }
    }
    registry.register(
        "machines",
        "The number of machines that the cluster manages at providers. The label `phase` is \
         `creating`, `enrolling`, `created`, `destroying`, `create_failed` or `destroy_failed`",
        machines,
    );

    let orphans = Family::<Vec<(&str, &str)>, Gauge>::default();
    for kind in OrphanKind::ALL {
        let count = list.orphans.iter().filter(|orphan| orphan.kind == kind).count();
        orphans.get_or_create(&vec![("reason", kind.name())]).set(cast::saturating::<i64>(count));
    }
    registry.register(
        "machine_orphans",
        "The number of machines on which the cluster and the last listing of a provider disagree. \
         The label `reason` is `unrecorded`, `missing`, `not_enrolled` or `duplicate`",
        orphans,
    );

    let help = "The number of providers and cloud minions whose last listing of machines failed";
    register_gauge(registry, "machine_listings_failed", help, list.errors.len() as u64);
}
