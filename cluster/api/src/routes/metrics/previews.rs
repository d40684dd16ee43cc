//! Metrics of the previews of branches.

use super::register_counter;
use crate::routes::Api;
use prometheus_client::registry::Registry;
use std::sync::atomic::Ordering;

/// Registers the counts of the previews that this master has rendered.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let started = api.previews.started.load(Ordering::Relaxed);
    let help = "The number of previews of branches that this master has started";
    register_counter(registry, "previews_started", help, started);

    let completed = api.previews.completed.load(Ordering::Relaxed);
    let help = "The number of previews that have produced a result. The others are running, were \
                cancelled or ended with an error";
    register_counter(registry, "previews_completed", help, completed);
}
