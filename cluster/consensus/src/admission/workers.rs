//! Runs long computations on a few blocking threads, which are shared fairly among callers.
//!
//! A computation holds its permit until it ends, even if its caller has stopped waiting. So a
//! caller that sets short deadlines cannot run more computations than there are permits.

use super::semaphore::{FairSemaphore, QueueFull};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_system::panic;
use tokio::runtime::Handle;

/// The maximum number of long computations that the worker pool runs at a time. It is small because
/// each may use the full memory allowance for matching a target expression against the minions.
const RUNNING_MAX: usize = 4;

/// The maximum number of computations that one caller may have waiting.
const WAITING_MAX: usize = 256;

/// A pool that runs a few long computations at a time, and serves its callers round-robin. Clones
/// are cheap and share the pool.
#[derive(Clone)]
pub struct FairWorkers {
    permits: FairSemaphore<String>,
    runtime: Option<Handle>,
}

/// The reason why the worker pool returned no result for a computation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WorkerPoolError {
    /// The caller's queue is full.
    #[error(transparent)]
    Full(#[from] QueueFull),
    /// The runtime is shutting down.
    #[error("this master is shutting down; try another master")]
    Stopped,
}

impl From<WorkerPoolError> for ApiError {
    fn from(error: WorkerPoolError) -> Self {
        Self::new(ApiErrorCode::Busy, error.to_string())
    }
}

impl FairWorkers {
    /// Creates a pool on the blocking threads of `runtime`. Without one, as in the simulation, work
    /// runs in the caller's task.
    pub fn new(runtime: Option<Handle>) -> Self {
        Self { permits: FairSemaphore::new(RUNNING_MAX, WAITING_MAX), runtime }
    }

    /// Waits in the queue of `caller` for a free worker, then runs `work` and returns its result.
    /// If the future is dropped while it waits, `work` never runs.
    ///
    /// Fails with `Full` if the caller has too many computations waiting. Fails with `Stopped` if
    /// the runtime is shutting down. A panic in `work` counts as one of the caller.
    pub async fn run<T: Send + 'static>(
        &self,
        caller: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WorkerPoolError> {
        let permit = self.permits.acquire(caller.to_owned()).await?;
        let Some(runtime) = &self.runtime else { return Ok(work()) };

        let task = panic::spawn_blocking_on(runtime, move || {
            let _permit = permit;
            work()
        });
        task.await.map_err(|_| WorkerPoolError::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn work_holds_its_permit_after_its_caller_has_stopped_waiting() {
        let workers = FairWorkers::new(Some(Handle::current()));
        let mut releases = Vec::new();
        for _ in 0..RUNNING_MAX {
            let (release, released) = mpsc::channel::<()>();
            let abandoned = std::pin::pin!(workers.run("a", move || released.recv()));
            assert!(futures::poll!(abandoned).is_pending());
            releases.push(release);
        }

        assert!(futures::poll!(Box::pin(workers.permits.acquire("b".into()))).is_pending());

        releases.pop();
        assert_eq!(workers.run("b", || 7).await, Ok(7));
    }
}
