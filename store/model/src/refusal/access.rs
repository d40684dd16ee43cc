//! The refusals of commands on tokens, logins or access rules.

use super::RefusalKind;
use crate::access::AccessError;
use saltern_wire::LogicalTime;
use saltern_wire::id::TokenId;
use saltern_wire::time::human_millis;
use serde::{Deserialize, Serialize};

/// The reason why a command on tokens, logins or access rules is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AccessRefusal {
    #[error(transparent)]
    InvalidToken(AccessError),
    #[error(transparent)]
    InvalidIdentity(AccessError),
    #[error("the access rules are invalid; check them with `saltern access push`")]
    InvalidRules,
    #[error(
        "token {token} not found; it may have expired or been revoked, see `saltern token list`"
    )]
    TokenNotFound { token: TokenId },
    #[error("API token {id_or_name:?} not found; run `saltern token list` to see the tokens")]
    NoSuchToken { id_or_name: String },
    #[error(
        "cannot sign out of the web UI: the session's expiry time {} is more than a day ahead of \
         the cluster's clock; check the masters' clocks, and revoke the token to end the session",
        until.to_the_second()
    )]
    SessionTooLong { until: LogicalTime },
    #[error(
        "invalid token lifetime of {}; specify between {} and 366 days",
        human_millis(*ttl_ms),
        human_millis(*min_ms)
    )]
    InvalidLifetime { ttl_ms: u64, min_ms: u64 },
    #[error(
        "a token with the name {name:?} or the same id already exists (token {existing}); choose \
         another name, or revoke that token with `saltern token revoke`"
    )]
    TokenExists { name: String, existing: TokenId },
    #[error(
        "the cluster has reached the limit of {max} API tokens; revoke unused ones with `saltern \
         token revoke`"
    )]
    TooManyTokens { max: usize },
    #[error("token {token} ({name}) has expired or was revoked; ask an admin for a new one")]
    TokenEnded { token: TokenId, name: String },
    #[error(
        "the token of {name} has expired if the masters' clocks are right, which have jumped \
         ahead; ask an admin to run `saltern doctor` on a master"
    )]
    TokenSuspended { name: String },
    #[error(
        "the cluster has reached the limit of {max} logins; ask an admin to lower token_expire, \
         and to sign users out with `saltern token revoke`"
    )]
    TooManyLogins { max: usize },
    #[error(
        "the id {token} already belongs to another token or login; try again, or ask an admin to \
         revoke that token"
    )]
    IdTaken { token: TokenId },
    #[error(
        "cannot sign in with token {token}: it has ended, or stands for a user; use a token from \
         `saltern token create`"
    )]
    CannotSignIn { token: TokenId },
    #[error("no access rule matches {name}; ask an admin to add one with `saltern access push`")]
    NoRuleMatches { name: String },
    #[error(
        "the cluster has reached the limit of {max} signed-in users; ask an admin to remove some \
         with `saltern token revoke`"
    )]
    TooManyUsers { max: usize },
}

impl AccessRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::InvalidToken(_)
            | Self::InvalidIdentity(_)
            | Self::InvalidRules
            | Self::SessionTooLong { .. }
            | Self::InvalidLifetime { .. } => RefusalKind::Invalid,
            Self::TokenNotFound { .. } | Self::NoSuchToken { .. } => RefusalKind::NotFound,
            Self::TokenExists { .. } | Self::IdTaken { .. } => RefusalKind::Conflict,
            Self::TooManyTokens { .. } | Self::TooManyLogins { .. } | Self::TooManyUsers { .. } => {
                RefusalKind::Limit
            }
            Self::TokenEnded { .. }
            | Self::TokenSuspended { .. }
            | Self::CannotSignIn { .. }
            | Self::NoRuleMatches { .. } => RefusalKind::Denied,
        }
    }
}
