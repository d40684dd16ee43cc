//! The interface through which the guard of a run learns whether its host can still be managed.
//! The minion implements it, because this crate knows neither the configuration nor the transport.

use std::path::PathBuf;
use std::time::Duration;

/// The time within which [`Prober::probe`] should return on a host that is cut off.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The guard's access to the minion and its masters. All methods block, and are called outside of
/// an async runtime.
pub trait Prober: Send + Sync {
    /// Stores what later probes compare with, and arranges that [`recover`](crate::recover) is
    /// called if this process dies or the host boots. The guard calls this before its first probe.
    ///
    /// Fails if that cannot be stored, or if the agent cannot be examined. The guard then retries.
    fn arm(&self) -> Result<(), ProbeFailure> {
        Ok(())
    }

    /// Checks that an agent which started now would reach a master, and that one is running.
    fn probe(&self) -> Result<(), ProbeFailure>;

    /// Renews whatever dates from before the run and could hide a fault from the next probes, such
    /// as an agent whose unit has changed. The guard calls this after the last change.
    fn expose_changes(&self) {}

    /// Returns the files and small directories without which the agent cannot start.
    fn essential_files(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Makes the agent run as it did at [`Self::arm`], with the configuration that is now on disk.
    /// Returns nothing if it already does.
    fn repair(&self) -> Vec<StepOutcome> {
        Vec::new()
    }

    /// Removes everything that [`Self::arm`] has set up. It may be called more than once.
    fn disarm(&self) {}
}

/// The words for a step of an undo: what it has done, or else what stays and why.
pub type StepOutcome = Result<String, String>;

/// The reason why a probe has not succeeded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProbeFailure {
    /// A master's address has answered that it has no time for a handshake, or the service manager
    /// is still starting the agent.
    #[error("the masters are too busy for a handshake, or the minion is still starting")]
    Busy,
    /// Any other reason, in lower case and on one line.
    #[error("{0}")]
    Failed(String),
}
