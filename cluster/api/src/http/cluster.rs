//! Refuses requests that are meant for another cluster.
//!
//! Over HTTPS a client checks the master's certificate against the CA that the operator named. The
//! unix socket has no certificate, so the client names the CA in [`CA_HEADER`], and the master
//! checks it before it does anything else.

use super::error::HttpError;
use axum::http::HeaderMap;
use saltern_api_types::{ApiErrorCode, CA_HEADER};
use saltern_wire::crypto::Fingerprint;

/// Checks that a request is meant for this cluster, whose CA has the fingerprint `own`.
///
/// Fails with `Forbidden` if the request has a CA header that does not list `own`.
pub fn require_own_ca(own: Fingerprint, headers: &HeaderMap) -> Result<(), HttpError> {
    if let Some(header) = headers.get(CA_HEADER) {
        let fingerprints = header.to_str().unwrap_or_default();
        let lists_own_ca = fingerprints
            .split(',')
            .any(|text| text.trim().parse::<Fingerprint>().is_ok_and(|listed| listed == own));
        if !lists_own_ca {
            let message = format!(
                "this master belongs to another cluster, whose CA has the fingerprint {own}; \
                 check --server, and --ca-fingerprint or --ca-file"
            );
            return Err(HttpError::new(ApiErrorCode::Forbidden, message));
        }
    }
    Ok(())
}
