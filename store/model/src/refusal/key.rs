//! The refusals of commands on minion keys, enrolments or the gateway.

use super::RefusalKind;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::id::TokenId;
use saltern_wire::stock::MinionKind;
use saltern_wire::{JobId, MinionId};
use serde::{Deserialize, Serialize};

/// The reason why a command on minion keys, enrolments or the gateway is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum KeyRefusal {
    #[error("enrolment {id} not found; see `saltern key enrolment list`")]
    EnrolmentNotFound { id: TokenId },
    #[error(
        "the cluster has reached its limit of pending minion keys (pending_keys_max is {max}); \
         accept, reject or delete some with `saltern key`"
    )]
    TooManyPending { max: u32 },
    #[error(
        "this address has used up its quota of pending minion keys ({pending} pending; the rest of \
         pending_keys_max, {max}, is reserved for other addresses); accept, reject or delete some \
         with `saltern key`"
    )]
    AddressShareUsed { pending: u32, max: u32 },
    #[error("invalid enrolment: the {quantity} is {count}, but must be 1 to {max}")]
    InvalidEnrolment { quantity: EnrolmentQuantity, count: u64, max: u64 },
    #[error(
        "cannot enrol minion {minion} automatically: it has no pending key, or its enrolment token \
         or grain is not valid for it; see `saltern key enrolment list`"
    )]
    NotEnrolled { minion: MinionId },
    #[error("the gateway has no key; create one with `saltern cluster gateway init`")]
    NoGatewayKey,
    #[error(
        "the gateway's key was not stored, because the cluster encryption key was rotated at the \
         same time; run the command again"
    )]
    GatewayKeyOutdated,
    #[error(
        "the gateway already has the key {fingerprint}, which stock minions may have pinned; see \
         `saltern cluster gateway init --help` for how to replace it"
    )]
    GatewayKeyExists { fingerprint: Fingerprint },
    #[error("{minion} has no accepted key; accept it first")]
    NotAccepted { minion: MinionId },
    #[error("{minion} already runs saltern-minion, so there is nothing to adopt")]
    AlreadyNative { minion: MinionId },
    #[error(
        "the new minion on {minion} has the key of {other}; remove its data directory, and adopt \
         the host again"
    )]
    KeyOfOther { minion: MinionId, other: MinionId },
    #[error(
        "{minion} has no {to} minion to switch to, because `saltern migrate adopt` has not adopted \
         it"
    )]
    NotAdopted { minion: MinionId, to: MinionKind },
    #[error("{minion} is running job {jid}; wait for that job, or kill it")]
    RunningJob { minion: MinionId, jid: JobId },
    #[error("the machine {minion} has just been destroyed; try again shortly")]
    MachineDestroyed { minion: MinionId },
    #[error(
        "cannot accept minion {minion}, because the masters use that id for orchestrations; \
         give the minion another id, and delete this key"
    )]
    ReservedId { minion: MinionId },
    #[error(
        "cannot accept minion {minion}, because its id differs from {other} only in case; rename \
         one of them, or delete its key"
    )]
    DiffersInCase { minion: MinionId, other: MinionId },
    #[error(
        "cannot accept the key of a stock salt-minion for {minion}, because that id belongs to a \
         saltern-minion; delete that minion's key first if the host has changed back"
    )]
    ReplacesNative { minion: MinionId },
    #[error(
        "nothing was changed, because minion {minion} has another key by now; check it with \
         `saltern key show {minion}`, and repeat the command"
    )]
    Replaced { minion: MinionId },
    #[error(
        "the limit of {count} denied keys is reached for minion {minion}; delete some with \
         `saltern key delete`"
    )]
    TooManyDenied { count: usize, minion: MinionId },
}

impl KeyRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::InvalidEnrolment { .. }
            | Self::ReservedId { .. }
            | Self::DiffersInCase { .. } => RefusalKind::Invalid,
            Self::EnrolmentNotFound { .. }
            | Self::NoGatewayKey
            | Self::NotAccepted { .. }
            | Self::NotAdopted { .. } => RefusalKind::NotFound,
            Self::GatewayKeyOutdated
            | Self::GatewayKeyExists { .. }
            | Self::AlreadyNative { .. }
            | Self::KeyOfOther { .. }
            | Self::RunningJob { .. }
            | Self::MachineDestroyed { .. }
            | Self::ReplacesNative { .. }
            | Self::Replaced { .. } => RefusalKind::Conflict,
            Self::TooManyPending { .. }
            | Self::AddressShareUsed { .. }
            | Self::TooManyDenied { .. } => RefusalKind::Limit,
            Self::NotEnrolled { .. } => RefusalKind::Token,
        }
    }
}

/// A property of an enrolment that has a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum EnrolmentQuantity {
    #[error("number of secrets")]
    Secrets,
    #[error("total number of secrets in all enrolments")]
    AllSecrets,
    #[error("length of the minion glob in bytes")]
    GlobBytes,
    #[error("length of the grain name in bytes")]
    GrainBytes,
    #[error("number of uses")]
    Uses,
    #[error("lifetime in milliseconds")]
    LifetimeMs,
}
