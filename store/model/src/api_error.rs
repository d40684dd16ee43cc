//! API errors. They all have the same shape: a code, a message and a suggested fix.

use saltern_wire::id::IdError;
use saltern_wire::sensitive::SensitiveError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The category of an API error. It determines the HTTP status and the exit code of `saltern`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ApiErrorCode {
    /// The request is invalid, so retrying will not help. `saltern` exits with 64.
    Invalid,
    /// The requested object does not exist. `saltern` exits with 2.
    NotFound,
    /// The target matches no minion. `saltern` exits with 2.
    NoMatch,
    /// The master has no quorum, and nothing was written. `saltern` exits with 75.
    NoQuorum,
    /// The write may or may not have been committed. Retry with the same request id. `saltern`
    /// exits with 75.
    Unknown,
    /// The master is overloaded, or a cluster limit has been reached. `saltern` exits with 75.
    Busy,
    /// The client is not authenticated, because its token is missing or invalid. `saltern` exits
    /// with 77.
    Denied,
    /// The client is authenticated, but lacks the required permission. `saltern` exits with 77.
    Forbidden,
    /// The request conflicts with the current state of the cluster, for example because something
    /// was already decided or used. `saltern` exits with 1.
    Conflict,
    /// The master had an internal error. `saltern` exits with 70.
    Internal,
    /// The master cannot reach the identity provider, so the user was not signed in. `saltern`
    /// exits with 75.
    Unavailable,
}

impl ApiErrorCode {
    /// Returns the HTTP status code for this category of error.
    pub fn status(self) -> u16 {
        match self {
            Self::Invalid => 400,
            Self::Denied => 401,
            Self::Forbidden => 403,
            Self::NotFound | Self::NoMatch => 404,
            Self::Conflict => 409,
            Self::Busy => 429,
            Self::Internal => 500,
            Self::NoQuorum | Self::Unknown | Self::Unavailable => 503,
        }
    }

    /// Returns general advice for the operator on how to fix an error of this category.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Invalid => "correct the request; /v1/openapi.json describes what the API accepts",
            Self::Denied => {
                "send a valid API token (create one with `saltern token create`), or use a \
                 master's Unix socket"
            }
            Self::Forbidden => "ask an admin for a role and permissions that allow this request",
            Self::NotFound => "check the name or id against the list of existing objects",
            Self::NoMatch => {
                "use a target that matches accepted minions; `saltern minion list` shows them"
            }
            Self::NoQuorum => {
                "nothing was written; try again, or run `saltern cluster status` to see which \
                 masters are unreachable"
            }
            Self::Unknown => {
                "retry with the same request id in the saltern-request header; the request will \
                 not be carried out twice"
            }
            Self::Busy => "retry after the time in the Retry-After header, or use another master",
            Self::Conflict => {
                "check the current state, and retry only if the request still applies"
            }
            Self::Internal => "check this master's log, and use another master in the meantime",
            Self::Unavailable => "try again later or on another master, or use an API token",
        }
    }

    /// Returns the exit code of the `saltern` command for this category of error. It follows
    /// sysexits.h where that has a suitable code.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Conflict => 1,
            Self::NotFound | Self::NoMatch => 2,
            Self::Invalid => 64,
            Self::Internal => 70,
            Self::NoQuorum | Self::Unknown | Self::Busy | Self::Unavailable => 75,
            Self::Denied | Self::Forbidden => 77,
        }
    }
}

/// An API error. Every unsuccessful response contains one under the key `error`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{message}")]
pub struct ApiError {
    /// The category of the error.
    pub code: ApiErrorCode,
    /// A description of the error that names the offending value and, if possible, a fix.
    pub message: String,
    /// General advice for errors of this category.
    pub remedy: String,
}

impl ApiError {
    /// Creates an error with the given code and message, and the standard advice for that code.
    pub fn new(code: ApiErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), remedy: code.remedy().into() }
    }
}

/// The body of an unsuccessful response: `{"error": …}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApiErrorBody {
    /// The error that occurred.
    pub error: ApiError,
}

impl From<IdError> for ApiError {
    fn from(error: IdError) -> Self {
        Self::new(ApiErrorCode::Invalid, error.to_string())
    }
}

impl From<SensitiveError> for ApiError {
    fn from(error: SensitiveError) -> Self {
        let code = match error {
            SensitiveError::NoKey(_) => ApiErrorCode::Busy,
            SensitiveError::Unreadable
            | SensitiveError::AlreadySealed
            | SensitiveError::Masked(_)
            | SensitiveError::TooMany(_) => ApiErrorCode::Invalid,
        };
        Self::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::ApiErrorCode::{
        Busy, Conflict, Denied, Forbidden, Internal, Invalid, NoMatch, NoQuorum, NotFound,
        Unavailable, Unknown,
    };
    use super::*;

    #[test]
    fn every_error_code_has_an_error_status_and_a_distinct_remedy() {
        let mut remedies = std::collections::BTreeSet::new();
        for code in [
            Invalid,
            NotFound,
            NoMatch,
            NoQuorum,
            Unknown,
            Busy,
            Denied,
            Forbidden,
            Conflict,
            Internal,
            Unavailable,
        ] {
            let ApiError { remedy, .. } = ApiError::new(code, "what it was");
            assert!(
                remedy.len() > 20 && remedies.insert(remedy) && (400..600).contains(&code.status()),
                "{code:?}"
            );
        }
    }
}
