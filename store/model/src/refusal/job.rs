//! The refusals of commands on jobs or saved jobs.

use super::RefusalKind;
use crate::batch::GIVEN_UP_MINIONS_MAX;
use crate::saved_command::{SAVED_COMMANDS_MAX, SaveCommandError};
use saltern_wire::limits::{FUNCTION_NAME_BYTES_MAX, JOB_BYTES_MAX};
use saltern_wire::peer::OPEN_JOBS_MAX;
use saltern_wire::time::human_millis;
use saltern_wire::{ClusterId, JobId, MasterId, MinionId};
use serde::{Deserialize, Serialize};

/// The reason why a command on jobs or saved jobs is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum JobRefusal {
    #[error(
        "the cluster has reached its limit of open jobs (open_jobs_max is {max}); wait for jobs to \
         finish, or find them with `saltern job list --active` and kill some"
    )]
    TooManyOpen { max: u32 },
    #[error(
        "this token has used up its quota of open jobs ({open} open; the rest of open_jobs_max, \
         {max}, is reserved for other users); wait for its jobs to finish, or stop some with \
         `saltern job kill`"
    )]
    TokenShareUsed { open: u32, max: u32 },
    #[error("cannot decode the submitted job; this is a bug")]
    Undecodable,
    #[error(
        "minion {minion} already has {OPEN_JOBS_MAX} open jobs on its peers; wait for them, or \
         find them with `saltern job list --active` and kill some"
    )]
    TooManyOfPeer { minion: MinionId },
    #[error(
        "peer calls have used up their share of open jobs (open_jobs_max is {max}); wait for jobs \
         to finish, or raise the setting"
    )]
    PeerShareUsed { max: u32 },
    #[error(transparent)]
    InvalidSavedCommand(SaveCommandError),
    #[error(
        "invalid batch size {size}; specify at least 1 minion, or a percentage above 0% and up to \
         100%"
    )]
    InvalidBatchSize { size: String },
    #[error(
        "the batch wait of {} exceeds the limit of 1 day; specify a shorter --batch-wait",
        human_millis(*wait_ms)
    )]
    BatchWaitTooLong { wait_ms: u64 },
    #[error(
        "invalid time limit of {} for a minion to claim its slot in the batch; specify a --queue \
         between 1 ms and 7 days",
        human_millis(*timeout_ms)
    )]
    InvalidSlotTimeout { timeout_ms: u64 },
    #[error(
        "cannot pause or resume job {jid}: it was not started with --batch; to stop it, run \
         `saltern job kill {jid}`"
    )]
    NotBatched { jid: JobId },
    #[error(
        "cannot pause or resume job {jid}: it was stopped, and is not sent to any more minions"
    )]
    Stopped { jid: JobId },
    #[error(
        "job {jid} not found: it never existed, or its record has been purged; see `saltern job \
         list`"
    )]
    NotFound { jid: JobId },
    #[error("job {jid} has already finished on every minion")]
    Finished { jid: JobId },
    #[error("job {jid} not found; see `saltern job list`")]
    NotOpen { jid: JobId },
    #[error("the batch flag of job {jid} contradicts its batch settings; this is a bug")]
    ContradictoryBatch { jid: JobId },
    #[error(
        "state.deploy cannot run in batches, because offline minions would block the slots; use \
         `saltern plan`, then `saltern apply --batch`"
    )]
    BatchedDeployment,
    #[error(
        "the job has {bytes} bytes, which exceeds the limit of {JOB_BYTES_MAX}; pass smaller \
         arguments"
    )]
    TooLarge { bytes: usize },
    #[error(
        "job {jid} was created for cluster {created_for}, but this is cluster {cluster}; submit it \
         again"
    )]
    OtherCluster { jid: JobId, created_for: ClusterId, cluster: ClusterId },
    #[error(
        "master {master}, which received job {jid}, is not a member of the cluster; submit the job \
         to another master"
    )]
    UnknownMaster { master: MasterId, jid: JobId },
    #[error(
        "invalid function name: it has {bytes} bytes, but must have 1 to {FUNCTION_NAME_BYTES_MAX}"
    )]
    InvalidFunctionName { bytes: usize },
    #[error("a job with id {jid} already exists; submit the job again to get a new id")]
    Exists { jid: JobId },
    #[error(
        "job {jid} was signed before a jump of the masters' clocks was confirmed; submit it again"
    )]
    SignedBeforeConfirmation { jid: JobId },
    #[error("saved job {name} not found; see `saltern job saved list`")]
    SavedCommandNotFound { name: String },
    #[error("a saved job is already called {name}; choose another name, or replace it")]
    SavedCommandExists { name: String },
    #[error(
        "the cluster has reached the limit of {SAVED_COMMANDS_MAX} saved jobs; delete unused \
         ones with `saltern job saved delete`"
    )]
    TooManySavedCommands,
    #[error("a scheduled run must target only the minion that reports it; this is a bug")]
    ScheduledRunForOthers,
    #[error("too many jobs are open to record a scheduled run; the minion retries later")]
    NoRoomForScheduledRun,
    #[error("the files have changed since a scheduled run was reported; the minion retries")]
    ScheduledRunOutdated,
    #[error("cannot give up on {count} minions at once; name 1 to {GIVEN_UP_MINIONS_MAX}")]
    GiveUpCount { count: usize },
    #[error(
        "cannot give up on {minion}, because job {jid} does not wait for it; see `saltern job why \
         {jid}`"
    )]
    NotAwaited { jid: JobId, minion: MinionId },
}

impl JobRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::Undecodable
            | Self::InvalidSavedCommand(_)
            | Self::InvalidBatchSize { .. }
            | Self::BatchWaitTooLong { .. }
            | Self::InvalidSlotTimeout { .. }
            | Self::ContradictoryBatch { .. }
            | Self::BatchedDeployment
            | Self::GiveUpCount { .. }
            | Self::OtherCluster { .. }
            | Self::InvalidFunctionName { .. }
            | Self::ScheduledRunForOthers => RefusalKind::Invalid,
            Self::NotFound { .. } | Self::NotOpen { .. } | Self::SavedCommandNotFound { .. } => {
                RefusalKind::NotFound
            }
            Self::NotBatched { .. }
            | Self::Stopped { .. }
            | Self::Finished { .. }
            | Self::NotAwaited { .. }
            | Self::Exists { .. }
            | Self::SignedBeforeConfirmation { .. }
            | Self::SavedCommandExists { .. }
            | Self::TooManySavedCommands
            | Self::ScheduledRunOutdated => RefusalKind::Conflict,
            Self::TooManyOpen { .. }
            | Self::TokenShareUsed { .. }
            | Self::TooManyOfPeer { .. }
            | Self::PeerShareUsed { .. }
            | Self::TooLarge { .. }
            | Self::UnknownMaster { .. }
            | Self::NoRoomForScheduledRun => RefusalKind::Limit,
        }
    }
}
