//! The routes of OpenID Connect's device flow, and the limit that they share with the web UI's
//! single sign-on.
//!
//! These requests need no token, and most of them make the master call the provider. Each one
//! therefore counts against its client's limit, whether or not it succeeds.

use super::login::{client_of, log_in, report_failure};
use super::login_reports::Outcome;
use super::{Api, ApiResult};
use crate::http::extract::SmallJsonBody;
use crate::http::origin::SameSite;
use crate::http::{Caller, HttpError};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::{ApiErrorCode, DeviceLogin, DevicePoll, DevicePollRequest};
use saltern_consensus::admission::Client;
use saltern_identity::oidc::DeviceStatus;
use saltern_identity::{LoginError, Oidc};
use saltern_model::access::Provider;
use saltern_system::lock::Mutex;
use saltern_system::token_bucket::Buckets;
use std::sync::Arc;

/// The number of requests per second that one client is allowed. A device flow polls every five
/// seconds, so ten users behind one address can wait at the same time.
const REQUESTS_PER_SECOND: u32 = 2;

/// The number of requests that one client is allowed in a burst. A browser's sign-in takes two.
const REQUEST_BURST: u32 = 60;

/// The maximum number of clients whose requests are counted, which bounds the limiter's memory. An
/// idle client is forgotten within 30 seconds.
const TRACKED_CLIENTS_MAX: usize = 8192;

/// The rate limit on the requests of each client.
pub(super) struct OidcLimiter(Mutex<Buckets<Client>>);

impl Default for OidcLimiter {
    fn default() -> Self {
        Self(Mutex::new(Buckets::new(REQUESTS_PER_SECOND, REQUEST_BURST, TRACKED_CLIENTS_MAX)))
    }
}

/// Handles `POST /v1/login/device`: begins a sign-in that the user confirms in a browser.
///
/// Fails like [`admit`], and with `Unavailable` if the provider is down or has no device flow.
pub async fn begin_device_flow(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    _: SameSite,
) -> ApiResult<DeviceLogin> {
    let begun = admit(&api, Some(caller))?.begin_device_flow().await;
    Ok(api.answer(report(&api, Some(caller), begun).await?))
}

/// Handles `POST /v1/login/device/poll`: creates the login if the user has confirmed the sign-in.
///
/// Fails like [`admit`] and [`log_in`], with `Denied` if the sign-in was declined or has expired,
/// and with `Unavailable` if the provider is down.
pub async fn poll_device_flow(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    _: SameSite,
    SmallJsonBody(request): SmallJsonBody<DevicePollRequest>,
) -> ApiResult<DevicePoll> {
    let status = admit(&api, Some(caller))?.poll_device_flow(&request.device_code).await;
    let poll = match report(&api, Some(caller), status).await? {
        DeviceStatus::Pending => DevicePoll::Pending,
        DeviceStatus::SlowDown => DevicePoll::SlowDown,
        DeviceStatus::Confirmed(identity) => {
            DevicePoll::Complete { login: Box::new(log_in(&api, identity).await?) }
        }
    };
    Ok(api.answer(poll))
}

/// Counts a request of `caller`, and returns the provider.
///
/// Fails with `Denied` if no provider is configured, and with `Busy` above the rate limit.
pub fn admit(api: &Api, caller: Option<Caller>) -> Result<&Oidc, HttpError> {
    let Some(provider) = &api.providers.oidc else {
        let message = "this master has no provider oidc; use another provider, or ask an admin to \
                       set auth_oidc in the master's configuration";
        return Err(HttpError::new(ApiErrorCode::Denied, message));
    };

    let client = client_of(caller);
    if !api.oidc_limiter.0.lock().take(client.clone(), api.io.clock.monotonic()) {
        api.logins.reports.count(Provider::Oidc.as_str(), Outcome::Limited);
        let message =
            format!("too many requests for single sign-on from {client}; wait, then try again");
        return Err(HttpError::new(ApiErrorCode::Busy, message));
    }
    Ok(provider)
}

/// Passes on the `result` of a call to the provider. A failure is logged and counted, and becomes
/// an error that does not reveal its cause.
pub async fn report<T>(
    api: &Api,
    caller: Option<Caller>,
    result: Result<T, LoginError>,
) -> Result<T, HttpError> {
    match result {
        Ok(value) => Ok(value),
        Err(error) => Err(report_failure(api, caller, Provider::Oidc, error).await),
    }
}
