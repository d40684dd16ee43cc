//! Runs long computations of callers on a few blocking threads, which the callers get in turn.
//!
//! **Invariants.** A computation keeps its place until it ends, even if its caller has stopped
//! waiting. So a caller that sets short deadlines cannot start more of them than there are places.

use super::semaphore::{FairSemaphore, QueueFull};
use saltern_wire::api::{ApiError, ApiErrorCode};
use tokio::runtime::Handle;

/// Computations at one time. Each may hold the memory of one target's budget.
const PLACES: usize = 4;

/// Computations of one caller that may wait.
const WAITING_MAX: usize = 256;

/// A pool of places for long computations. Cloning is cheap and shares the places.
#[derive(Clone)]
pub struct FairWorkers {
    places: FairSemaphore<String>,
    runtime: Option<Handle>,
}

/// Why a computation has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotRun {
    /// The caller's queue is full.
    #[error(transparent)]
    Full(#[from] QueueFull),
    /// The runtime is shutting down.
    #[error("this master is stopping: ask another one")]
    Stopped,
}

impl From<NotRun> for ApiError {
    fn from(error: NotRun) -> Self {
        Self::new(ApiErrorCode::Busy, error.to_string())
    }
}

impl FairWorkers {
    /// Creates a pool on the blocking threads of `runtime`. Without one, as in the simulation, work
    /// runs in the caller's task.
    pub fn new(runtime: Option<Handle>) -> Self {
        Self { places: FairSemaphore::new(PLACES, WAITING_MAX), runtime }
    }

    /// Runs `work` when it is the turn of `caller`. If the future is dropped before that, `work`
    /// never runs.
    pub async fn run<T: Send + 'static>(
        &self,
        caller: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotRun> {
        let place = self.places.enter(caller.to_owned()).await?;
        let Some(runtime) = &self.runtime else { return Ok(work()) };

        let working = runtime.spawn_blocking(move || {
            let _place = place;
            work()
        });
        working.await.map_err(|_| NotRun::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn work_keeps_its_place_after_its_caller_has_left() {
        let workers = FairWorkers::new(Some(Handle::current()));
        let mut releases = Vec::new();
        for _ in 0..PLACES {
            let (release, released) = mpsc::channel::<()>();
            let abandoned = std::pin::pin!(workers.run("a", move || released.recv()));
            assert!(futures::poll!(abandoned).is_pending());
            releases.push(release);
        }

        assert!(futures::poll!(Box::pin(workers.places.enter("b".into()))).is_pending());

        releases.pop();
        assert_eq!(workers.run("b", || 7).await, Ok(7));
    }
}
