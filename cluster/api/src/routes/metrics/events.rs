//! Metrics of the stored events and of webhooks.

use super::register_gauge;
use crate::routes::Api;
use prometheus_client::registry::Registry;

/// Registers the size and the age of the stored events, and the requests of webhooks.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    // A master whose tables cannot be read stops, and reports that in other ways.
    if let Ok(storage) = api.consensus.tables().event_storage() {
        let help = "The size of the stored events, in bytes. At `keep_events_bytes`, the oldest \
                    events are deleted early";
        register_gauge(registry, "events_stored_bytes", help, storage.bytes);

        let age = storage.oldest.map_or(0, |oldest| api.consensus.now().since(oldest).as_secs());
        let help = "The age of the oldest stored event, in seconds. A client or a reactor rule \
                    that is further behind has missed events";
        register_gauge(registry, "events_oldest_age_seconds", help, age);
    }

    registry.register(
        "webhook_requests",
        "The number of webhook requests that this master has received. The label `result` is \
         `sent`, `repeated`, `denied`, `invalid` or `failed`",
        api.hooks.requests.clone(),
    );
}
