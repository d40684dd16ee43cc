//! Rate limits for requests over the network, per token and per address.
//!
//! **Invariants.** A client on the unix socket is not limited here: the kernel vouches for it, and
//! a cluster in trouble is looked after from there. Wrong tokens have a limit of their own for each
//! address, so that guessing fills neither logs nor processors. The number of clients tracked is
//! bounded.

use super::authorise::{Caller, Operator};
use super::error::HttpError;
use parking_lot::Mutex;
use saltern_consensus::admission::rate::Buckets;
use saltern_wire::access::TokenId;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::io::Clock;
use std::net::IpAddr;
use std::sync::Arc;

/// Askers that are remembered at one time. Who has not asked for two seconds is forgotten.
const ASKERS_MAX: usize = 8192;

/// Wrong tokens that one address may show a second: a script that was given the wrong one tries
/// again and again.
const WRONG_PER_SECOND: u32 = 5;

/// Wrong tokens that one address may show at once.
const WRONG_BURST: u32 = 50;

/// Who has a share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Whose {
    Token(TokenId),
    Address(IpAddr),
}

struct Shares {
    per_second: u32,
    asked: Buckets<Whose>,
    wrong: Buckets<IpAddr>,
}

/// Counts requests.
pub struct Rates {
    clock: Arc<dyn Clock>,
    shares: Mutex<Shares>,
}

impl Rates {
    /// Starts with no requests counted.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let shares = Shares {
            per_second: 0,
            asked: Buckets::new(0, 0, ASKERS_MAX),
            wrong: Buckets::new(WRONG_PER_SECOND, WRONG_BURST, ASKERS_MAX),
        };
        Self { clock, shares: Mutex::new(shares) }
    }

    /// Counts a request of an authenticated caller against its limit. `per_second` is the setting,
    /// 0 for no limit.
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
        let mut shares = self.shares.lock();
        if shares.per_second != per_second {
            shares.per_second = per_second;
            // Two seconds' worth at once: what a script does in a burst.
            shares.asked = Buckets::new(per_second, per_second.saturating_mul(2), ASKERS_MAX);
        }

        let of_token = operator.token.is_none_or(|id| shares.asked.take(Whose::Token(id), now));
        let who = match of_token {
            false => format!("the token {}", operator.name),
            true if shares.asked.take(Whose::Address(peer.ip()), now) => return Ok(()),
            true => format!("the address {}", peer.ip()),
        };
        let message = format!(
            "{who} asks more than {per_second} times a second, \
             which is the setting api_requests_per_second: wait for the seconds in Retry-After, \
             and follow /v1/events instead of asking again and again"
        );
        Err(HttpError::new(ApiErrorCode::Busy, message))
    }

    /// Counts a refused stranger; another refusal in the place of `refusal` if there were too many
    /// of that address.
    pub fn deny(&self, caller: Option<Caller>, refusal: HttpError) -> HttpError {
        let Some(Caller::Remote { peer }) = caller else { return refusal };
        let mut shares = self.shares.lock();
        if shares.wrong.take(peer.ip(), self.clock.monotonic()) {
            return refusal;
        }

        let message = format!(
            "{} was refused too often: wait for the seconds in Retry-After, \
             and send a token that is good",
            peer.ip()
        );
        HttpError::new(ApiErrorCode::Busy, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::access::{Role, Sight};
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    /// A clock that is moved by hand.
    #[derive(Default)]
    struct Hand(AtomicU64);

    impl Clock for Hand {
        fn monotonic(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Relaxed))
        }

        fn wall_unix_micros(&self) -> u64 {
            0
        }
    }

    fn remote(last: u8) -> Option<Caller> {
        Some(Caller::Remote { peer: ([127, 0, 0, last], 5).into() })
    }

    fn bearer(number: u8) -> Operator {
        Operator {
            name: format!("t{number}"),
            role: Role::Viewer,
            token: Some(TokenId([number; 8])),
            sight: Sight::default(),
        }
    }

    fn asked(rates: &Rates, caller: Option<Caller>, operator: &Operator) -> u32 {
        (0..1000).map(|_| u32::from(rates.admit(caller, operator, 10).is_ok())).sum()
    }

    #[test]
    fn each_token_and_each_address_has_its_share_and_the_socket_has_no_limit() {
        let hand = Arc::new(Hand::default());
        let rates = Rates::new(hand.clone());
        assert_eq!(asked(&rates, remote(1), &bearer(1)), 20, "two seconds' worth at once");
        assert_eq!(asked(&rates, remote(2), &bearer(1)), 0, "the token's share is used up");

        let HttpError(failure) = rates.admit(remote(2), &bearer(1), 10).expect_err("used up");
        assert_eq!(failure.code, ApiErrorCode::Busy);
        assert!(failure.message.contains("the token t1 asks more than 10 times"), "{failure}");
        assert_eq!(asked(&rates, remote(1), &bearer(2)), 0, "the address's is, too");
        assert_eq!(asked(&rates, remote(3), &bearer(3)), 20, "others have theirs");
        assert_eq!(asked(&rates, Some(Caller::Local { uid: 0 }), &bearer(1)), 1000);

        hand.0.store(1000, Ordering::Relaxed);
        assert_eq!(asked(&rates, remote(1), &bearer(1)), 10, "it comes back");
        assert!(
            (0..1000).all(|_| rates.admit(remote(9), &bearer(9), 0).is_ok()),
            "no limit was set"
        );
    }

    #[test]
    fn guessing_is_answered_with_a_limit() {
        let rates = Rates::new(Arc::new(Hand::default()));
        let wrong = || HttpError::new(ApiErrorCode::Denied, "wrong");
        let denied = |last| {
            (0..200)
                .filter(|_| rates.deny(remote(last), wrong()).0.code == ApiErrorCode::Denied)
                .count()
        };
        assert_eq!((denied(1), denied(1), denied(2)), (50, 0, 50));
        assert_eq!(rates.deny(Some(Caller::Local { uid: 5 }), wrong()), wrong());
    }
}
