//! The reasons why the state machine refuses a command.
//!
//! A refusal is replicated: it is stored with the response to its request, and hashed into the
//! audit log. So it is a code with values, and its text is made only when it is shown (ADR 111).
//! The names of variants and fields are a stored format. The messages can be reworded at any time.
//!
//! A field holds a name, a number or text from the log. It never holds a phrase of ours or the
//! message of a library.
//!
//! Some checks have too many outcomes to give each a code, such as that of automations'
//! definitions. The master that receives the request runs them first and explains the mistake. The
//! state machine repeats them, and refuses without details.

#![expect(missing_docs, reason = "the message of a variant documents it and its fields")]

mod access;
mod automation;
mod cloud;
mod files;
mod job;
mod key;
mod master;
mod minion;
mod repair;
mod rollout;
mod secret;
mod webhook;

pub use access::AccessRefusal;
pub use automation::AutomationRefusal;
pub use cloud::CloudRefusal;
pub use files::FilesRefusal;
pub use job::JobRefusal;
pub use key::{EnrolmentQuantity, KeyRefusal};
pub use master::MasterRefusal;
pub use minion::MinionRefusal;
pub use repair::RepairRefusal;
pub use rollout::RolloutRefusal;
pub use secret::SecretRefusal;
pub use webhook::WebhookRefusal;

use crate::access::Denied;
use crate::api_error::{ApiError, ApiErrorCode};
use crate::automation::peers::PeerDenied;
use crate::settings::SettingError;
use saltern_wire::event::EventError;
use saltern_wire::testing::rewording;
use saltern_wire::value::TooDeep;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The reason why the state machine refused a command, which then changed nothing. A refusal is
/// deterministic, so it is the same on every replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandError {
    /// The target matches no accepted minion.
    NoTargets,
    /// The caller has used the request id for a different request.
    RequestIdReused,
    /// No setting has this name.
    UnknownSetting { name: String },
    /// The value, given as JSON, has the wrong type for the setting.
    InvalidSetting { name: String, value: String },
    /// A job of an automation's step is refused for now, so the whole step is taken again later.
    Postponed(Box<CommandError>),
    /// The operator who issued the command lacks the permission for it.
    Denied(Denied),
    /// The minion may not make this call on its peers.
    PeerDenied(PeerDenied),
    /// The tag or the data of an event is invalid.
    Event(EventError),
    /// A value is nested too deeply.
    TooDeep(TooDeep),
    /// A refusal that concerns tokens, logins or access rules.
    Access(AccessRefusal),
    /// A refusal that concerns automations, runner calls or orchestrations.
    Automation(AutomationRefusal),
    /// A refusal that concerns cloud machines.
    Cloud(CloudRefusal),
    /// A refusal that concerns files or minion binaries.
    Files(FilesRefusal),
    /// A refusal that concerns jobs or saved jobs.
    Job(JobRefusal),
    /// A refusal that concerns minion keys, enrolments or the gateway.
    Key(KeyRefusal),
    /// A refusal that concerns masters, join tokens or the feature level.
    Master(MasterRefusal),
    /// A refusal that concerns grains, labels, mine values or freezes.
    Minion(MinionRefusal),
    /// A refusal that concerns a bad row or a skipped log entry.
    Repair(RepairRefusal),
    /// A refusal that concerns rollouts.
    Rollout(RolloutRefusal),
    /// A refusal that concerns secrets or the CA's key.
    Secret(SecretRefusal),
    /// A refusal that concerns webhooks.
    Webhook(WebhookRefusal),
}

/// The class of a [`CommandError`], which tells a caller what it can do about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalKind {
    /// The command is invalid, and retrying it will not help.
    Invalid,
    /// The command refers to something that does not exist.
    NotFound,
    /// The target matches no accepted minion.
    NoTargets,
    /// The command conflicts with the current replicated state.
    Conflict,
    /// The command would exceed a limit of the replicated state.
    Limit,
    /// The join token or enrolment token is unknown, used up or expired.
    Token,
    /// The operator who issued the command lacks the permission for it.
    Denied,
    /// The caller has used the request id for a different request.
    RequestIdReused,
    /// The command needs a stored row that cannot be used.
    BadRow,
}

impl CommandError {
    /// Returns the class of this refusal. The state machine uses it to decide whether an action is
    /// tried again, so changing the class of a refusal needs a new feature level.
    pub fn kind(&self) -> RefusalKind {
        match self {
            Self::NoTargets => RefusalKind::NoTargets,
            Self::RequestIdReused => RefusalKind::RequestIdReused,
            Self::UnknownSetting { .. }
            | Self::InvalidSetting { .. }
            | Self::Event(_)
            | Self::TooDeep(_) => RefusalKind::Invalid,
            Self::Postponed(_) => RefusalKind::Limit,
            Self::Denied(_) | Self::PeerDenied(_) => RefusalKind::Denied,
            Self::Access(refusal) => refusal.kind(),
            Self::Automation(refusal) => refusal.kind(),
            Self::Cloud(refusal) => refusal.kind(),
            Self::Files(refusal) => refusal.kind(),
            Self::Job(refusal) => refusal.kind(),
            Self::Key(refusal) => refusal.kind(),
            Self::Master(refusal) => refusal.kind(),
            Self::Minion(refusal) => refusal.kind(),
            Self::Repair(refusal) => refusal.kind(),
            Self::Rollout(refusal) => refusal.kind(),
            Self::Secret(refusal) => refusal.kind(),
            Self::Webhook(refusal) => refusal.kind(),
        }
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        rewording::mark(out)?;
        match self {
            Self::NoTargets => out.write_str(
                "the target matches no accepted minion; check it against `saltern key list`",
            ),
            Self::RequestIdReused => out.write_str(
                "this request id was already used for a different request, so nothing was done; \
                 repeat that request unchanged, or use a new id",
            ),
            Self::UnknownSetting { name } => SettingError::unknown(name).fmt(out),
            Self::InvalidSetting { name, value } => {
                write!(out, "invalid value {value} for the setting {name}; check its type")
            }
            Self::Postponed(refusal) => refusal.fmt(out),
            Self::Denied(refusal) => refusal.fmt(out),
            Self::PeerDenied(refusal) => refusal.fmt(out),
            Self::Event(refusal) => refusal.fmt(out),
            Self::TooDeep(refusal) => refusal.fmt(out),
            Self::Access(refusal) => refusal.fmt(out),
            Self::Automation(refusal) => refusal.fmt(out),
            Self::Cloud(refusal) => refusal.fmt(out),
            Self::Files(refusal) => refusal.fmt(out),
            Self::Job(refusal) => refusal.fmt(out),
            Self::Key(refusal) => refusal.fmt(out),
            Self::Master(refusal) => refusal.fmt(out),
            Self::Minion(refusal) => refusal.fmt(out),
            Self::Repair(refusal) => refusal.fmt(out),
            Self::Rollout(refusal) => refusal.fmt(out),
            Self::Secret(refusal) => refusal.fmt(out),
            Self::Webhook(refusal) => refusal.fmt(out),
        }
    }
}

impl std::error::Error for CommandError {}

/// Implements `From` for the types that variants of [`CommandError`] wrap.
macro_rules! wrap {
    ($($variant:ident($refusal:ty),)+) => {$(
        impl From<$refusal> for CommandError {
            fn from(refusal: $refusal) -> Self {
                Self::$variant(refusal)
            }
        }
    )+};
}

wrap! {
    Denied(Denied),
    PeerDenied(PeerDenied),
    Access(AccessRefusal),
    Automation(AutomationRefusal),
    Cloud(CloudRefusal),
    Files(FilesRefusal),
    Job(JobRefusal),
    Key(KeyRefusal),
    Master(MasterRefusal),
    Minion(MinionRefusal),
    Repair(RepairRefusal),
    Rollout(RolloutRefusal),
    Secret(SecretRefusal),
    Webhook(WebhookRefusal),
}

impl From<CommandError> for ApiError {
    fn from(error: CommandError) -> Self {
        let code = match error.kind() {
            RefusalKind::Invalid => ApiErrorCode::Invalid,
            RefusalKind::NotFound => ApiErrorCode::NotFound,
            RefusalKind::NoTargets => ApiErrorCode::NoMatch,
            RefusalKind::Conflict | RefusalKind::RequestIdReused => ApiErrorCode::Conflict,
            RefusalKind::Limit => ApiErrorCode::Busy,
            RefusalKind::BadRow => ApiErrorCode::Internal,
            RefusalKind::Token => ApiErrorCode::Denied,
            RefusalKind::Denied => ApiErrorCode::Forbidden,
        };
        Self::new(code, error.to_string())
    }
}
