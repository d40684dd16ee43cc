//! Calls the master's own API in process, on behalf of one client.
//!
//! Salt's clients send no request ids and never retry. Each write therefore gets an id here, and is
//! repeated with that id until the masters have a leader again.

use crate::reply::JSON;
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Extensions, HeaderMap, Request, header, request};
use axum::response::Response;
use futures::stream::{self, BoxStream, StreamExt};
use saltern_api_types::endpoints::{Call, EncodedCall, Endpoint, Events, LogIn, ShowCaller};
use saltern_api_types::login::{LoginRequest, NewLogin};
use saltern_api_types::{Answer, ApiError, ApiErrorBody, ApiErrorCode, REQUEST_HEADER, sse};
use saltern_wire::io::{Clock, Entropy, draw};
use saltern_wire::{Decoder, RequestId};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt;

/// The longest time that a request waits for a quorum. It covers several elections.
pub(crate) const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause before a failed call is repeated.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The pause before a sign-in is repeated. Each attempt is work for the identity provider.
const LOGIN_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The master's own API, with the little else that salt-api needs from the master.
pub struct NativeApi {
    /// The API's routes, including their authentication and their limits.
    pub router: Router,
    /// The function that copies the extensions by which the listener identifies a connection.
    pub connection_of: fn(&Extensions) -> Extensions,
    /// The function that tells whether a browser has sent a request for another site.
    pub is_cross_site: fn(&HeaderMap) -> bool,
    /// The function that counts a request without a token against the address of its connection,
    /// and returns whether that address is within its rate limit.
    pub admit_anonymous: Box<dyn Fn(&Extensions) -> bool + Send + Sync>,
    /// The master's clock.
    pub clock: Arc<dyn Clock>,
    /// The source of request ids.
    pub entropy: Arc<dyn Entropy>,
}

/// One client's access to the master's own API.
#[derive(Clone)]
pub(crate) struct Native {
    pub api: Arc<NativeApi>,
    connection: Extensions,
    token: Option<String>,
}

impl Native {
    /// Creates the access, still without a token, for the request that has `extensions`.
    pub fn new(api: Arc<NativeApi>, extensions: &Extensions) -> Self {
        Self { connection: (api.connection_of)(extensions), api, token: None }
    }

    pub fn with_token(&self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self.clone() }
    }

    /// Returns the time of the monotonic clock.
    pub fn now(&self) -> Duration {
        self.api.clock.monotonic()
    }

    pub fn new_request_id(&self) -> RequestId {
        RequestId::from_bytes(draw(&*self.api.entropy))
    }

    /// Counts work that calls no route of the API towards the client's rate limits. Fails only with
    /// `Busy`, because a command may have other credentials than this token.
    pub async fn count_request(&self) -> Result<(), ApiError> {
        if self.token.is_some() {
            return match self.send(Request::get(ShowCaller.path()), Body::empty()).await {
                Err(error) if error.code == ApiErrorCode::Busy => Err(error),
                Ok(_) | Err(_) => Ok(()),
            };
        }
        if (self.api.admit_anonymous)(&self.connection) {
            return Ok(());
        }

        let message = "too many invalid or large requests without a token from this address; wait, \
                       or send a token in X-Auth-Token";
        Err(ApiError::new(ApiErrorCode::Busy, message))
    }

    pub async fn get<T: DeserializeOwned>(
        &self,
        call: impl Into<Call<Answer<T>>>,
    ) -> Result<Answer<T>, ApiError> {
        decode(self.send(head_of(&call.into().encode()?), Body::empty()).await?).await
    }

    /// Makes a write at most once, and returns its value. It fails like [`Self::post_with_id`].
    pub async fn post<T: DeserializeOwned>(
        &self,
        call: impl Into<Call<Answer<T>>>,
    ) -> Result<T, ApiError> {
        Ok(self.post_with_id(call.into(), self.new_request_id()).await?.value)
    }

    /// Makes the write with the request id `id`, and repeats it while there is no quorum.
    ///
    /// Fails with `Unknown` if any attempt may have been committed and none has a definite result.
    pub async fn post_with_id<T: DeserializeOwned>(
        &self,
        call: Call<Answer<T>>,
        id: RequestId,
    ) -> Result<Answer<T>, ApiError> {
        let mut call = call.encode()?;
        let body = Bytes::from(call.body.take().unwrap_or_default());
        let deadline = self.now() + QUORUM_TIMEOUT;
        let mut may_be_committed = false;

        loop {
            let request = head_of(&call)
                .header(header::CONTENT_TYPE, JSON)
                .header(REQUEST_HEADER, id.to_string());
            let error = match self.send(request, body.clone().into()).await {
                Ok(response) => return decode(response).await,
                Err(error) => error,
            };

            // A rate limit must reach the client, unless it hides the result of an earlier attempt.
            may_be_committed |= error.code == ApiErrorCode::Unknown;
            let may_pass = matches!(error.code, ApiErrorCode::NoQuorum | ApiErrorCode::Unknown)
                || (may_be_committed && error.code == ApiErrorCode::Busy);
            if !may_pass {
                return Err(error);
            }
            if self.now() >= deadline {
                return Err(if may_be_committed { unknown_outcome() } else { error });
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Signs in, and repeats that while there is no quorum. A surplus login is harmless.
    pub async fn log_in(&self, request: &LoginRequest) -> Result<NewLogin, ApiError> {
        let deadline = self.now() + QUORUM_TIMEOUT;
        let mut earlier_error = None;

        loop {
            let call = LogIn.body(request).encode()?;
            let head = head_of(&call).header(header::CONTENT_TYPE, JSON);
            let error = match self.send(head, call.body.unwrap_or_default().into()).await {
                Ok(response) => return Ok(decode::<Answer<NewLogin>>(response).await?.value),
                Err(error) => error,
            };

            // An earlier attempt may have used up a one-time password, so its error is the cause.
            let may_pass = matches!(error.code, ApiErrorCode::NoQuorum | ApiErrorCode::Unknown);
            if !may_pass || self.now() >= deadline {
                return Err(earlier_error.unwrap_or(error));
            }
            earlier_error = Some(error);
            tokio::time::sleep(LOGIN_RETRY_PAUSE).await;
        }
    }

    /// Opens the stream of server-sent events that answers `call`, and returns each event's
    /// decoded data with the size of its JSON. The result ends when that stream ends or breaks.
    pub async fn events<T: DeserializeOwned + 'static>(
        &self,
        call: impl Into<Call<Events<T>>>,
    ) -> Result<BoxStream<'static, Result<(T, usize), ApiError>>, ApiError> {
        let body = self.send(head_of(&call.into().encode()?), Body::empty()).await?.into_body();
        let batches = body.into_data_stream().scan(sse::Decoder::default(), |decoder, chunk| {
            std::future::ready(chunk.ok().and_then(|chunk| decoder.push(&chunk).ok()))
        });
        let decode_event = |sse::Event { data, .. }| {
            Ok((Decoder::ANSWER.json(&data).map_err(internal)?, data.len()))
        };
        Ok(batches.flat_map(stream::iter).map(decode_event).boxed())
    }

    /// Sends one request. Fails with the API's error unless the response is a success.
    pub async fn send(&self, mut head: request::Builder, body: Body) -> Result<Response, ApiError> {
        if let Some(token) = &self.token {
            head = head.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let mut request = head.body(body).map_err(|_| {
            ApiError::new(ApiErrorCode::Denied, "the token is malformed; get one from POST /login")
        })?;
        *request.extensions_mut() = self.connection.clone();

        let Ok(response) = self.api.router.clone().oneshot(request).await;
        if response.status().is_success() {
            return Ok(response);
        }
        Err(decode::<ApiErrorBody>(response).await?.error)
    }
}

/// Returns the head of the request for `call`.
fn head_of(call: &EncodedCall) -> request::Builder {
    Request::builder().method(call.method.as_str()).uri(&call.target)
}

/// Parses the body of `response`. The API has already limited its size.
async fn decode<T: DeserializeOwned>(response: Response) -> Result<T, ApiError> {
    let bytes = to_bytes(response.into_body(), usize::MAX).await.map_err(internal)?;
    Decoder::ANSWER.json(&bytes).map_err(internal)
}

/// Returns the error for a message to or from the API that cannot be converted.
pub(crate) fn internal(cause: impl std::fmt::Display) -> ApiError {
    let message = format!("salt-api cannot translate a message: {cause}; report this as a bug");
    ApiError::new(ApiErrorCode::Internal, message)
}

fn unknown_outcome() -> ApiError {
    let message = "the masters lost their quorum, and the request may still be carried out; check \
                   `saltern job list` and `saltern audit` before you repeat it";
    ApiError::new(ApiErrorCode::Unknown, message)
}
