//! Failures: one shape for all of them, with a code, a sentence and a remedy.

use crate::id::IdError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What kind of failure it was; decides HTTP status and exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ApiErrorCode {
    /// The request is wrong and stays wrong. Exit 64.
    Invalid,
    /// There is no such thing. Exit 1.
    NotFound,
    /// The target matches nothing. Exit 2.
    NoMatch,
    /// No quorum; nothing was written. Exit 75.
    NoQuorum,
    /// The outcome is unknown; ask again under the same request id. Exit 75.
    Unknown,
    /// Too much at once, or a limit of the truth. Exit 75.
    Busy,
    /// The client is not authenticated: its token is missing or invalid. Exit 77.
    Denied,
    /// It is known who asks, and it may not. Exit 77.
    Forbidden,
    /// Refused because of what the truth holds now (already decided, already used). Exit 1.
    Conflict,
    /// A fault of the master itself. Exit 70.
    Internal,
}

impl ApiErrorCode {
    /// The HTTP status that goes with it.
    pub fn status(self) -> u16 {
        match self {
            Self::Invalid => 400,
            Self::Denied => 401,
            Self::Forbidden => 403,
            Self::NotFound | Self::NoMatch => 404,
            Self::Conflict => 409,
            Self::Busy => 429,
            Self::Internal => 500,
            Self::NoQuorum | Self::Unknown => 503,
        }
    }

    /// What helps against any failure of this kind.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Invalid => "correct the request: /v1/openapi.json says what is taken",
            Self::Denied => {
                "send a valid token (`saltern token create` makes one), \
                 or ask on a master's unix socket"
            }
            Self::Forbidden => "ask an admin for a token whose role and patterns allow this",
            Self::NotFound => "list what exists, and use a name from that list",
            Self::NoMatch => "name minions that are accepted: `saltern minion list` shows them",
            Self::NoQuorum => {
                "nothing was written: try again, or see with `saltern cluster status` which \
                 masters are missing"
            }
            Self::Unknown => {
                "repeat the request under the same saltern-request: it is not carried out twice"
            }
            Self::Busy => {
                "wait for the seconds in Retry-After and ask again, or ask another master"
            }
            Self::Conflict => "read the current state, and decide again",
            Self::Internal => "see this master's log; another master may answer meanwhile",
        }
    }

    /// The exit code of `saltern` for it (sysexits.h where it has one).
    pub fn exit_code(self) -> u8 {
        match self {
            Self::NotFound | Self::Conflict => 1,
            Self::NoMatch => 2,
            Self::Invalid => 64,
            Self::Internal => 70,
            Self::NoQuorum | Self::Unknown | Self::Busy => 75,
            Self::Denied | Self::Forbidden => 77,
        }
    }
}

/// The body of every unsuccessful response, under the key `error`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{message}")]
pub struct ApiError {
    /// What kind it was.
    pub code: ApiErrorCode,
    /// A sentence that names the value and what would help.
    pub message: String,
    /// What helps against failures of this kind. Absent from masters of an older version.
    #[serde(default)]
    pub remedy: String,
}

impl ApiError {
    /// A failure with a message.
    pub fn new(code: ApiErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), remedy: code.remedy().into() }
    }
}

/// `{"error": …}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApiErrorBody {
    /// The failure.
    pub error: ApiError,
}

impl From<IdError> for ApiError {
    fn from(error: IdError) -> Self {
        Self::new(ApiErrorCode::Invalid, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::ApiErrorCode::{
        Busy, Conflict, Denied, Forbidden, Internal, Invalid, NoMatch, NoQuorum, NotFound, Unknown,
    };
    use super::*;

    #[test]
    fn every_failure_has_a_status_and_a_remedy_of_its_own() {
        let mut remedies = std::collections::BTreeSet::new();
        for code in [
            Invalid, NotFound, NoMatch, NoQuorum, Unknown, Busy, Denied, Forbidden, Conflict,
            Internal,
        ] {
            let ApiError { remedy, .. } = ApiError::new(code, "what it was");
            assert!(
                remedy.len() > 20 && remedies.insert(remedy) && (400..600).contains(&code.status()),
                "{code:?}"
            );
        }
    }
}
