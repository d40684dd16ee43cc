//! The requests and responses for creating API tokens and identifying the caller.

use saltern_model::access::{CallPattern, Grant, Role, TokenRecord};
use saltern_wire::crypto::PublicKey;
use saltern_wire::id::TokenId;
use saltern_wire::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to create an API token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The unique name of the token, which appears in the audit log.
    pub name: String,
    /// The token's general level of access.
    pub role: Role,
    /// For the `operator` role, globs of the functions that the token may run.
    #[serde(default)]
    pub functions: Vec<String>,
    /// For the `operator` role, the functions that the token may run only with certain arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<CallPattern>,
    /// Globs of minion ids. An operator may run jobs on and read data of the matching minions only.
    /// A viewer may read data of the matching minions, or of all minions if the list is empty.
    #[serde(default)]
    pub targets: Vec<String>,
    /// For the `operator` role, the environments that the token may push to, such as `files/base`
    /// or `pillar/dev-*`. A leading `+` also allows force pushes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub push: Vec<String>,
    /// For an operator, globs of the tags of the events that it may send.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<String>,
    /// For an operator, globs of the minion ids whose keys it may change with wheel functions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// For an operator, the prefixes of the URLs that it may request with the runner `http.query`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub urls: Vec<String>,
    /// For an operator, globs of the other runners that it may start. Reading runners need none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runners: Vec<String>,
    /// For an operator, globs of the names of the machines that it may plan, create, record and
    /// start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub create_machines: Vec<String>,
    /// For an operator, globs of the names of the machines that it may destroy, prune, forget and
    /// stop.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub destroy_machines: Vec<String>,
    /// The lifetime of the token, in milliseconds. At most 366 days.
    pub ttl_ms: u64,
    /// The public part of a token that the client generated itself. With this, the secret is never
    /// transmitted, and the request is safe to retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_token: Option<ClientToken>,
}

impl TokenRequest {
    /// Returns the permissions requested for the new token.
    pub fn grant(&self) -> Grant {
        Grant {
            role: self.role,
            functions: self.functions.clone(),
            calls: self.calls.clone(),
            targets: self.targets.clone(),
            push: self.push.clone(),
            events: self.events.clone(),
            keys: self.keys.clone(),
            urls: self.urls.clone(),
            runners: self.runners.clone(),
            create_machines: self.create_machines.clone(),
            destroy_machines: self.destroy_machines.clone(),
            sets: Vec::new(),
        }
    }
}

/// The public part of an API token that a client generated itself. The secret stays with the
/// client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClientToken {
    /// The token's public id.
    pub id: TokenId,
    /// The public key derived from the token, as 64 hexadecimal digits.
    pub public_key: PublicKey,
}

/// A newly created API token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewToken {
    /// The token's stored metadata.
    #[serde(flatten)]
    pub record: TokenRecord,
    /// The complete token including its secret, shown only this once. Absent if the client
    /// generated the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// The identity and permissions of the API caller, as seen by the responding master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WhoAmI {
    /// The caller's name, as it appears in the audit log.
    pub name: String,
    /// The caller's permissions.
    #[serde(flatten)]
    pub grant: Grant,
    /// The id under which the list of tokens shows the caller. Absent for root and the master's
    /// own user on the Unix socket, and for the token in the master's `api_token_file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenId>,
    /// The cluster time at which the token or the login expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<LogicalTime>,
    /// The groups of a signed-in user, as recorded at the user's latest sign-in.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
}
