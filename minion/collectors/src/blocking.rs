//! Makes system calls that may never return, such as `statvfs` on the mount of a dead NFS server.
//!
//! Such a call cannot be cancelled. It gets a thread of its own, because tokio would wait for one
//! of its blocking threads at shutdown. While the call hangs, it is not repeated, so one thread
//! waits however long that takes.

use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The time after which a call counts as hanging. node_exporter waits as long for a mount.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(5);

/// A call that is repeated for each sample, unless the previous one still hangs.
pub(crate) struct BlockingCall<T> {
    /// The result of the call that has not returned in time.
    overdue: Option<oneshot::Receiver<T>>,
}

/// The reason why a blocking call has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BlockingError {
    #[error("it does not respond, and is left out until it does; check its server or device")]
    Hanging,
    #[error("cannot start a thread to read it: {0}")]
    Thread(#[from] std::io::Error),
}

impl<T> Default for BlockingCall<T> {
    fn default() -> Self {
        Self { overdue: None }
    }
}

impl<T: Send + 'static> BlockingCall<T> {
    /// Returns whether an earlier call has still not returned.
    pub fn is_hanging(&mut self) -> bool {
        let result = self.overdue.as_mut().map(oneshot::Receiver::try_recv);
        let is_hanging = matches!(result, Some(Err(TryRecvError::Empty)));
        if !is_hanging {
            self.overdue = None;
        }
        is_hanging
    }

    /// Runs `work` on a new thread, and returns its result.
    ///
    /// Fails after [`HANG_TIMEOUT`], or at once if an earlier call still hangs.
    pub async fn run(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingError> {
        if self.is_hanging() {
            return Err(BlockingError::Hanging);
        }

        let (sender, receiver) = oneshot::channel();
        std::thread::Builder::new().name("statistics".into()).spawn(move || {
            // The receiver is gone if the collectors were dropped in the meantime.
            let _ = sender.send(work());
        })?;

        let receiver = self.overdue.insert(receiver);
        let Ok(result) = tokio::time::timeout(HANG_TIMEOUT, receiver).await else {
            return Err(BlockingError::Hanging);
        };
        self.overdue = None;
        result.map_err(|error| std::io::Error::other(error).into())
    }
}
