//! The right to use a worker, a processor and much memory, which a rendering gives up while it
//! waits for a server.

use parking_lot::Mutex;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;

pub(crate) struct Turn {
    permit: Mutex<Option<OwnedSemaphorePermit>>,
    /// Where the permit goes once it is not to be given up any more.
    held: Mutex<Vec<OwnedSemaphorePermit>>,
}

impl Turn {
    pub(crate) fn new(permit: Option<OwnedSemaphorePermit>) -> Self {
        Self { permit: Mutex::new(permit), held: Mutex::default() }
    }

    /// Keeps it to the end, also while waiting.
    pub(crate) fn hold(&self) {
        let permit = self.permit.lock().take();
        self.held.lock().extend(permit);
    }

    /// Leaves the turn to others during `wait`, and blocks until it has one again.
    pub(crate) fn yield_during<T>(&self, runtime: &Handle, wait: impl FnOnce() -> T) -> T {
        let mut permit = self.permit.lock();
        let turns = permit.take().map(|given_up| Arc::clone(given_up.semaphore()));
        let result = wait();
        *permit = turns.and_then(|turns| runtime.block_on(turns.acquire_owned()).ok());
        result
    }
}
