//! The progress of a rollout, as the API reports it.

use crate::freeze::name_some;
use crate::message::Message;
use crate::staging::Promotion;
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::id::AutomationId;
use saltern_wire::plan::PlanId;
use saltern_wire::{JobId, LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The [`RolloutMinion::detail`] of a minion that has exceeded the rollout's time limit.
pub const OVERDUE: &str = "was still applying states at the time limit";

/// A rollout as it appears in a list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutSummary {
    /// The id of the rollout.
    pub id: JobId,
    /// The plan that the rollout applies.
    pub plan: PlanId,
    /// The target expression of the plan.
    pub target: String,
    /// The operator who started the rollout.
    pub user: String,
    /// The cluster time at which the rollout was started.
    pub started: LogicalTime,
    /// The cluster time at which the rollout began its current stage, such as the wait for an
    /// approval.
    pub since: LogicalTime,
    /// The cluster time at which the rollout ended. Null while it is in progress.
    pub ended: Option<LogicalTime>,
    /// The status of the rollout.
    pub status: RolloutStatus,
    /// The number of the current wave, or of the last one that was begun. The first wave is 1.
    pub wave: u32,
    /// The number of waves.
    pub wave_count: u32,
    /// The number of minions in the rollout.
    pub minions: u32,
    /// The number of minions that have started to apply the plan, and have not refused it.
    pub changed: u32,
    /// The number of minions that count against the budget.
    pub failed: u32,
    /// The number of minions that were skipped because they were absent or frozen.
    pub skipped: u32,
    /// The number of failed minions at which the rollout stops.
    pub budget: u32,
    /// The number of minions from which the rollout keeps automatic state runs away.
    pub frozen: u32,
    /// The reason why the rollout was stopped or killed. Null if it was not.
    pub stop: Option<Stop>,
    /// The condition that the rollout waits for. Null once it has ended.
    pub waiting_for: Option<RolloutWait>,
}

/// A rollout with its options, waves and minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutView {
    /// The status and the totals.
    #[serde(flatten)]
    pub summary: RolloutSummary,
    /// The number of minions that may be changed at the same time.
    pub concurrency: u32,
    /// The time for which a minion's health checks must keep passing, in milliseconds.
    pub healthy_for_ms: u64,
    /// The time between a wave and the second check of all changed minions, in milliseconds.
    pub soak_ms: u64,
    /// The time after which a changed minion that is offline counts as failed, in milliseconds.
    pub timeout_ms: u64,
    /// The time after which a minion that is still applying states counts as failed, in
    /// milliseconds. It is 0 if there is no limit.
    #[serde(default)]
    pub time_limit_ms: u64,
    /// The time within which a changed minion must make a new connection to a master, or else undo
    /// its run, in milliseconds. It is 0 if the rollout is not guarded.
    #[serde(default)]
    pub confirm_within_ms: u64,
    /// Whether a minion undoes its run of the plan if a state or a health check fails in it.
    #[serde(default)]
    pub undo_on_failure: bool,
    /// The scheme, host and port of the URL that is checked after each wave. The rest is hidden,
    /// because it may contain a password.
    pub check_site: Option<String>,
    /// The result of promoting the plan's staged revisions, if the rollout has succeeded with any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Promotion>,
    /// Whether each wave after the first waits for an operator's approval.
    pub approve: bool,
    /// The maintenance window outside of which no minion starts.
    pub window: Option<AutomationId>,
    /// The steps that the changed minions take if the rollout fails, in order.
    #[serde(default)]
    pub back_to: Vec<RollbackTarget>,
    /// The waves, in order.
    pub waves: Vec<WaveView>,
    /// The plan's targets that have no usable plan. They are frozen, but are in no wave.
    pub unplanned: Vec<MinionId>,
    /// Conditions that the operator should know about.
    pub notices: Vec<String>,
}

/// The waves that a request would have if it were started now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutPreview {
    /// The plan that the rollout would apply.
    pub plan: PlanId,
    /// The number of failed minions at which the rollout would stop.
    pub budget: u32,
    /// The number of minions that could be changed at the same time.
    pub concurrency: u32,
    /// The time within which a changed minion must make a new connection to a master, or else undo
    /// its run, in milliseconds. It is 0 if the rollout is not guarded.
    #[serde(default)]
    pub confirm_within_ms: u64,
    /// Whether a minion undoes its run of the plan if a state or a health check fails in it.
    #[serde(default)]
    pub undo_on_failure: bool,
    /// The ids of the minions in each wave, sorted.
    pub waves: Vec<Vec<MinionId>>,
    /// The plan's targets that have no usable plan. They would be frozen, but in no wave.
    pub unplanned: Vec<MinionId>,
    /// The steps that the changed minions would take if the rollout failed, in order.
    #[serde(default)]
    pub back_to: Vec<RollbackTarget>,
    /// Conditions that the operator should know about, such as minions that are frozen or offline.
    pub notices: Vec<String>,
}

/// One step of a rollback: the states and the pillar that some minions go back to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RollbackTarget {
    /// The ids of the minions that take the step if they have been changed, sorted.
    pub minions: Vec<MinionId>,
    /// The revisions of the state tree. Its other environments stay as they were in the plan.
    pub files: BTreeMap<Environment, ObjectId>,
    /// The revisions of the pillar.
    pub pillar: BTreeMap<Environment, ObjectId>,
    /// The SLS that the step applies. If it is empty, the step selects the states as the plan does.
    pub sls: Vec<String>,
    /// The job of the step, once it has been opened.
    pub jid: Option<JobId>,
}

/// The status of a rollout.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum RolloutStatus {
    /// The rollout applies a wave, soaks, checks, or waits for its window.
    Running,
    /// An operator has paused the rollout.
    Paused,
    /// The next wave needs an operator's approval.
    AwaitingApproval,
    /// The rollout has stopped, and waits for the minions that are still applying the plan.
    Stopping,
    /// The rollout has stopped, and applies the earlier revision to the changed minions.
    RollingBack,
    /// All waves are done, and fewer minions have failed than the budget allows.
    Succeeded,
    /// The rollout has stopped. The changed minions keep the change, unless they have undone it.
    Stopped,
    /// The rollout has stopped, and every changed minion has passed all steps of its rollback, or
    /// has no steps and has undone the whole change.
    RolledBack,
    /// The rollout has stopped, and at least one changed minion lacks the earlier revision.
    RollbackFailed,
    /// An operator has ended the rollout.
    Killed,
}

/// The time at which a rollout was stopped, and the reason.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Stop {
    /// The cluster time from which no further minion could start.
    pub time: LogicalTime,
    /// The reason.
    pub reason: StopReason,
}

/// The reason why a rollout was stopped.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StopReason {
    /// As many minions have failed as the budget allows.
    Budget,
    /// Every minion of a wave that started to apply the plan has failed.
    UnhealthyWave,
    /// A minion has failed or stopped answering after it had passed its health checks.
    LateFailure,
    /// The check of the URL has failed with this message.
    Check(String),
    /// The named operator has killed the rollout.
    Killed(String),
    /// The rollout cannot continue, for example because its token was revoked. The field says why.
    Error(Message),
    /// The cluster was restored or recovered.
    Restored,
}

/// The condition that a rollout waits for. Each list has at most the first five minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutWait {
    /// The leader is about to take the next step.
    Leader,
    /// The rollout may not open its next job before other jobs have finished.
    OpenJobs,
    /// An operator has to resume the rollout.
    Resume {
        /// The operator who paused it.
        paused_by: String,
    },
    /// An operator has to approve the next wave.
    Approval {
        /// The number of that wave.
        wave: u32,
    },
    /// The maintenance window is closed, or closes too soon for a patch run with reboots.
    Window {
        /// The name of the window.
        name: AutomationId,
        /// The cluster time at which the window opens, if it is known.
        opens: Option<LogicalTime>,
    },
    /// Minions have not returned for a job.
    Minions {
        /// The job.
        jid: JobId,
        /// The purpose of the job.
        purpose: JobPurpose,
        /// The number of minions that are running the job, or may start it.
        count: u32,
        /// The first few of those minions.
        minions: Vec<MinionId>,
    },
    /// An operator has paused the rollout's current job.
    PausedJob {
        /// The job.
        jid: JobId,
    },
    /// The soak time is not over.
    Soak {
        /// The cluster time at which it ends.
        until: LogicalTime,
    },
    /// The leader is requesting the URL of the check.
    Url,
    /// The next host runs a master, and another such host has not finished its patch run.
    MasterHost {
        /// The job of the other host. It may belong to another rollout.
        jid: JobId,
    },
    /// The next host runs a master, so the cluster must be able to lose a voter.
    Voters,
}

/// The purpose of a job that a rollout opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobPurpose {
    /// Applies the plan to the minions of one wave, and runs their health checks.
    Apply,
    /// Runs the health checks of all changed minions after a wave's soak time.
    Check,
    /// Applies the earlier revision to the changed minions, and runs their health checks.
    Rollback,
}

/// One wave of a rollout.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WaveView {
    /// The number of the wave. The first one is 1.
    pub number: u32,
    /// The status of the wave.
    pub status: WaveStatus,
    /// The cluster time at which the wave's first job was opened.
    pub started: Option<LogicalTime>,
    /// The cluster time at which the wave had passed its checks, or the rollout was stopped in it.
    pub ended: Option<LogicalTime>,
    /// The job that applies the plan to the wave.
    pub jid: Option<JobId>,
    /// The job that checks all changed minions after the wave's soak time.
    pub check_jid: Option<JobId>,
    /// The operator who approved the wave.
    pub approved_by: Option<String>,
    /// The minions, sorted by id.
    pub minions: Vec<RolloutMinion>,
}

/// The status of one wave.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WaveStatus {
    /// The wave has not begun. If the rollout has ended, it never will.
    Pending,
    /// The wave's minions are applying the plan.
    Applying,
    /// The wave is in its soak time.
    Soaking,
    /// The changed minions, or the URL, are being checked.
    Checking,
    /// The wave has passed its checks.
    Done,
    /// All minions of the wave were offline or frozen, and no others could take their place.
    Skipped,
    /// The wave had passed its checks, but all of its changed minions have failed since.
    Failed,
    /// The rollout was stopped or killed in this wave.
    Stopped,
}

/// One minion of a rollout.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutMinion {
    /// The id of the minion.
    pub minion: MinionId,
    /// The minion's state.
    pub state: MinionState,
    /// Whether the minion counts against the budget. This stays true after a rollback.
    pub failed: bool,
    /// The job in which the minion failed, or else the one in which it last applied states.
    pub jid: Option<JobId>,
    /// One line about the failure, if the minion has failed or was not rolled back.
    pub detail: Option<String>,
}

/// The state of one minion in a rollout.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum MinionState {
    /// The minion has not started. If the rollout has ended, it never will.
    Pending,
    /// The minion is applying the plan, or running its health checks.
    Applying,
    /// The minion has applied the plan, and has passed every check so far.
    Healthy,
    /// A state or a health check has failed on the minion, or it has undone its run.
    Failed,
    /// The minion has started, and then stopped answering, exceeded the time limit or was given up.
    /// It counts as failed.
    Lost,
    /// The minion was skipped, because it was offline at its turn.
    Absent,
    /// The minion was skipped, because it was frozen at its turn.
    Frozen,
    /// The minion is applying the earlier revision, or waits for its turn to do so.
    RollingBack,
    /// The minion has applied the earlier revision, and has passed its health checks.
    RolledBack,
    /// The minion failed a step of the rollback, was skipped in one, or has nothing to go back to.
    NotRolledBack,
}

impl RolloutStatus {
    /// All statuses.
    pub const ALL: [Self; 10] = [
        Self::Running,
        Self::Paused,
        Self::AwaitingApproval,
        Self::Stopping,
        Self::RollingBack,
        Self::Succeeded,
        Self::Stopped,
        Self::RolledBack,
        Self::RollbackFailed,
        Self::Killed,
    ];

    /// Returns the status as JSON and event tags write it, such as `rolled_back`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::AwaitingApproval => "awaiting_approval",
            Self::Stopping => "stopping",
            Self::RollingBack => "rolling_back",
            Self::Succeeded => "succeeded",
            Self::Stopped => "stopped",
            Self::RolledBack => "rolled_back",
            Self::RollbackFailed => "rollback_failed",
            Self::Killed => "killed",
        }
    }

    /// Returns whether the rollout will take no further step.
    pub fn has_ended(self) -> bool {
        matches!(
            self,
            Self::Succeeded
                | Self::Stopped
                | Self::RolledBack
                | Self::RollbackFailed
                | Self::Killed
        )
    }
}

impl fmt::Display for RolloutStatus {
    /// Formats the status as words, such as `rolled back`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&self.as_str().replace('_', " "))
    }
}

impl fmt::Display for WaveStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            Self::Pending => "pending",
            Self::Applying => "applying",
            Self::Soaking => "soaking",
            Self::Checking => "checking",
            Self::Done => "done",
            Self::Skipped => "skipped",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
        })
    }
}

impl fmt::Display for MinionState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            Self::Pending => "pending",
            Self::Applying => "applying",
            Self::Healthy => "healthy",
            Self::Failed => "failed",
            Self::Lost => "lost",
            Self::Absent => "absent",
            Self::Frozen => "frozen",
            Self::RollingBack => "rolling back",
            Self::RolledBack => "rolled back",
            Self::NotRolledBack => "not rolled back",
        })
    }
}

impl fmt::Display for RollbackTarget {
    /// Formats the step as `web-1, web-2 to files/base 1a2b3c4d5e6f, pillar/base 0c32494da63b`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut revisions = Vec::new();
        for (tree, commits) in [("files", &self.files), ("pillar", &self.pillar)] {
            for (environment, commit) in commits {
                revisions.push(format!("{tree}/{environment} {}", commit.short()));
            }
        }

        write!(out, "{} to {}", name_some(&self.minions), name_some(&revisions))?;
        if self.sls.is_empty() { Ok(()) } else { write!(out, " (SLS {})", name_some(&self.sls)) }
    }
}

impl fmt::Display for RolloutWait {
    /// Formats the condition as a phrase that can follow "waiting for".
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => write!(out, "the leader to take the next step"),
            Self::OpenJobs => write!(out, "other jobs to finish, because too many are open"),
            Self::Resume { paused_by } => {
                write!(out, "an operator to resume it (paused by {paused_by})")
            }
            Self::Approval { wave } => write!(out, "an operator to approve wave {wave}"),
            Self::Window { name, opens: None } => write!(out, "window {name}"),
            Self::Window { name, opens: Some(opens) } => {
                write!(out, "window {name}, which opens at {}", opens.to_the_second())
            }
            Self::Minions { purpose, count, minions, .. } => {
                write!(out, "{}", name_some(minions))?;
                let others = (*count as usize).saturating_sub(minions.len());
                if others > 0 {
                    write!(out, " and {others} more")?;
                }
                out.write_str(match purpose {
                    JobPurpose::Apply => " to apply the plan and pass the health checks",
                    JobPurpose::Check => " to pass the health checks again",
                    JobPurpose::Rollback => " to apply the earlier revision",
                })
            }
            Self::PausedJob { jid } => write!(out, "an operator to resume job {jid}"),
            Self::Soak { until } => {
                write!(out, "the end of the soak time at {}", until.to_the_second())
            }
            Self::Url => write!(out, "the check of its URL"),
            Self::MasterHost { jid } => {
                write!(out, "the host of another master to finish job {jid}")
            }
            Self::Voters => write!(
                out,
                "the cluster to be able to lose a voter, because the next host runs a master"
            ),
        }
    }
}
