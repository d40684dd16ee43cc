//! The refusals of commands on environments of files or minion binaries.

use super::RefusalKind;
use crate::environment::{ENVIRONMENTS_MAX, SOURCE_NAME_BYTES_MAX, SOURCES_MAX};
use crate::rollback::{files_command, freeze_notice};
use saltern_wire::MasterId;
use saltern_wire::binary::BinaryError;
use saltern_wire::files::{Environment, ObjectId, SourceKind, TreeKind};
use saltern_wire::freeze::Freeze;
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
    #[error("{}", freeze_notice(*tree, environment, *commit, freeze))]
    Frozen { tree: TreeKind, environment: Environment, commit: ObjectId, freeze: Box<Freeze> },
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
    #[error("{tree}/{environment} is not frozen; see `saltern status`")]
    NotFrozen { tree: TreeKind, environment: Environment },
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
         and `saltern minion binaries upload`"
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
    #[error(
        "environment {tree}/{environment} is protected, so it cannot be removed; ask an admin to \
         run `{}` first",
        files_command("unprotect", *tree, environment)
    )]
    Protected { tree: TreeKind, environment: Environment },
    #[error(
        "the {tree} tree has no staged revisions, because no plan could use them; protect an \
         environment of the state tree or the pillar"
    )]
    NotProtectable { tree: TreeKind },
    #[error(
        "{tree}/{environment} has no such staged revision that is newer than the current one; see \
         `{}`",
        files_command("log", *tree, environment)
    )]
    NotStaged { tree: TreeKind, environment: Environment },
}

impl FilesRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::InvalidSources { .. } | Self::BinaryPushed => RefusalKind::Invalid,
            Self::Protected { .. } | Self::NotProtectable { .. } => RefusalKind::Invalid,
            Self::BinaryNotFound { .. }
            | Self::NotStaged { .. }
            | Self::EnvironmentNotFound { .. }
            | Self::SourceNotFound { .. }
            | Self::NotRestorable { .. }
            | Self::NotFrozen { .. }
            | Self::RevisionTooOld { .. } => RefusalKind::NotFound,
            Self::ChangedMeanwhile { .. }
            | Self::RemovedMeanwhile { .. }
            | Self::Frozen { .. }
            | Self::TooManyEnvironments { .. }
            | Self::ReservedForAdmins { .. }
            | Self::ShareUsed { .. } => RefusalKind::Conflict,
            Self::CommittedTooLate { .. } | Self::HolderLeft { .. } => RefusalKind::Limit,
        }
    }
}
