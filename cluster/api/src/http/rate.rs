//! Rate limits for requests over the network, per token and per address.
//!
//! Clients on the Unix socket are not limited. The kernel authenticates them, and operators use
//! that socket to repair a cluster that is in trouble.
//!
//! Failed authentications have a separate limit per address, so that guessing tokens can neither
//! fill the logs nor load the CPU. The number of tracked clients is bounded.

use super::authorise::{Caller, Operator};
use super::error::HttpError;
use saltern_api_types::ApiErrorCode;
use saltern_system::lock::Mutex;
use saltern_system::token_bucket::Buckets;
use saltern_wire::id::TokenId;
use saltern_wire::io::Clock;
use std::net::IpAddr;
use std::sync::Arc;

/// The maximum number of clients that a rate limit tracks at one time. A client is forgotten after
/// two seconds without a request.
const TRACKED_CLIENTS_MAX: usize = 8192;

/// The number of failed authentications per second that one address is allowed. A script with a
/// wrong token tends to retry continuously.
const FAILURES_PER_SECOND: u32 = 5;

/// The number of failed authentications that one address is allowed in a burst.
const FAILURE_BURST: u32 = 50;

/// The key of a rate limit: an API token or a client's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RateKey {
    Token(TokenId),
    Address(IpAddr),
}

/// The token buckets of the API's rate limits.
struct RateBuckets {
    /// The configured limit for which the request buckets were created.
    per_second: u32,
    requests: Buckets<RateKey>,
    failures: Buckets<IpAddr>,
}

/// The rate limiter for API requests that arrive over the network.
pub struct ApiRateLimiter {
    clock: Arc<dyn Clock>,
    buckets: Mutex<RateBuckets>,
}

impl ApiRateLimiter {
    /// Creates a limiter that has counted no requests yet.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let buckets = RateBuckets {
            per_second: 0,
            requests: Buckets::new(0, 0, TRACKED_CLIENTS_MAX),
            failures: Buckets::new(FAILURES_PER_SECOND, FAILURE_BURST, TRACKED_CLIENTS_MAX),
        };
        Self { clock, buckets: Mutex::new(buckets) }
    }

    /// Counts an authenticated request against the limits of its token and of its address.
    /// `per_second` is the configured limit, or 0 for none. Local callers are not limited.
    ///
    /// Fails with `Busy` if either limit is exceeded.
    pub fn admit(
        &self,
        caller: Option<Caller>,
        operator: &Operator,
        per_second: u32,
    ) -> Result<(), HttpError> {
        let Some(Caller::Remote { peer }) = caller else { return Ok(()) };
        if per_second == 0 {
            return Ok(());
        }

        let now = self.clock.monotonic();
        let mut buckets = self.buckets.lock();
        if buckets.per_second != per_second {
            buckets.per_second = per_second;
            // The setting has changed, so start new buckets. Allow bursts of two seconds' worth, as
            // scripts produce them.
            buckets.requests =
                Buckets::new(per_second, per_second.saturating_mul(2), TRACKED_CLIENTS_MAX);
        }

        // A request that exceeds the token's limit does not count against the address.
        let token_allows =
            operator.token.is_none_or(|id| buckets.requests.take(RateKey::Token(id), now));
        if token_allows && buckets.requests.take(RateKey::Address(peer.ip()), now) {
            return Ok(());
        }

        let who = if token_allows {
            format!("address {}", peer.ip())
        } else {
            format!("token {:?}", operator.name)
        };
        let message = format!(
            "{who} exceeds the API rate limit of {per_second} per second (setting \
             api_requests_per_second); retry after the time in the Retry-After header, and watch \
             /v1/events instead of polling"
        );
        Err(HttpError::new(ApiErrorCode::Busy, message))
    }

    /// Counts a failed authentication against the caller's address, and returns the error to send.
    /// This is `refusal` itself, or a `Busy` error if the address has failed too often.
    pub fn count_failure(&self, caller: Option<Caller>, refusal: HttpError) -> HttpError {
        let Some(Caller::Remote { peer }) = caller else { return refusal };
        let mut buckets = self.buckets.lock();
        if buckets.failures.take(peer.ip(), self.clock.monotonic()) {
            return refusal;
        }

        let message = format!(
            "too many failed authentication attempts from {}; wait for the time in the \
             Retry-After header, then retry with a valid token",
            peer.ip()
        );
        HttpError::new(ApiErrorCode::Busy, message)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use saltern_model::access::{ReadScope, Role};
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    /// A test clock whose time, in milliseconds, is set by the test.
    #[derive(Default)]
    pub(crate) struct ManualClock(pub(crate) AtomicU64);

    impl Clock for ManualClock {
        fn monotonic(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Relaxed))
        }

        fn wall_unix_micros(&self) -> u64 {
            0
        }
    }

    fn remote(last_octet: u8) -> Option<Caller> {
        Some(Caller::Remote { peer: ([127, 0, 0, last_octet], 5).into() })
    }

    fn bearer(number: u8) -> Operator {
        Operator {
            name: format!("t{number}"),
            role: Role::Viewer,
            token: Some(TokenId([number; 8])),
            login: None,
            local_uid: None,
            scope: ReadScope::default(),
        }
    }

    /// Makes 1,000 requests at a limit of 10 per second, and returns how many were admitted.
    fn count_admitted(rates: &ApiRateLimiter, caller: Option<Caller>, operator: &Operator) -> u32 {
        (0..1000).map(|_| u32::from(rates.admit(caller, operator, 10).is_ok())).sum()
    }

    /// Checks the rate limits per token and per address. `count_admitted` makes 1,000 requests at a
    /// limit of 10 per second, and returns how many were admitted. `remote(n)` is the n-th address,
    /// and `bearer(n)` the operator with the n-th token.
    #[test]
    fn each_token_and_each_address_has_its_share_and_the_socket_has_no_limit() {
        let clock = Arc::new(ManualClock::default());
        let rates = ApiRateLimiter::new(clock.clone());
        assert_eq!(count_admitted(&rates, remote(1), &bearer(1)), 20, "two seconds' worth at once");
        assert_eq!(
            count_admitted(&rates, remote(2), &bearer(1)),
            0,
            "the token's share is used up"
        );

        let HttpError(failure) = rates.admit(remote(2), &bearer(1), 10).expect_err("used up");
        assert_eq!(failure.code, ApiErrorCode::Busy);
        assert!(
            failure.message.contains("token \"t1\" exceeds the API rate limit of 10 "),
            "{failure}"
        );
        assert_eq!(
            count_admitted(&rates, remote(1), &bearer(2)),
            0,
            "the address's share is used up"
        );
        assert_eq!(
            count_admitted(&rates, remote(3), &bearer(3)),
            20,
            "other clients are not affected"
        );

        // A caller on the Unix socket is not limited.
        assert_eq!(count_admitted(&rates, Some(Caller::Local { uid: 0 }), &bearer(1)), 1000);

        // Advance the clock to 1,000 ms.
        clock.0.store(1000, Ordering::Relaxed);
        assert_eq!(
            count_admitted(&rates, remote(1), &bearer(1)),
            10,
            "the share refills after a second"
        );
        assert!(
            (0..1000).all(|_| rates.admit(remote(9), &bearer(9), 0).is_ok()),
            "no limit was set"
        );
    }

    #[test]
    fn failed_authentications_are_limited_per_address() {
        let rates = ApiRateLimiter::new(Arc::new(ManualClock::default()));
        let wrong = || HttpError::new(ApiErrorCode::Denied, "wrong");
        let denied = |last_octet| {
            (0..200)
                .filter(|_| {
                    rates.count_failure(remote(last_octet), wrong()).0.code == ApiErrorCode::Denied
                })
                .count()
        };
        assert_eq!((denied(1), denied(1), denied(2)), (50, 0, 50));
        let HttpError(limited) = rates.count_failure(remote(1), wrong());
        assert!(limited.message.contains("too many failed authentication attempts"), "{limited}");
        assert_eq!(rates.count_failure(Some(Caller::Local { uid: 5 }), wrong()), wrong());
    }
}
