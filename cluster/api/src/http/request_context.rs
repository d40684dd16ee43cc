//! The client and deadline of the current request, in a task-local so that they need not be passed
//! down.
//!
//! A request's deadline starts when its headers have been read. Its length is the client's own
//! value ([`DEADLINE_HEADER`]), or else [`REQUEST_TIMEOUT`]. After the deadline, no proposal is
//! written and no read begins. If a write times out before its handler has a result, its outcome is
//! reported as *unknown*, never as refused.

use super::error::HttpError;
use super::serve::REQUEST_TIMEOUT;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use saltern_api_types::{ApiErrorCode, DEADLINE_HEADER};
use saltern_consensus::admission::Client;
use saltern_consensus::admission::rejections::{Queue, RejectionLog};
use saltern_wire::io::Clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The extra time that a request may run after its deadline, so that its handler can report the
/// outcome.
const DEADLINE_GRACE: Duration = Duration::from_millis(250);

tokio::task_local! {
    static ASKING: RequestContext;
}

/// The context of the API request that is being served: its client and its deadline.
#[derive(Debug, Clone)]
pub struct RequestContext {
    /// The client that sent the request.
    pub client: Client,
    /// The time at which the client stops waiting, on this master's monotonic clock.
    pub deadline: Duration,
    /// Whether a majority has confirmed, since the request arrived, that this master's data is
    /// current.
    confirmed: Arc<AtomicBool>,
}

impl RequestContext {
    /// Creates the context for a request of `client`. `deadline` is a time on this master's
    /// monotonic clock. The context starts unconfirmed: no Raft majority has yet vouched that this
    /// master's data is current.
    fn new(client: Client, deadline: Duration) -> Self {
        Self { client, deadline, confirmed: Arc::default() }
    }

    /// Records that a majority has confirmed, during this request, that this master's data is
    /// current.
    pub fn confirm(&self) {
        self.confirmed.store(true, Ordering::Relaxed);
    }

    /// Returns whether a majority has confirmed, during this request, that this master's data is
    /// current.
    pub fn is_confirmed(&self) -> bool {
        self.confirmed.load(Ordering::Relaxed)
    }
}

/// Returns the context of the request that the current task is serving, or `None` outside a
/// request.
pub fn current_request() -> Option<RequestContext> {
    ASKING.try_with(Clone::clone).ok()
}

/// The extension of a request for which this master has caught up with the majority.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CaughtUp {
    /// The monotonic time at which the request arrived. The catch-up counts against its deadline.
    pub(crate) arrived: Duration,
}

/// The state of the middleware that enforces request deadlines.
#[derive(Clone)]
pub struct DeadlineState {
    /// This master's clock.
    pub clock: Arc<dyn Clock>,
    /// The log in which timed-out requests are counted.
    pub rejections: Arc<RejectionLog>,
}

/// Runs a request with a deadline, as axum middleware, and responds with a timeout error if the
/// handler exceeds it. Do not use it for streams, which last as long as the client watches.
pub async fn enforce_deadline(
    State(state): State<DeadlineState>,
    request: Request,
    next: Next,
) -> Response {
    with_deadline(&state, request, |request| next.run(request)).await
}

/// Runs `handler` on `request` under the rules of [`enforce_deadline`].
pub(crate) async fn with_deadline<F: Future<Output = Response>>(
    state: &DeadlineState,
    request: Request,
    handler: impl FnOnce(Request) -> F,
) -> Response {
    let timeout = match requested_timeout(request.headers()) {
        Ok(timeout) => timeout,
        Err(error) => return error.into_response(),
    };
    let client = request.extensions().get::<Client>().cloned().unwrap_or(Client::Unknown);

    let is_read = request.method() == Method::GET;
    let now = state.clock.monotonic();
    let caught_up = request.extensions().get::<CaughtUp>();
    let deadline = caught_up.map_or(now, |caught_up| caught_up.arrived) + timeout;

    let work = ASKING.scope(RequestContext::new(client, deadline), handler(request));
    match tokio::time::timeout(deadline.saturating_sub(now) + DEADLINE_GRACE, work).await {
        Ok(response) => response,
        Err(_) => {
            state.rejections.count_expired(Queue::Api);
            timeout_error(timeout, is_read).into_response()
        }
    }
}

/// Returns the error for a request that did not finish within `timeout`. A read gets `Busy`. A
/// write gets `Unknown`, because it may still be committed.
pub fn timeout_error(timeout: Duration, is_read: bool) -> HttpError {
    let ms = timeout.as_millis();
    if is_read {
        let message = format!(
            "the request timed out after {ms} ms; retry with a longer timeout, or try another \
             master"
        );
        return HttpError::new(ApiErrorCode::Busy, message);
    }

    let message = format!(
        "the write timed out after {ms} ms and the outcome is unknown; retry with the same \
         request id (--request-id, or the saltern-request header)"
    );
    HttpError::new(ApiErrorCode::Unknown, message)
}

/// Returns the timeout from the client's deadline header, capped at `REQUEST_TIMEOUT`, which is
/// also the default. Fails if the header is not a positive number of milliseconds.
pub(crate) fn requested_timeout(headers: &HeaderMap) -> Result<Duration, HttpError> {
    let Some(value) = headers.get(DEADLINE_HEADER) else { return Ok(REQUEST_TIMEOUT) };
    let text = value.to_str().unwrap_or("(not text)");
    match text.parse::<u64>() {
        Ok(ms) if ms > 0 => Ok(Duration::from_millis(ms).min(REQUEST_TIMEOUT)),
        Ok(_) | Err(_) => {
            let message = format!(
                "invalid {DEADLINE_HEADER} header {text:?}; specify a number of milliseconds, at \
                 least 1"
            );
            Err(HttpError::new(ApiErrorCode::Invalid, message))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_confirmation_is_visible_only_within_its_own_request() {
        let serve_request = |confirm: bool| {
            ASKING.scope(RequestContext::new(Client::Unknown, Duration::from_secs(1)), async move {
                // Read the flag from a clone on another thread, as handlers do. The task-local is
                // not available there.
                let context = current_request().expect("a request is served");
                if confirm {
                    current_request().expect("the same one").confirm();
                }
                std::thread::spawn(move || context.is_confirmed())
                    .join()
                    .expect("it does not panic")
            })
        };

        assert!(serve_request(true).await);
        assert!(!serve_request(false).await);
        assert!(current_request().is_none(), "there is no context outside a request");
    }
}
