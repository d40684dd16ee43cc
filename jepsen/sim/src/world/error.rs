//! The errors that end a simulation run early.

use std::time::Duration;

/// The reason why a simulation run did not reach its end.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A machine could not be created or could not join the cluster.
    #[error("seed {seed}: the simulation cannot begin: {cause}")]
    Setup {
        /// The seed.
        seed: u64,
        /// A description of the failure.
        cause: String,
    },
    /// A machine's software exited unexpectedly.
    #[error("seed {seed}, after {at:?}: {cause}")]
    Software {
        /// The seed.
        seed: u64,
        /// The simulated time of the exit.
        at: Duration,
        /// The software's error message.
        cause: String,
    },
    /// The run panicked. No input may cause that, so it is always a bug.
    #[error("seed {seed}, after {at:?}: {cause}")]
    Panicked {
        /// The seed.
        seed: u64,
        /// The simulated time of the panic.
        at: Duration,
        /// The message and location of the first panic.
        cause: String,
    },
    /// The cluster did not reach a required condition in time.
    #[error("seed {seed}: {what} did not happen within {within:?}")]
    Stuck {
        /// The seed.
        seed: u64,
        /// A description of the condition.
        what: &'static str,
        /// The time limit, in simulated time.
        within: Duration,
    },
    /// A master's tables could not be read at the end.
    #[error("seed {seed}: {master} cannot be read: {cause}")]
    Read {
        /// The seed.
        seed: u64,
        /// The master's name.
        master: String,
        /// The store's error message.
        cause: String,
    },
}
