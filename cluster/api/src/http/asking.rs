//! The client and deadline of the current request, in a task-local so that they need not be passed
//! down.
//!
//! **Invariants.** A request has a deadline from the moment on at which its head was read: the
//! client's own ([`DEADLINE_HEADER`]), or [`REQUEST_TIMEOUT`]. After it, no proposal is written and
//! no read begins. A write that times out without a result from its handler is *unknown*, never
//! refused.

use super::error::HttpError;
use super::serve::REQUEST_TIMEOUT;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use saltern_consensus::admission::Client;
use saltern_consensus::admission::rejections::{Queue, RejectionLog};
use saltern_wire::api::{ApiErrorCode, DEADLINE_HEADER};
use saltern_wire::io::Clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How much longer than its deadline a request is waited for, so that its handler can report the
/// outcome.
const GRACE: Duration = Duration::from_millis(250);

tokio::task_local! {
    static ASKING: Asking;
}

/// One request under way.
#[derive(Debug, Clone)]
pub struct Asking {
    /// Who asks.
    pub client: Client,
    /// When it no longer waits, by this master's monotonic clock.
    pub deadline: Duration,
    /// Whether a majority confirmed, after it was asked, that what it is shown is current.
    confirmed: Arc<AtomicBool>,
}

impl Asking {
    /// A request of `client` that waits until `deadline`, not yet confirmed by a majority.
    fn new(client: Client, deadline: Duration) -> Self {
        Self { client, deadline, confirmed: Arc::default() }
    }

    /// A majority confirmed that this master's copy is current.
    pub fn confirm(&self) {
        self.confirmed.store(true, Ordering::Relaxed);
    }

    /// Whether one did.
    pub fn is_confirmed(&self) -> bool {
        self.confirmed.load(Ordering::Relaxed)
    }
}

/// The request that is being served here; `None` outside of one.
pub fn asking() -> Option<Asking> {
    ASKING.try_with(Clone::clone).ok()
}

/// What deadlines are measured with, and told to when one has passed.
#[derive(Clone)]
pub struct Patience {
    /// This master's clock.
    pub clock: Arc<dyn Clock>,
    /// Counts what ran out of time.
    pub rejections: Arc<RejectionLog>,
}

/// Gives a request its deadline and ends it when that has passed. Not for streams, which take as
/// long as they are watched.
pub async fn deadline(State(patience): State<Patience>, request: Request, next: Next) -> Response {
    let within = match wanted(request.headers()) {
        Ok(within) => within,
        Err(refusal) => return refusal.into_response(),
    };
    let client = request.extensions().get::<Client>().cloned().unwrap_or(Client::Unknown);

    let reads = request.method() == Method::GET;
    let deadline = patience.clock.monotonic() + within;
    let work = ASKING.scope(Asking::new(client, deadline), next.run(request));
    match tokio::time::timeout(within + GRACE, work).await {
        Ok(response) => response,
        Err(_) => {
            patience.rejections.expire(Queue::Api);
            late(within, reads).into_response()
        }
    }
}

/// What a request that ran out of time has come to.
pub fn late(within: Duration, reads: bool) -> HttpError {
    let ms = within.as_millis();
    if reads {
        let message = format!(
            "no answer within {ms} ms: ask again, give it more time, or ask another master"
        );
        return HttpError::new(ApiErrorCode::Busy, message);
    }

    let message = format!(
        "no answer within {ms} ms: the outcome is unknown, ask again under the same request id"
    );
    HttpError::new(ApiErrorCode::Unknown, message)
}

/// How long the client waits.
fn wanted(headers: &HeaderMap) -> Result<Duration, HttpError> {
    let Some(value) = headers.get(DEADLINE_HEADER) else { return Ok(REQUEST_TIMEOUT) };
    let text = value.to_str().unwrap_or("(not text)");
    match text.parse::<u64>() {
        Ok(ms) if ms > 0 => Ok(Duration::from_millis(ms).min(REQUEST_TIMEOUT)),
        Ok(_) | Err(_) => {
            let message = format!("{DEADLINE_HEADER} is {text:?}: give milliseconds, at least 1");
            Err(HttpError::new(ApiErrorCode::Invalid, message))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_a_majority_confirmed_for_a_request_is_known_to_its_handler_and_to_no_other_request()
     {
        let served = |confirm: bool| {
            ASKING.scope(Asking::new(Client::Unknown, Duration::from_secs(1)), async move {
                // The answer is made on another thread, which has no task.
                let held = asking().expect("a request is served");
                if confirm {
                    asking().expect("the same one").confirm();
                }
                std::thread::spawn(move || held.is_confirmed()).join().expect("it does not panic")
            })
        };

        assert!(served(true).await);
        assert!(!served(false).await);
        assert!(asking().is_none(), "nothing is asked outside of a request");
    }
}
