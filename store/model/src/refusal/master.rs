//! The refusals of commands on masters, their clocks, join tokens or the feature level.

use super::RefusalKind;
use saltern_wire::limits::NAME_BYTES_MAX;
use saltern_wire::time::human_millis;
use saltern_wire::{ClusterId, LogicalTime, MasterId};
use serde::{Deserialize, Serialize};

/// The reason why a command on masters, their clocks, join tokens or the feature level is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MasterRefusal {
    #[error(
        "cannot verify the new master list: the signature does not match the data or the signer's \
         key"
    )]
    ListNotVerified,
    #[error(
        "the join token is unknown or used up; create a new one with `saltern cluster join-token`"
    )]
    JoinTokenUnknown,
    #[error(
        "the join token expired at {}; create a new one with `saltern cluster join-token`",
        expired.to_the_second()
    )]
    JoinTokenExpired { expired: LogicalTime },
    #[error(
        "the cluster encryption key is being rotated, which invalidates every join token; create a \
         new one with `saltern cluster join-token`"
    )]
    JoinDuringRotation,
    #[error(
        "the masters' clocks have changed, so the jump was not confirmed; check them again with \
         `saltern doctor`"
    )]
    ClockJumpChanged,
    #[error(
        "cannot activate feature level {level}: {name} supports only level {supported}; upgrade it \
         first"
    )]
    LevelUnsupported { level: u32, name: String, supported: u32 },
    #[error(
        "cannot activate feature level {level}: {name} does not respond, so its version is \
         unknown; start or remove it first"
    )]
    LevelUnknown { level: u32, name: String },
    #[error(
        "the leader does not accept {action} from other masters; if master {master} keeps sending \
         it, it may be compromised and should be removed with `saltern cluster remove`"
    )]
    NotForwarded { action: String, master: MasterId },
    #[error(
        "cannot restore or recover the cluster: the new master list has generation {generation}, \
         which must be above the current {current}; this is a bug"
    )]
    GenerationTooLow { generation: u64, current: u64 },
    #[error(
        "cannot restore or recover the cluster: the new master list does not name cluster \
         {cluster} as its predecessor; this is a bug"
    )]
    PredecessorMissing { cluster: ClusterId },
    #[error(
        "cannot restore or recover the cluster: the new master list has {count} masters instead of \
         one; this is a bug"
    )]
    RestoredWithOthers { count: usize },
    #[error(
        "this cluster is already initialised, with id {cluster}; to add a master, use \
         `saltern-master join`"
    )]
    AlreadyInitialised { cluster: ClusterId },
    #[error(
        "cannot initialise the cluster: the first master list has {count} masters instead of one; \
         this is a bug"
    )]
    BootstrappedWithOthers { count: usize },
    #[error(
        "cannot initialise the cluster: the first master has id {master} instead of {expected}; \
         this is a bug"
    )]
    WrongFirstId { master: MasterId, expected: MasterId },
    #[error("the new master list belongs to cluster {listed}, but this is cluster {cluster}")]
    ListOfOtherCluster { listed: ClusterId, cluster: ClusterId },
    #[error("the cluster would have {count} masters, but must have 1 to {max}")]
    InvalidCount { count: usize, max: usize },
    #[error("invalid master list: two masters have the same id or name")]
    Duplicate,
    #[error("the cluster is not initialised yet; run `saltern-master init`")]
    NotInitialised,
    #[error(
        "invalid join token request (uses: {uses}, lifetime: {}); specify at least one use, and a \
         lifetime between 1 ms and {}",
        human_millis(*ttl_ms),
        human_millis(*max_ms)
    )]
    InvalidJoinToken { uses: u32, ttl_ms: u64, max_ms: u64 },
    #[error("this join token already exists; create another with `saltern cluster join-token`")]
    JoinTokenExists,
    #[error(
        "the cluster has reached the limit of {max} unused join tokens; use one of them, or wait \
         until some expire"
    )]
    TooManyJoinTokens { max: usize },
    #[error(
        "the name {name:?} or this master's key is already used by master {master}; choose another \
         name or, if that master is gone or never finished joining, remove it with `saltern \
         cluster remove`"
    )]
    NameTaken { name: String, master: MasterId },
    #[error(
        "master {master} has already joined the cluster and cannot join again; if its data \
         directory is lost, remove it with `saltern cluster remove`, then join with an empty data \
         directory"
    )]
    AlreadyJoined { master: MasterId },
    #[error(
        "cannot rejoin: master {master} is not a member of the cluster; use `saltern-master join` \
         with a token from `saltern cluster join-token`"
    )]
    RejoinOfStranger { master: MasterId },
    #[error(
        "the name {name:?} or this master's key is already used by master {master}; if that master \
         is gone or never finished joining, remove it with `saltern cluster remove`"
    )]
    RejoinNameTaken { name: String, master: MasterId },
    #[error("invalid master name {name:?}; use a name of 1 to {NAME_BYTES_MAX} bytes")]
    InvalidName { name: String },
    #[error(
        "another change to the master list (version {version}) is waiting to be signed; try again"
    )]
    ChangeWaiting { version: u64 },
    #[error(
        "the master list was changed at the same time: the proposed list is version \
         {generation}.{version}, but the next must be {next_generation}.{next_version}; try again"
    )]
    ListChanged { generation: u64, version: u64, next_generation: u64, next_version: u64 },
    #[error(
        "invalid master list: id {master} of master {name:?} was never assigned, or was withdrawn; \
         join that master again"
    )]
    UnassignedId { master: MasterId, name: String },
    #[error(
        "master {master} joined with a different key or name; remove it with `saltern cluster \
         remove`, then join it again"
    )]
    OtherIdentity { master: MasterId },
    #[error(
        "invalid master address {host}: names ending in .saltern are reserved for internal use; \
         set `advertise` to another name"
    )]
    ReservedAddress { host: String },
    #[error(
        "master {master} is an active member, so it cannot change its address or join again; \
         remove it with `saltern cluster remove` first"
    )]
    ActiveMemberChanged { master: MasterId },
    #[error(
        "the proposed master list (version {version}) names former masters or clusters that the \
         current list does not know; try again"
    )]
    UnknownPredecessors { version: u64 },
}

impl MasterRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::ListNotVerified
            | Self::PredecessorMissing { .. }
            | Self::RestoredWithOthers { .. }
            | Self::BootstrappedWithOthers { .. }
            | Self::WrongFirstId { .. }
            | Self::ListOfOtherCluster { .. }
            | Self::Duplicate
            | Self::InvalidJoinToken { .. }
            | Self::InvalidName { .. }
            | Self::UnassignedId { .. }
            | Self::OtherIdentity { .. }
            | Self::ReservedAddress { .. }
            | Self::ActiveMemberChanged { .. }
            | Self::UnknownPredecessors { .. } => RefusalKind::Invalid,
            Self::NotInitialised | Self::RejoinOfStranger { .. } => RefusalKind::NotFound,
            Self::LevelUnsupported { .. }
            | Self::LevelUnknown { .. }
            | Self::GenerationTooLow { .. }
            | Self::AlreadyInitialised { .. }
            | Self::JoinTokenExists
            | Self::ClockJumpChanged
            | Self::NameTaken { .. }
            | Self::AlreadyJoined { .. }
            | Self::RejoinNameTaken { .. }
            | Self::ChangeWaiting { .. }
            | Self::ListChanged { .. } => RefusalKind::Conflict,
            Self::InvalidCount { .. } | Self::TooManyJoinTokens { .. } => RefusalKind::Limit,
            Self::JoinTokenUnknown | Self::JoinTokenExpired { .. } | Self::JoinDuringRotation => {
                RefusalKind::Token
            }
            Self::NotForwarded { .. } => RefusalKind::Denied,
        }
    }
}
