//! API tokens: the body that makes one, and what comes back.

use crate::access::{CallPattern, Grant, Role, TokenId, TokenRecord};
use crate::crypto::PublicKey;
use crate::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The body of a request for an API token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// Its name, which stands in the audit log; no two tokens have the same.
    pub name: String,
    /// What it may, in general.
    pub role: Role,
    /// Of an operator: globs of the functions that it may run.
    #[serde(default)]
    pub functions: Vec<String>,
    /// Of an operator: functions that it may run with certain arguments only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<CallPattern>,
    /// Of an operator: globs of the minions that it may reach and read about. Of a viewer: of those
    /// that it may read about; none for all.
    #[serde(default)]
    pub targets: Vec<String>,
    /// Of an operator: where it may push, as `files/base` or `pillar/dev-*`; with `+` first, also
    /// by force.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub push: Vec<String>,
    /// How long it is good for, in milliseconds; at most 366 days.
    pub ttl_ms: u64,
    /// A token that the client has drawn itself: then it never travels, and a retry is harmless.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_token: Option<ClientToken>,
}

impl TokenRequest {
    /// What it asks for.
    pub fn grant(&self) -> Grant {
        Grant {
            role: self.role,
            functions: self.functions.clone(),
            calls: self.calls.clone(),
            targets: self.targets.clone(),
            push: self.push.clone(),
        }
    }
}

/// What the truth has to know of a token whose secret stays where it was drawn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClientToken {
    /// Its first half.
    pub id: TokenId,
    /// Its public key ([`crate::access::ApiToken::public_key`]): 64 hexadecimal digits.
    pub public_key: PublicKey,
}

/// A token that was made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewToken {
    /// What the truth holds of it.
    #[serde(flatten)]
    pub record: TokenRecord,
    /// The whole of it, shown this once. Absent if the client brought it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// Who asks, as the answering master sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WhoAmI {
    /// The name that stands in the audit log.
    pub name: String,
    /// What it may.
    #[serde(flatten)]
    pub grant: Grant,
    /// Which token it showed. Absent for a user of the master's machine and for the master's
    /// bootstrap token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenId>,
    /// When that token ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<LogicalTime>,
}
