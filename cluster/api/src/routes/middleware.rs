//! The two layers of middleware around the API's handlers.
//!
//! For each request, every axum layer clones all the layers inside it. So the steps share as few
//! layers as possible, and the state of a layer is cheap to clone.

use super::openapi::QueryParameters;
use super::{Api, ErrorPage, writes};
use crate::http::HttpError;
use crate::http::authorise::{add_operator, require_role};
use crate::http::cluster::require_own_ca;
use crate::http::request_context::{DeadlineState, with_deadline};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use saltern_model::access::Role;
use saltern_wire::crypto::Fingerprint;
use std::sync::Arc;

/// The conditions under which the handler of one route runs.
pub(super) struct RouteGuard {
    pub(super) api: Arc<Api>,
    /// The role that the caller needs, or `None` if the route needs no authentication.
    pub(super) role: Option<Role>,
    /// The state for deadlines, or `None` for a stream.
    pub(super) deadlines: Option<DeadlineState>,
    /// The accepted query parameters, or `None` if the route accepts any, as a webhook does.
    pub(super) parameters: Option<QueryParameters>,
}

/// The state of the layer that every request passes first.
pub(super) struct Entrance {
    pub(super) api: Arc<Api>,
    /// The fingerprint of this cluster's CA.
    pub(super) own_ca: Fingerprint,
    /// The function that shows an error to a user of the web UI, if the router has one.
    pub(super) error_page: Option<ErrorPage>,
}

impl Entrance {
    /// Builds the response to a `request` that was refused before it reached its route.
    async fn refuse(&self, request: Request, refusal: HttpError) -> Response {
        match self.error_page {
            Some(error_page) if request.uri().path().starts_with("/ui/") => {
                error_page(&self.api, request.into_parts().0, refusal).await
            }
            Some(_) | None => refusal.into_response(),
        }
    }
}

/// Refuses a request for a cluster with another CA, and catches up with the majority for a request
/// that writes. Records the status and the duration of every request in the metrics.
pub(super) async fn enter(
    State(entrance): State<Arc<Entrance>>,
    mut request: Request,
    next: Next,
) -> Response {
    let api = &entrance.api;
    let begun = api.io.clock.monotonic();
    let admitted = match require_own_ca(entrance.own_ca, request.headers()) {
        Ok(()) => writes::catch_up(api, &mut request).await,
        Err(refusal) => Err(refusal),
    };

    let response = match admitted {
        Ok(()) => next.run(request).await,
        Err(refusal) => entrance.refuse(request, refusal).await,
    };
    api.metrics.record_response(response.status(), api.io.clock.monotonic().saturating_sub(begun));
    response
}

/// Authenticates a request, checks its query, starts its deadline, and checks the caller's role.
pub(super) async fn guard_route(
    State(guard): State<Arc<RouteGuard>>,
    mut request: Request,
    next: Next,
) -> Response {
    let RouteGuard { api, role, deadlines, parameters } = &*guard;
    if role.is_some()
        && let Err(refusal) = add_operator(&api.authenticator, &mut request).await
    {
        return refusal.into_response();
    }
    if let Some(parameters) = parameters
        && let Err(refusal) = parameters.check(request.uri())
    {
        return refusal.into_response();
    }

    let handler = |request| async move {
        match *role {
            Some(role) => require_role(State((role, api.consensus.clone())), request, next).await,
            None => next.run(request).await,
        }
    };
    match deadlines {
        Some(deadlines) => with_deadline(deadlines, request, handler).await,
        None => handler(request).await,
    }
}
