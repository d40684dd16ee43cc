//! Limits on guessing passwords.
//!
//! Wrong passwords are counted for the user name at one source address, for the address, and for
//! the user name. When one of these allowances is used up, the provider is not asked at all.
//!
//! - A password that is being checked holds a part of each allowance, so parallel guesses gain
//!   nothing. Further attempts wait for its result. A right password costs nothing.
//! - One address cannot use up a user's allowance, and one user name cannot use up an address's.
//! - At an address where a user has signed in before, only the first limit applies. Guesses from
//!   elsewhere therefore cannot lock the user out there.
//!
//! Each master counts for itself, in memory, and whether or not the user exists.

use lru::LruCache;
use saltern_consensus::admission::Client;
use saltern_system::lock::Mutex;
use saltern_system::token_bucket::Bucket;
use saltern_wire::io::Clock;
use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

/// The limit for one user name at one address. It allows for a person's typing errors.
const USER_AT_ADDRESS: Limit = Limit { burst: 10, interval: Duration::from_secs(60) };

/// The limit for one address, which a whole office may share.
const ADDRESS: Limit = Limit { burst: 50, interval: Duration::from_secs(10) };

/// The limit for one user name. It takes four addresses to use it up.
const USER: Limit = Limit { burst: 40, interval: Duration::from_secs(15) };

/// The maximum number of counts, and of remembered sign-ins, which together take under 20 MiB. The
/// least recently used one is dropped, which an attacker needs hundreds of addresses to force.
const TRACKED_MAX: NonZeroUsize = NonZeroUsize::MIN.saturating_add(65_535);

/// An allowance of `burst` wrong passwords, to which one is given back after each `interval`.
#[derive(Clone, Copy)]
struct Limit {
    burst: u32,
    interval: Duration,
}

/// The hash of the names that a count is about. Its size does not depend on the client's input.
type Key = blake3::Hash;

/// The limits on wrong passwords of one master.
pub struct GuessLimiter {
    clock: Arc<dyn Clock>,
    counts: Mutex<Counts>,
    attempt_ended: Notify,
}

struct Counts {
    /// The remaining allowances. A missing one is complete.
    allowances: LruCache<Key, Bucket>,
    /// The numbers of attempts whose result is not known yet.
    pending: HashMap<Key, u32>,
    /// The pairs of an address and a user name that have had a right password.
    familiar: LruCache<Key, ()>,
}

/// The error for an attempt that follows too many wrong passwords.
#[derive(Debug)]
pub struct TooManyGuesses;

impl GuessLimiter {
    /// Creates a limiter that has counted nothing yet.
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let mut counts = Counts {
            allowances: LruCache::unbounded(),
            pending: HashMap::new(),
            familiar: LruCache::unbounded(),
        };

        // Unlike `LruCache::new`, this allocates nothing in advance.
        counts.allowances.resize(TRACKED_MAX);
        counts.familiar.resize(TRACKED_MAX);
        Arc::new(Self { clock, counts: Mutex::new(counts), attempt_ended: Notify::new() })
    }

    /// Waits until `client` may try a password for `user`. Fails if an allowance is used up.
    pub async fn begin(
        self: &Arc<Self>,
        client: &Client,
        user: &str,
    ) -> Result<Attempt, TooManyGuesses> {
        let key = |text: String| blake3::hash(text.as_bytes());
        let folded = fold(user);
        let source = key(format!("{client}\n{user}"));

        let mut limits = vec![(key(format!("both\n{client}\n{folded}")), USER_AT_ADDRESS)];
        if !self.counts.lock().familiar.contains(&source) {
            limits.push((key(format!("address\n{client}")), ADDRESS));
            limits.push((key(format!("user\n{folded}")), USER));
        }

        loop {
            let attempt_ended = self.attempt_ended.notified();
            if self.counts.lock().reserve(&limits, self.clock.monotonic())? {
                return Ok(Attempt { limiter: Arc::clone(self), source, limits });
            }
            attempt_ended.await;
        }
    }
}

impl Limit {
    fn complete_allowance(self, now: Duration) -> Bucket {
        Bucket::every(self.interval, self.burst, now)
    }
}

impl Counts {
    /// Counts one more pending attempt under each of `limits`. Returns `false`, and counts nothing,
    /// if the pending attempts may still use up an allowance. Fails if one is used up already.
    fn reserve(&mut self, limits: &[(Key, Limit)], now: Duration) -> Result<bool, TooManyGuesses> {
        let mut has_room = true;
        for (key, limit) in limits {
            let stored = self.allowances.get(key).cloned();
            let mut copy = stored.unwrap_or_else(|| limit.complete_allowance(now));
            if !copy.take(now) {
                return Err(TooManyGuesses);
            }
            has_room &= copy.take_many(self.pending.get(key).copied().unwrap_or(0), now);
        }

        if has_room {
            for (key, _) in limits {
                *self.pending.entry(*key).or_default() += 1;
            }
        }
        Ok(has_room)
    }
}

/// The permission to check one password. Dropping it without a result costs nothing, so a client
/// must not be able to cancel the check.
pub struct Attempt {
    limiter: Arc<GuessLimiter>,
    /// The address together with the user name, exactly as it was spelled.
    source: Key,
    limits: Vec<(Key, Limit)>,
}

impl Attempt {
    /// Records that the password was right.
    pub fn succeed(self) {
        self.limiter.counts.lock().familiar.put(self.source, ());
    }

    /// Records that the password was wrong.
    pub fn fail(self) {
        let now = self.limiter.clock.monotonic();
        let mut counts = self.limiter.counts.lock();
        for (key, limit) in &self.limits {
            counts.allowances.get_or_insert_mut(*key, || limit.complete_allowance(now)).take(now);
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let mut counts = self.limiter.counts.lock();
        for (key, _) in &self.limits {
            if let Some(pending @ 2..) = counts.pending.remove(key) {
                counts.pending.insert(*key, pending - 1);
            }
        }
        self.limiter.attempt_ended.notify_waiters();
    }
}

/// Returns one text for the spellings of `user` that a directory takes for the same name. They
/// differ in case, white space and Unicode form (RFC 4518). All malformed names share one text.
///
/// Accents are dropped too. OpenLDAP takes `İ` for `i`, and Active Directory ignores all of them.
fn fold(user: &str) -> String {
    let normalised = stringprep::saslprep(user).unwrap_or_default();
    let is_significant =
        |character: &char| !character.is_whitespace() && !is_combining_mark(*character);
    normalised.to_uppercase().nfd().filter(is_significant).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::rate::tests::ManualClock;
    use futures::FutureExt;
    use std::sync::atomic::Ordering;

    fn limiter() -> Arc<GuessLimiter> {
        GuessLimiter::new(Arc::new(ManualClock::default()))
    }

    /// Begins an attempt from the address with this number. Returns `None` if it is refused.
    fn begin(limiter: &Arc<GuessLimiter>, address: u32, user: &str) -> Option<Attempt> {
        let client = Client::Remote(address.to_be_bytes().into());
        limiter.begin(&client, user).now_or_never().expect("the attempt does not wait").ok()
    }

    /// Tries 100 wrong passwords, and returns how many of them were checked.
    fn guess(limiter: &Arc<GuessLimiter>, address: u32, user: &str) -> usize {
        (0..100).filter_map(|_| begin(limiter, address, user).map(Attempt::fail)).count()
    }

    #[test]
    fn all_spellings_of_a_name_share_an_allowance_that_refills() {
        let clock = Arc::new(ManualClock::default());
        let limiter = GuessLimiter::new(clock.clone());
        assert_eq!(guess(&limiter, 1, "user"), 10);
        for spelling in ["USER", " user  ", "\u{ff55}ser", "us\u{ad}er"] {
            assert_eq!(guess(&limiter, 1, spelling), 0, "{spelling:?}");
        }

        clock.0.store(61_000, Ordering::Relaxed);
        assert_eq!(guess(&limiter, 1, "user"), 1);
    }

    #[test]
    fn an_accent_does_not_give_a_name_another_allowance() {
        let limiter = limiter();
        assert_eq!(guess(&limiter, 1, "admin"), 10);
        for spelling in ["adm\u{130}n", "\u{e1}dmin", "a\u{301}\u{302}dmin"] {
            assert_eq!(guess(&limiter, 1, spelling), 0, "{spelling:?}");
        }
    }

    #[test]
    fn many_names_or_addresses_are_limited_but_do_not_lock_out_a_familiar_user() {
        let limiter = limiter();
        begin(&limiter, 0, "user").expect("allowed").succeed();

        let by_name = (0..20).map(|number| guess(&limiter, 0, &format!("user{number}")));
        assert_eq!(by_name.sum::<usize>(), 50);
        let by_address = (1..20).map(|address| guess(&limiter, address, "user"));
        assert_eq!(by_address.sum::<usize>(), 40);
        assert_eq!(guess(&limiter, 0, "user"), 10);
    }

    #[test]
    fn an_attempt_waits_for_the_results_of_those_that_may_use_up_the_allowance() {
        for (end, is_allowed) in [(Attempt::succeed as fn(Attempt), true), (Attempt::fail, false)] {
            let limiter = limiter();
            let start = || Box::pin(limiter.begin(&Client::Unknown, "user"));
            let running: Vec<_> = (0..100).filter_map(|_| start().now_or_never()?.ok()).collect();
            assert_eq!(running.len(), 10);

            let mut waiting = start();
            assert!(waiting.as_mut().now_or_never().is_none());
            running.into_iter().for_each(end);
            assert_eq!(waiting.now_or_never().map(|result| result.is_ok()), Some(is_allowed));
            assert!(limiter.counts.lock().pending.is_empty());
        }
    }

    #[test]
    fn the_number_of_counts_is_bounded() {
        let limiter = limiter();
        for number in 0..25_000 {
            begin(&limiter, number, &number.to_string()).expect("allowed").fail();
        }
        assert_eq!(limiter.counts.lock().allowances.len(), TRACKED_MAX.get());
    }
}
