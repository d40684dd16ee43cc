//! The one place where a master catches up with the majority before it decides a write.
//!
//! Every request passes [`catch_up`] in the router's outermost layer, before it is authenticated.
//! That covers the API, the web UI, webhooks and git, and salt-api, which calls the same router. A
//! handler that writes may therefore assume that the tables hold every write that was acknowledged
//! before its request arrived.
//!
//! The HTTP method decides what a request needs, so a new route is safe by default. [`EXCEPTIONS`]
//! lists the routes for which the method gives the wrong answer.
//!
//! Another write can still come between a handler's read and its log entry. A command that depends
//! on what was read must say so, and the state machine must refuse it if that has changed. For
//! example, it refuses a revocation of keys that would miss a minion's present key (ADR 115).

use super::Api;
use crate::http::HttpError;
use crate::http::request_context::{CaughtUp, requested_timeout};
use axum::extract::{MatchedPath, Request};
use axum::http::Method;
use saltern_api_types::endpoints::{
    BeginDeviceLogin, CallRunner, Endpoint, MoveMinions, PerformDrillStep, StopMaster,
    StoreDrillReport, TryRule,
};

/// What a master must know about its tables before it runs a route's handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Requirement {
    /// A majority has confirmed that the tables are current. This takes one round of heartbeats,
    /// which concurrent requests share, and on a follower a round trip to the leader.
    ///
    /// A leader's lease is not enough, even if the command follows from the request alone. The
    /// caller's login is checked only against these tables.
    Confirmed,
    /// Nothing, so the route works without a quorum.
    Nothing,
}

/// The routes whose requirement does not follow from their method.
const EXCEPTIONS: [(Method, &str, Requirement); 11] = [
    // The identity provider redirects the browser here, and the handler creates a login.
    (Method::GET, "/ui/login/oidc/callback", Requirement::Confirmed),
    // These act on one master or on connections. They are how operators get out of trouble.
    (Method::POST, StopMaster::PATH, Requirement::Nothing),
    (Method::POST, MoveMinions::PATH, Requirement::Nothing),
    (Method::POST, PerformDrillStep::PATH, Requirement::Nothing),
    (Method::POST, StoreDrillReport::PATH, Requirement::Nothing),
    // These write nothing to the log.
    (Method::POST, TryRule::PATH, Requirement::Nothing),
    (Method::POST, BeginDeviceLogin::PATH, Requirement::Nothing),
    (Method::POST, "/ui/login", Requirement::Nothing),
    (Method::POST, "/git/update", Requirement::Nothing),
    // The browser must lose its cookie in any case. The handler reads nothing, and fails if the
    // sign-out is not committed.
    (Method::POST, "/ui/logout", Requirement::Nothing),
    // Only the body tells whether the function writes. The handler catches up if it does.
    (Method::POST, CallRunner::PATH, Requirement::Nothing),
];

/// Brings this master as far up to date as the route of `request` requires.
///
/// Fails, with nothing written, if no majority confirms this master's data in time.
pub(super) async fn catch_up(api: &Api, request: &mut Request) -> Result<(), HttpError> {
    // An unknown path has no handler.
    let Some(path) = request.extensions().get::<MatchedPath>() else { return Ok(()) };
    match requirement(request.method(), path.as_str()) {
        Requirement::Nothing => return Ok(()),
        Requirement::Confirmed => {}
    }

    let arrived = api.io.clock.monotonic();
    let timeout = requested_timeout(request.headers())?;
    api.consensus.catch_up_for_write(timeout).await?;
    request.extensions_mut().insert(CaughtUp { arrived });
    Ok(())
}

/// Returns the requirement of the route with `method` and the pattern `path`.
fn requirement(method: &Method, path: &str) -> Requirement {
    let exception = EXCEPTIONS.iter().find(|entry| entry.0 == *method && entry.1 == path);
    match exception {
        Some((_, _, requirement)) => *requirement,
        None if method.is_safe() => Requirement::Nothing,
        None => Requirement::Confirmed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_api_types::endpoints::ALL;

    #[test]
    fn a_new_route_catches_up_unless_its_method_only_reads() {
        for method in [Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
            assert_eq!(requirement(&method, "/new"), Requirement::Confirmed, "{method}");
        }
        assert_eq!(requirement(&Method::GET, "/new"), Requirement::Nothing);
    }

    #[test]
    fn every_exception_for_the_api_names_a_route() {
        for (method, path, _) in EXCEPTIONS.iter().filter(|entry| entry.1.starts_with("/v1")) {
            let is_declared = ALL.iter().any(|one| one.0.as_str() == method && one.1 == *path);
            assert!(is_declared, "{method} {path} is not a route");
        }
    }
}
