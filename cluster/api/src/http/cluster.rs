//! Refuses requests that are meant for another cluster.
//!
//! Over HTTPS a client checks the master's certificate against the CA that the operator named. The
//! unix socket has no certificate, so the client names the CA in [`CA_HEADER`], and the master
//! checks it before it does anything else.

use super::error::HttpError;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use saltern_wire::api::{ApiErrorCode, CA_HEADER};
use saltern_wire::crypto::Fingerprint;

/// Rejects a request that is meant for another cluster, as axum middleware. `own` is the
/// fingerprint of this cluster's CA. A request passes if its CA header lists `own`, or if it has no
/// such header.
pub async fn require_own_ca(
    State(own): State<Fingerprint>,
    request: Request,
    next: Next,
) -> Response {
    if let Some(header) = request.headers().get(CA_HEADER) {
        let fingerprints = header.to_str().unwrap_or_default();
        let lists_own_ca = fingerprints
            .split(',')
            .any(|text| text.trim().parse::<Fingerprint>().is_ok_and(|listed| listed == own));
        if !lists_own_ca {
            let message = format!(
                "this master belongs to another cluster, whose CA has the fingerprint {own}; \
                 check --server, and --ca-fingerprint or --ca-file"
            );
            return HttpError::new(ApiErrorCode::Forbidden, message).into_response();
        }
    }
    next.run(request).await
}
