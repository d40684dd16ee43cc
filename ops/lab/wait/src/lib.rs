//! Waits for a condition in a test, by checking it repeatedly until a limit is reached.
//!
//! A [`Wait`] has a description, a limit and an interval. Its async methods use tokio's time, so
//! they work on a paused clock. An attempt is never interrupted, and one last attempt follows the
//! limit, so that a test which was starved of processor time still sees a condition that holds.

use anyhow::anyhow;
use std::fmt::Display;
use std::panic::Location;
use std::pin::Pin;
use std::time::Duration;
use tokio::time::Sleep;

/// The default time limit. It is long enough for a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// The default interval for a condition that is cheap to check.
const SHORT_INTERVAL: Duration = Duration::from_millis(10);

/// The default interval for a check that can fail, which usually sends a request or runs a program.
const LONG_INTERVAL: Duration = Duration::from_millis(100);

/// When a wait gives up.
#[derive(Clone, Copy)]
enum Limit {
    /// This long after the first attempt.
    Time(Duration),
    /// After this many pauses.
    Pauses(u32),
}

/// One wait for a condition, such as `Wait::new("a leader").until(|| group.has_leader()).await?`.
#[must_use = "a wait does nothing until it is given a condition"]
pub struct Wait {
    description: String,
    limit: Limit,
    interval: Option<Duration>,
    pauses: u32,
    deadline: Option<Pin<Box<Sleep>>>,
    is_overdue: bool,
}

impl Wait {
    /// Returns a wait of 60 s. `description` names what is awaited in the message of a failure.
    pub fn new(description: impl Into<String>) -> Self {
        Self {
            description: description.into(),
            limit: Limit::Time(LIMIT),
            interval: None,
            pauses: 0,
            deadline: None,
            is_overdue: false,
        }
    }

    /// Returns a wait of 60 s that is described by the caller's file and line. It suits a check
    /// whose own errors say what is missing.
    #[track_caller]
    pub fn here() -> Self {
        Self::new(format!("the condition at {}", Location::caller()))
    }

    /// Gives up `limit` after the first attempt.
    pub fn within(self, limit: Duration) -> Self {
        Self { limit: Limit::Time(limit), ..self }
    }

    /// Gives up after `count` pauses instead of at a time, and so waits longer on a busy machine.
    pub fn pauses_max(self, count: u32) -> Self {
        Self { limit: Limit::Pauses(count), ..self }
    }

    /// Pauses for `interval` between attempts. The default is 100 ms for a check that returns a
    /// `Result`, and otherwise 10 ms.
    pub fn every(self, interval: Duration) -> Self {
        Self { interval: Some(interval), ..self }
    }

    /// Waits until `condition` holds.
    ///
    /// Fails at the limit.
    pub async fn until(self, mut condition: impl FnMut() -> bool) -> anyhow::Result<()> {
        self.until_some(move || condition().then_some(())).await
    }

    /// Waits until `probe` returns a value, and returns that value.
    ///
    /// Fails at the limit.
    pub async fn until_some<T>(
        mut self,
        mut probe: impl FnMut() -> Option<T>,
    ) -> anyhow::Result<T> {
        loop {
            if let Some(value) = probe() {
                return Ok(value);
            }
            if !self.sleep(SHORT_INTERVAL).await {
                return Err(anyhow!(self.failure()));
            }
        }
    }

    /// Like [`Self::until`], but panics at the limit.
    pub async fn assert(self, mut condition: impl FnMut() -> bool) {
        self.assert_some(move || condition().then_some(())).await;
    }

    /// Like [`Self::until_some`], but panics at the limit.
    pub async fn assert_some<T>(self, probe: impl FnMut() -> Option<T>) -> T {
        self.until_some(probe).await.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Waits until `condition` returns true.
    ///
    /// Fails at the limit, and at once with an error of `condition`.
    pub async fn try_until(
        mut self,
        mut condition: impl AsyncFnMut() -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        while !condition().await? {
            if !self.sleep(LONG_INTERVAL).await {
                return Err(anyhow!(self.failure()));
            }
        }
        Ok(())
    }

    /// Calls `check` until it succeeds, and returns its value.
    ///
    /// Fails at the limit, with the last error of `check` in the message.
    pub async fn until_ok<T>(
        mut self,
        mut check: impl AsyncFnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        loop {
            let error = match check().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            self.pause(error).await?;
        }
    }

    /// Like [`Self::until_ok`], but blocks the thread. It reads no clock: only the pauses count
    /// towards a time limit, and the attempts do not.
    #[expect(clippy::disallowed_methods, reason = "this is for callers that block anyway")]
    pub fn blocking_until_ok<T>(
        mut self,
        mut check: impl FnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let interval = self.interval.unwrap_or(LONG_INTERVAL);
        loop {
            let error = match check() {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };

            let is_over = match self.limit {
                Limit::Time(limit) => interval * self.pauses >= limit,
                Limit::Pauses(count) => self.pauses >= count,
            };
            if is_over {
                return Err(self.failure_after(error));
            }

            self.pauses += 1;
            std::thread::sleep(interval);
        }
    }

    /// Pauses after an attempt that saw `observation`. This is for a check that does not fit in a
    /// closure, such as one that tells fatal errors from observations, or one in a spawned task,
    /// where the compiler often cannot prove that an async closure is `Send`.
    ///
    /// Fails at the limit, with `observation` in the message.
    pub async fn pause(&mut self, observation: impl Display) -> anyhow::Result<()> {
        if self.sleep(LONG_INTERVAL).await { Ok(()) } else { Err(self.failure_after(observation)) }
    }

    /// Sleeps until the next attempt is due. Returns false if no attempt is left.
    async fn sleep(&mut self, default_interval: Duration) -> bool {
        let interval = self.interval.unwrap_or(default_interval);
        match self.limit {
            Limit::Pauses(count) if self.pauses >= count => return false,
            Limit::Pauses(_) => {
                self.pauses += 1;
                tokio::time::sleep(interval).await;
            }
            Limit::Time(_) if self.is_overdue => return false,
            Limit::Time(limit) => {
                let deadline =
                    self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)));
                self.is_overdue = tokio::select! {
                    biased;
                    () = deadline.as_mut() => true,
                    () = tokio::time::sleep(interval) => false,
                };
            }
        }
        true
    }

    /// Returns the message of a wait that has reached its limit.
    fn failure(&self) -> String {
        let description = &self.description;
        match self.limit {
            Limit::Time(limit) => format!("waited {limit:?} in vain: {description}"),
            Limit::Pauses(count) => format!("waited {count} pauses in vain: {description}"),
        }
    }

    /// Returns the error of a wait whose last attempt saw `observation`.
    fn failure_after(&self, observation: impl Display) -> anyhow::Error {
        anyhow!("{}; last seen: {observation:#}", self.failure())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::bail;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_wait_returns_the_first_value() {
        let mut values = [None, None, Some(3), Some(4)].into_iter();
        assert_eq!(Wait::new("a value").assert_some(|| values.next().flatten()).await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_has_the_description_and_what_the_attempt_at_the_limit_saw() {
        let mut attempts = 0;
        let wait = Wait::new("a leader").within(5 * SECOND).every(2 * SECOND);
        let result: anyhow::Result<()> = wait
            .until_ok(async || {
                attempts += 1;
                bail!("attempt {attempts}")
            })
            .await;

        let message = result.unwrap_err().to_string();
        assert_eq!(message, "waited 5s in vain: a leader; last seen: attempt 4");
    }

    #[tokio::test(start_paused = true)]
    async fn a_limit_of_pauses_ignores_the_time() {
        let mut attempts = 0;
        let wait = Wait::new("a leader").pauses_max(3).every(LIMIT);
        let result = wait
            .until(|| {
                attempts += 1;
                false
            })
            .await;

        assert_eq!(result.unwrap_err().to_string(), "waited 3 pauses in vain: a leader");
        assert_eq!(attempts, 4);
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_of_a_condition_ends_the_wait() {
        let result = Wait::here().try_until(async || bail!("no such file")).await;
        assert_eq!(result.unwrap_err().to_string(), "no such file");
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "the condition at ops/lab/wait/src/lib.rs")]
    async fn an_assertion_panics_at_the_limit() {
        Wait::here().every(SECOND).assert(|| false).await;
    }

    #[test]
    fn a_blocking_wait_counts_its_pauses() {
        let mut attempts = 0;
        let wait = Wait::new("a file").within(2 * SHORT_INTERVAL).every(SHORT_INTERVAL);
        let result: anyhow::Result<()> = wait.blocking_until_ok(|| {
            attempts += 1;
            bail!("attempt {attempts}")
        });

        let message = result.unwrap_err().to_string();
        assert_eq!(message, "waited 20ms in vain: a file; last seen: attempt 3");
        assert_eq!(Wait::here().blocking_until_ok(|| Ok(7)).unwrap(), 7);
    }
}
