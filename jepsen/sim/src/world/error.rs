//! How a simulated run ends early.

use std::time::Duration;

/// Why a run did not come to its end.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A machine could not be made.
    #[error("seed {seed}: the simulation cannot begin: {cause}")]
    Setup {
        /// The seed.
        seed: u64,
        /// What failed.
        cause: String,
    },
    /// Software on a machine ended by itself.
    #[error("seed {seed}, after {at:?}: {cause}")]
    Software {
        /// The seed.
        seed: u64,
        /// When.
        at: Duration,
        /// What it said.
        cause: String,
    },
    /// Something panicked, which no input may bring about.
    #[error("seed {seed}, after {at:?}: {cause}")]
    Panicked {
        /// The seed.
        seed: u64,
        /// When.
        at: Duration,
        /// The first panic and its place.
        cause: String,
    },
    /// The cluster did not come together.
    #[error("seed {seed}: {what} did not happen within {within:?}")]
    Stuck {
        /// The seed.
        seed: u64,
        /// What was waited for.
        what: &'static str,
        /// How long.
        within: Duration,
    },
    /// A master's tables could not be read at the end.
    #[error("seed {seed}: {master} cannot be read: {cause}")]
    Read {
        /// The seed.
        seed: u64,
        /// Which.
        master: String,
        /// What it said.
        cause: String,
    },
}
