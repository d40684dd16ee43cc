//! Token buckets that limit how often something may happen. Callers pass in the monotonic time.

use std::collections::BTreeMap;
use std::time::Duration;

/// A token bucket, which refills at a fixed rate up to its burst size.
#[derive(Debug, Clone)]
pub struct Bucket {
    per_second: f64,
    burst: f64,
    /// The available tokens. Negative while the bucket is in debt after [`Self::spend`].
    tokens: f64,
    /// The monotonic time of the last refill.
    refilled_at: Duration,
}

impl Bucket {
    /// Creates a full bucket that holds `burst` tokens and gains `per_second` tokens each second.
    pub fn new(per_second: u32, burst: u32, now: Duration) -> Self {
        Self::fractional(per_second.into(), burst.into(), now)
    }

    /// Does the same as [`Self::new`], for limits that need not be whole numbers.
    pub fn fractional(per_second: f64, burst: f64, now: Duration) -> Self {
        Self { per_second, burst, tokens: burst, refilled_at: now }
    }

    /// Creates a full bucket that holds `burst` tokens and gains one token every `period`.
    pub fn every(period: Duration, burst: u32, now: Duration) -> Self {
        Self::fractional(period.as_secs_f64().recip(), burst.into(), now)
    }

    /// Returns this bucket without any tokens.
    pub fn emptied(self) -> Self {
        Self { tokens: 0.0, ..self }
    }

    /// Returns the number of tokens that the bucket gains each second.
    pub fn per_second(&self) -> f64 {
        self.per_second
    }

    /// Changes the limits, and discards the tokens beyond `burst`. The new rate applies from the
    /// last refill on, so call [`Self::refill`] first to count the time until now at the old one.
    pub fn set_limits(&mut self, per_second: f64, burst: f64) {
        self.per_second = per_second;
        self.burst = burst;
        self.tokens = self.tokens.min(burst);
    }

    /// Returns the number of tokens at the time `now`, which is negative during a debt.
    pub fn available(&mut self, now: Duration) -> f64 {
        self.refill(now);
        self.tokens
    }

    /// Takes one token if one is available. Returns whether a token was taken.
    pub fn take(&mut self, now: Duration) -> bool {
        self.take_many(1, now)
    }

    /// Takes `count` tokens if that many are available, and otherwise none. Returns whether they
    /// were taken.
    pub fn take_many(&mut self, count: u32, now: Duration) -> bool {
        self.refill(now);
        let available = self.tokens >= f64::from(count);
        if available {
            self.tokens -= f64::from(count);
        }
        available
    }

    /// Takes `count` tokens, going into debt if there are too few. Returns the time until the
    /// bucket has refilled enough to pay off the debt, or zero if there is no debt.
    pub fn spend(&mut self, count: u32, now: Duration) -> Duration {
        self.spend_fractional(count.into(), now)
    }

    /// Does the same as [`Self::spend`], for an `amount` that need not be a whole number.
    pub fn spend_fractional(&mut self, amount: f64, now: Duration) -> Duration {
        self.refill(now);
        self.tokens -= amount;
        self.time_in_debt(now)
    }

    /// Returns the time from `now` until the debt is paid off, or zero if there is no debt.
    pub fn time_in_debt(&mut self, now: Duration) -> Duration {
        if self.available(now) >= 0.0 {
            return Duration::ZERO;
        }

        // At a rate of zero the caller waits as long as it would at one token a second.
        let per_second = if self.per_second > 0.0 { self.per_second } else { 1.0 };
        Duration::from_secs_f64(-self.tokens / per_second)
    }

    /// Adds the tokens that have accrued since the last refill.
    pub fn refill(&mut self, now: Duration) {
        let elapsed_secs = now.saturating_sub(self.refilled_at).as_secs_f64();
        self.refilled_at = self.refilled_at.max(now);
        self.tokens = (self.tokens + elapsed_secs * self.per_second).min(self.burst);
    }

    fn is_full(&mut self, now: Duration) -> bool {
        self.available(now) >= self.burst
    }
}

/// A rate limiter with a separate token bucket for each key. To bound memory, the buckets of idle
/// keys are discarded, since a full bucket is equivalent to a new one.
#[derive(Debug)]
pub struct Buckets<K> {
    /// The full bucket that is copied for each new key.
    template: Bucket,
    keys_max: usize,
    by_key: BTreeMap<K, Bucket>,
}

impl<K: Ord> Buckets<K> {
    /// Creates a rate limiter that gives each key `per_second` tokens a second, up to `burst`.
    ///
    /// At most `keys_max` keys are tracked. While all of them are active, a new key gets no token.
    pub fn new(per_second: u32, burst: u32, keys_max: usize) -> Self {
        Self::from_template(Bucket::new(per_second, burst, Duration::ZERO), keys_max)
    }

    /// Creates a rate limiter in which each key starts with a copy of the bucket `template`. At
    /// most `keys_max` keys are tracked.
    pub fn from_template(template: Bucket, keys_max: usize) -> Self {
        Self { template, keys_max, by_key: BTreeMap::new() }
    }

    /// Takes one token from the bucket of `key`.
    ///
    /// Returns `false` if that bucket is empty, or if the key is new and too many other keys are
    /// active.
    pub fn take(&mut self, key: K, now: Duration) -> bool {
        if let Some(bucket) = self.by_key.get_mut(&key) {
            return bucket.take(now);
        }

        // Make space for the new key by discarding the buckets of idle keys.
        if self.by_key.len() >= self.keys_max {
            self.by_key.retain(|_, bucket| !bucket.is_full(now));
            if self.by_key.len() >= self.keys_max {
                return false;
            }
        }

        let mut bucket = Bucket { refilled_at: now, ..self.template.clone() };
        let taken = bucket.take(now);
        self.by_key.insert(key, bucket);
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_bucket_fills_with_time_and_no_further_than_its_burst() {
        let mut bucket = Bucket::new(2, 3, Duration::ZERO);
        let mut taken = |now| (0..10).filter(|_| bucket.take(now)).count();
        assert_eq!(taken(Duration::ZERO), 3);
        assert_eq!(taken(SECOND), 2);
        assert_eq!(taken(SECOND * 100), 3);
        assert_eq!(taken(SECOND * 50), 0, "time that goes back fills nothing");
    }

    #[test]
    fn spending_into_debt_returns_the_time_to_repay_it() {
        let mut bucket = Bucket::new(10, 5, Duration::ZERO);
        assert_eq!(bucket.spend(5, Duration::ZERO), Duration::ZERO);
        assert_eq!(bucket.spend(10, Duration::ZERO), SECOND);
        assert!(!bucket.take(SECOND / 2));
        assert_eq!(bucket.spend(1, SECOND), SECOND / 10);
        assert!(bucket.take_many(5, SECOND * 100));
        assert!(!bucket.take_many(6, SECOND * 200), "never more than the burst");
    }

    #[test]
    fn fractions_of_a_token_add_up() {
        let mut bucket = Bucket::fractional(0.5, 1.5, Duration::ZERO).emptied();
        assert!(!bucket.take(SECOND));
        assert!(bucket.take(SECOND * 2));
        assert_eq!(bucket.spend_fractional(0.25, SECOND * 2), SECOND / 2);
        assert_eq!(bucket.time_in_debt(SECOND * 3), Duration::ZERO);
        assert_eq!(bucket.available(SECOND * 100), 1.5);
    }

    #[test]
    fn new_limits_apply_from_the_last_refill() {
        let mut bucket = Bucket::new(1, 100, Duration::ZERO).emptied();
        bucket.refill(SECOND * 2);

        bucket.set_limits(10.0, 100.0);
        assert_eq!(bucket.available(SECOND * 3), 12.0);

        bucket.set_limits(10.0, 5.0);
        assert_eq!(bucket.available(SECOND * 3), 5.0);
    }

    #[test]
    fn an_exhausted_key_does_not_affect_other_keys() {
        let mut buckets = Buckets::new(1, 2, 100);
        assert_eq!((0..10).filter(|_| buckets.take("a", Duration::ZERO)).count(), 2);
        assert!(buckets.take("b", Duration::ZERO));
        assert!(buckets.take("a", SECOND));
    }

    #[test]
    fn the_number_of_tracked_keys_is_bounded() {
        let mut buckets = Buckets::new(1, 2, 100);
        for number in 0..10_000 {
            buckets.take(number, Duration::ZERO);
        }
        assert_eq!(buckets.by_key.len(), 100);
        assert!(!buckets.take(99_999, Duration::ZERO));
        assert!(buckets.take(99_999, SECOND * 2), "idle keys are discarded");
    }
}
