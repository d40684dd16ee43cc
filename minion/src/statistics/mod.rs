//! Samples the host's statistics, and keeps the rows until the masters have them (ADR 86).
//!
//! ```text
//!   Sampler ─▶ columns ─▶ row ─┬─▶ backlog ◀─▶ spool (only while rows wait)
//!                              │      └─▶ Call::Statistics
//!                              └─▶ newest ─▶ the beacon `statistic`, and `statistics.sample`
//! ```
//!
//! - `timing` decides when to sample.
//! - `columns` maintains the schema, and turns a sample into a row.
//! - `backlog` decides which rows to send, and `spool` stores those that have to wait.
//! - `newest` shares the newest row with readers outside of the agent's loop.
//!
//! **Invariants.** Statistics never delay a job or its return, never use the disk reserve, and
//! never make the minion leave a master. A minion whose rows are acknowledged in time writes
//! nothing to disk for them. A minion without a [`Sampler`] has no timer and draws no random number
//! for statistics.
//!
//! The minion keeps no history. Masters do.

mod backlog;
mod columns;
mod newest;
mod spool;
#[cfg(test)]
mod tests;
mod timing;

pub use saltern_collectors::Sample;

pub(crate) use backlog::{Backlog, Moment};
pub(crate) use columns::Columns;
pub(crate) use newest::{NewestRow, SAMPLE_FUNCTION, SampledRow, sample_locally};
pub(crate) use timing::{Timing, host_hash};

use saltern_collectors::Collectors;

/// A source of the statistics of a host.
#[async_trait::async_trait]
pub trait Sampler: Send + 'static {
    /// Reads the current value of each series, with the most important series first. A source that
    /// fails is named in the sample's problems.
    async fn sample(&mut self) -> Sample;
}

#[async_trait::async_trait]
impl Sampler for Collectors {
    async fn sample(&mut self) -> Sample {
        Collectors::sample(self).await
    }
}
