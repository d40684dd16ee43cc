//! The refusals of commands on environments of files or minion binaries.

use super::RefusalKind;
use crate::environment::{ENVIRONMENTS_MAX, SOURCE_NAME_BYTES_MAX, SOURCES_MAX};
use crate::rollback::{describe_hold, files_command};
use saltern_wire::binary::BinaryError;
use saltern_wire::files::{Environment, ObjectId, SourceKind, TreeKind};
use saltern_wire::{LogicalTime, MasterId};
use serde::{Deserialize, Serialize};

/// The reason why a command on environments of files or minion binaries is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum FilesRefusal {
    #[error("{}", name.as_str().parse().map_or_else(|error| error, BinaryError::NotFound))]
    BinaryNotFound { name: Environment },
    #[error(
        "environment {tree}/{environment} not found; list the environments with `saltern files \
         environments`"
    )]
    EnvironmentNotFound { tree: TreeKind, environment: Environment },
    #[error(
        "environment {tree}/{environment} has no {} source; list its sources with `saltern files \
         environments`",
        source_kind.as_str()
    )]
    SourceNotFound { tree: TreeKind, environment: Environment, source_kind: SourceKind },
    #[error(
        "environment {tree}/{environment} was changed at the same time ({by} changed it to \
         revision {}), so your change was not made; review `saltern files log`, then push again",
        commit.short()
    )]
    ChangedMeanwhile { tree: TreeKind, environment: Environment, by: String, commit: ObjectId },
    #[error(
        "environment {tree}/{environment} was changed at the same time (it was removed), so your \
         change was not made; review `saltern files log`, then push again"
    )]
    RemovedMeanwhile { tree: TreeKind, environment: Environment },
    #[error("{}", describe_hold(*tree, environment, *commit, by, *time))]
    Held {
        tree: TreeKind,
        environment: Environment,
        commit: ObjectId,
        by: String,
        time: LogicalTime,
    },
    #[error(
        "revision {} of {tree}/{environment} can no longer be restored; choose another from `{}`",
        commit.short(),
        files_command("log", *tree, environment)
    )]
    NotRestorable { tree: TreeKind, environment: Environment, commit: ObjectId },
    #[error(
        "revision {} was not published, because the cluster took too long to commit it; push again",
        commit.short()
    )]
    CommittedTooLate { commit: ObjectId },
    #[error(
        "revision {} was not published, because master {master}, which stored a copy, has left the \
         cluster; push again",
        commit.short()
    )]
    HolderLeft { commit: ObjectId, master: MasterId },
    #[error(
        "{tree}/{environment} is not held by a rollback, so there is nothing to resume; see \
         `saltern files environments`"
    )]
    NotHeld { tree: TreeKind, environment: Environment },
    #[error(
        "revision {} of {tree}/{environment} is too old to be used; run the command or make the \
         plan again with the current revision",
        commit.short()
    )]
    RevisionTooOld { commit: ObjectId, tree: TreeKind, environment: Environment },
    #[error(
        "invalid sources for environment {tree}/{environment}: it would have {count}, but needs 1 \
         to {SOURCES_MAX}, each with a name of at most {SOURCE_NAME_BYTES_MAX} bytes"
    )]
    InvalidSources { tree: TreeKind, environment: Environment, count: usize },
    #[error(
        "cannot add environment {environment}: the {tree} tree has reached the limit of \
         {ENVIRONMENTS_MAX} environments; remove one with `saltern files remove`"
    )]
    TooManyEnvironments { environment: Environment, tree: TreeKind },
    #[error(
        "minion binaries cannot be pushed or rolled back like files; use `saltern minion upgrade` \
         and `saltern minion binaries`"
    )]
    BinaryPushed,
    #[error(
        "cannot add environment {environment}: only an admin is allowed to add the last {reserved} \
         of the {ENVIRONMENTS_MAX} environments of the {tree} tree; remove one with `saltern files \
         remove`"
    )]
    ReservedForAdmins { environment: Environment, reserved: usize, tree: TreeKind },
    #[error(
        "cannot add environment {environment}: token {name:?} has used up its quota of \
         environments in the {tree} tree ({owned} added, {free} left for others); remove one with \
         `saltern files remove`"
    )]
    ShareUsed { environment: Environment, name: String, tree: TreeKind, owned: usize, free: usize },
}

impl FilesRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::Held { .. } | Self::InvalidSources { .. } | Self::BinaryPushed => {
                RefusalKind::Invalid
            }
            Self::BinaryNotFound { .. }
            | Self::EnvironmentNotFound { .. }
            | Self::SourceNotFound { .. }
            | Self::NotRestorable { .. }
            | Self::NotHeld { .. }
            | Self::RevisionTooOld { .. } => RefusalKind::NotFound,
            Self::ChangedMeanwhile { .. }
            | Self::RemovedMeanwhile { .. }
            | Self::TooManyEnvironments { .. }
            | Self::ReservedForAdmins { .. }
            | Self::ShareUsed { .. } => RefusalKind::Conflict,
            Self::CommittedTooLate { .. } | Self::HolderLeft { .. } => RefusalKind::Limit,
        }
    }
}
