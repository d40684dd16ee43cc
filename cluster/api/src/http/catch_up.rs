//! Brings this master up to date for callers that are not authenticated yet.
//!
//! A token or a login that this master does not know may just have been created on another master.
//! Any stranger can present such a token, so only one catch-up runs at a time. All requests that
//! arrive in the meantime share the next one.

use saltern_consensus::replica::Replica;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The maximum time that a request waits for a catch-up. It allows for an election, because the
/// leader may have died right after it committed a login.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The catch-ups of one master, which are numbered from 1.
pub(super) struct CatchUps {
    /// The single permit to run a catch-up.
    turn: Semaphore,
    last_started: AtomicU64,
    last_succeeded: AtomicU64,
}

impl CatchUps {
    pub(super) fn new() -> Self {
        Self { turn: Semaphore::new(1), last_started: 0.into(), last_succeeded: 0.into() }
    }

    /// Waits until `replica` has applied everything that was committed before this call. Returns
    /// `false` if no majority confirms that in time.
    pub(super) async fn wait(&self, replica: &dyn Replica) -> bool {
        // A catch-up that is already running may miss the newest entries.
        let too_early = self.last_started.load(Ordering::SeqCst);

        let waiting = async {
            let _turn = self.turn.acquire().await;
            if self.last_succeeded.load(Ordering::SeqCst) > too_early {
                return true;
            }

            let number = self.last_started.fetch_add(1, Ordering::SeqCst) + 1;
            let succeeded = replica.confirm(TIMEOUT).await.is_ok();
            if succeeded {
                self.last_succeeded.store(number, Ordering::SeqCst);
            }
            succeeded
        };
        tokio::time::timeout(TIMEOUT, waiting).await.unwrap_or(false)
    }
}
