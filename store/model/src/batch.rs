//! The rules and the progress of batch jobs. [`saltern_wire::batch`] explains the stages that each
//! minion goes through.

use saltern_wire::LogicalTime;
use saltern_wire::batch::BatchSize;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum time that a batch slot may stay empty after its minion has finished, in milliseconds
/// (one day).
pub const WAIT_MS_MAX: u64 = 24 * 3600 * 1000;

/// The maximum duration of a batch job from its first offer to its last, in milliseconds.
///
/// This is one week, the longest that any job may wait for a minion. The job expires for minions
/// that have not been offered it by then.
pub const BATCH_DURATION_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// The final part of a batch slot's timeout, in milliseconds, during which the job is no longer
/// offered to the minion that the slot is reserved for.
///
/// The margin gives a minion that got its offer in time the chance to claim its slot, even across a
/// Raft election. A claim after the timeout is denied, so the batch size is never exceeded,
/// whatever this margin is.
pub const OFFER_CUTOFF_MS: u64 = 10_000;

/// The maximum number of minions that one `saltern job give-up` can name. Their ids have to fit
/// into one log entry.
pub const GIVEN_UP_MINIONS_MAX: usize = 1000;

/// The rules by which a batch job is handed out to its minions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BatchPolicy {
    /// The number of minions that may run the job at the same time.
    pub size: BatchSize,
    /// The time that a slot stays empty after its minion has finished, in milliseconds. At most one
    /// day.
    #[serde(default)]
    pub wait_ms: u64,
    /// Whether the batch stops as soon as one minion fails.
    #[serde(default)]
    pub failhard: bool,
    /// The time that a slot stays reserved for a minion that has not accepted the job yet, in
    /// milliseconds (at least 1). The job is no longer offered during the last 10 seconds.
    pub slot_timeout_ms: u64,
    /// Whether a minion gets its slot only after all earlier ordered jobs of the same reactor rule
    /// have ended for that minion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ordered: bool,
}

impl BatchPolicy {
    /// Returns whether the job is a batch as Salt's users know it, which limits how many minions
    /// run it at once.
    ///
    /// Returns `false` for an ordered job with a size of 100 %. Such a job uses slots only to keep
    /// the jobs of its rule in order, and is not shown as a batch.
    pub fn limits_concurrency(&self) -> bool {
        !self.ordered || self.size != BatchSize::ALL
    }
}

/// The reason why a job is not offered to any more minions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EndReason {
    /// A minion failed, and the job has `failhard` set.
    Failhard,
    /// An operator killed the job.
    Killed,
    /// A rule had opened the job, and its environment was frozen or rolled back.
    Frozen,
    /// A rule had opened the job, and was then changed to `ordered: false`.
    Unordered,
}

/// The status of a job: whether it has been paused or stopped, by an operator or by its own batch
/// rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobStatus {
    /// Whether the job is paused. No further minion gets a slot while it is.
    #[serde(default)]
    pub paused: bool,
    /// The time at which the cluster paused the job, because a minion that was running it became
    /// unreachable. It is absent if the job is not paused, or if an operator paused it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_by_cluster_at: Option<LogicalTime>,
    /// The reason why the job was stopped, if it was. No further minion will get a slot.
    #[serde(default)]
    pub end_reason: Option<EndReason>,
}

impl JobStatus {
    /// Returns the status of a job that is not paused, and was stopped for `end_reason`, if any.
    pub fn unpaused(end_reason: Option<EndReason>) -> Self {
        Self { end_reason, ..Self::default() }
    }
}

/// The options and the current progress of a batch job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BatchView {
    /// The batch options that the job was submitted with.
    #[serde(flatten)]
    pub policy: BatchPolicy,
    /// The number of minions that may run the job at the same time: `size` applied to the number of
    /// targeted minions.
    pub slots: u32,
    /// The number of minions that are still waiting for a slot.
    pub held: u32,
    /// The number of minions that have a slot: they have been offered the job, have accepted it or
    /// are running it.
    pub running: u32,
    /// The number of slots that are staying empty for `wait_ms` after their minion finished.
    pub cooling_down: u32,
    /// Whether the job has been paused or stopped.
    #[serde(flatten)]
    pub status: JobStatus,
}
