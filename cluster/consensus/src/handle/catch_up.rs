//! Brings this master up to date before it decides a write.
//!
//! A write often depends on the local tables: a glob is resolved to keys, or a name to an id. A
//! master that lags would decide on data that the majority has long replaced.

use super::{Consensus, ProposeError};
use crate::admission::rejections::Reason;
use crate::space::SpaceLevel;
use std::time::Duration;

/// The time for which a write waits for a master that has a quorum, but lags. The client then does
/// better to try another master.
const LAG_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval at which a waiting write checks whether the quorum is lost. A master that has just
/// resumed receives a message from its leader within this time.
const QUORUM_POLL: Duration = Duration::from_millis(150);

impl Consensus {
    /// Waits until this master has applied every write that any master acknowledged before this
    /// call. Concurrent callers share one ReadIndex, and no clock is trusted.
    ///
    /// Waits through an election, but for no longer than `timeout`. Fails like [`Self::propose`],
    /// except that nothing was written, so the error is never `Unknown`.
    pub async fn catch_up_for_write(&self, timeout: Duration) -> Result<(), ProposeError> {
        self.require_room_for_entries()?;

        let timeout = LAG_TIMEOUT.max(self.quorum_grace_period()).min(timeout);
        let result = tokio::select! {
            biased;
            confirmed = self.confirm(timeout) => confirmed.map(drop),
            () = self.wait_for_lost_quorum() => Err(ProposeError::NoQuorum),
        };

        if result == Err(ProposeError::NoQuorum) {
            self.0.rejections.count_rejection(Reason::NoQuorum);
        }
        result.map_err(|error| self.blame_exhausted_disk(error))
    }

    /// Fails if this master's disk is exhausted. It then accepts no log entries, and would never
    /// apply another one. The caller may succeed on another master.
    pub(super) fn require_room_for_entries(&self) -> Result<(), ProposeError> {
        if self.space().level() != SpaceLevel::Exhausted {
            return Ok(());
        }

        self.space().count_refusal();
        Err(ProposeError::NoDiskSpace(Box::new(self.space().disk_space())))
    }

    /// Waits until the quorum has been missing for longer than an election takes.
    async fn wait_for_lost_quorum(&self) {
        loop {
            tokio::time::sleep(QUORUM_POLL).await;
            if self.is_quorum_lost() {
                return;
            }
        }
    }
}
