//! The permit that a pillar rendering needs to use a worker process, a CPU and a lot of memory. A
//! rendering releases it while it waits for an external server.

use saltern_system::lock::PrivateMutex;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;

/// A pillar rendering's permit under the limit on renderings that compute at the same time. It can
/// be released temporarily while the rendering waits for an external source.
pub(crate) struct RenderPermit {
    permit: PrivateMutex<Option<OwnedSemaphorePermit>>,
    /// The permit after `hold` was called. It stays here until the rendering finishes.
    held: PrivateMutex<Vec<OwnedSemaphorePermit>>,
}

impl RenderPermit {
    pub(crate) fn new(permit: Option<OwnedSemaphorePermit>) -> Self {
        Self { permit: PrivateMutex::new(permit), held: PrivateMutex::default() }
    }

    /// Keeps the permit until the rendering finishes, even while it waits.
    pub(crate) fn hold(&self) {
        let permit = self.permit.lock().take();
        self.held.lock().extend(permit);
    }

    /// Releases the permit while `wait` runs, then blocks until it gets a permit again. After
    /// `hold`, this only runs `wait`.
    pub(crate) fn yield_during<T>(&self, runtime: &Handle, wait: impl FnOnce() -> T) -> T {
        let mut permit = self.permit.lock();
        let semaphore = permit.take().map(|released| Arc::clone(released.semaphore()));
        let result = wait();
        *permit = semaphore.and_then(|semaphore| runtime.block_on(semaphore.acquire_owned()).ok());
        result
    }
}
