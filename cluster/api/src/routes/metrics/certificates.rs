//! Metrics of the operator's own TLS certificates: when they expire, and whether they reload.

use super::{gauge, register_gauge};
use crate::routes::Api;
use prometheus_client::registry::{Registry, Unit};

/// Registers the metrics of the certificates that this master reads from the operator's files.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let certificates = api.certificates.lock();

    let earliest = certificates.iter().map(|certificate| certificate.expires()).min();
    registry.register_with_unit(
        "tls_certificate_expiry_timestamp",
        "The Unix time at which the first of your own TLS certificates on this master expires, or \
         0 if it has none",
        Unit::Seconds,
        gauge(earliest.map_or(0, |time| time.unix_micros() / 1_000_000)),
    );
    register_gauge(
        registry,
        "tls_certificate_reload_failing",
        "Whether the files of one of your own TLS certificates are unusable, so that this master \
         still presents the previous certificate (1) or not (0)",
        u64::from(certificates.iter().any(|certificate| certificate.failure().is_some())),
    );
}
