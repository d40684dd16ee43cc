//! The refusals of commands on webhooks.

use super::RefusalKind;
use crate::webhook::{WEBHOOKS_MAX, WebhookError};
use serde::{Deserialize, Serialize};

/// The reason why a command on webhooks is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum WebhookRefusal {
    #[error(transparent)]
    Invalid(WebhookError),
    #[error(
        "webhook {name} was replaced while the request was on its way; send it again with the new \
         secret"
    )]
    Replaced { name: String },
    #[error(
        "webhook {name} was not stored, because the cluster encryption key was rotated at the same \
         time; run the command again"
    )]
    SecretOutdated { name: String },
    #[error(
        "the tag prefix {prefix} overlaps {other_prefix} of webhook {other}, so one sender could \
         imitate the other; choose another prefix with --tag-prefix"
    )]
    PrefixOverlaps { prefix: String, other_prefix: String, other: String },
    #[error(
        "webhook {name} already exists; choose another name, or pass --replace to give it a new \
         secret"
    )]
    Exists { name: String },
    #[error(
        "the cluster has reached the limit of {WEBHOOKS_MAX} webhooks; delete unused ones with \
         `saltern event webhook delete`"
    )]
    TooMany,
    #[error("webhook {name} not found; see `saltern event webhook list`")]
    NotFound { name: String },
}

impl WebhookRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::Invalid(_) => RefusalKind::Invalid,
            Self::NotFound { .. } => RefusalKind::NotFound,
            Self::Replaced { .. }
            | Self::SecretOutdated { .. }
            | Self::PrefixOverlaps { .. }
            | Self::Exists { .. } => RefusalKind::Conflict,
            Self::TooMany => RefusalKind::Limit,
        }
    }
}
