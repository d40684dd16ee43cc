//! The cryptography behind every TLS and QUIC connection.

use rustls::crypto::{CryptoProvider, ring};
use std::sync::Arc;

/// Returns the algorithms that rustls uses, which are those of *ring*.
#[expect(
    deprecated,
    reason = "rustls prefers aws-lc-rs for its post-quantum key exchange, but deny.toml bans it"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
