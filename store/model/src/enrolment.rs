//! The registered secrets with which new minions get their keys accepted.
//! [`saltern_wire::enrolment`] explains how a minion proves that it knows one.

use saltern_wire::crypto::PublicKey;
use saltern_wire::enrolment::EnrolmentProof;
use saltern_wire::id::TokenId;
use saltern_wire::target::Glob;
use saltern_wire::{LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of secrets in one [`EnrolmentRequest`]. This many fit into a Raft log entry
/// with plenty of space to spare.
pub const SECRETS_PER_REQUEST_MAX: usize = 1000;

/// A request to register enrolment secrets. A minion that proves it knows one of them has its key
/// accepted automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EnrolmentRequest {
    /// The public keys derived from the secrets. If a secret is already registered, its conditions
    /// are replaced by those of this request.
    pub keys: Vec<PublicKey>,
    /// The name of the grain whose values are the secrets. Absent if the secrets are tokens.
    #[serde(default)]
    pub grain: Option<String>,
    /// A glob that the id of an enrolling minion must match.
    pub minions: String,
    /// The number of minions that may enrol with each secret. Unlimited if absent.
    #[serde(default)]
    pub uses: Option<u32>,
    /// The lifetime of the secrets, in milliseconds. If absent, they are valid until revoked.
    #[serde(default)]
    pub ttl_ms: Option<u64>,
}

/// A registered enrolment secret (a token or a grain value), which gets new minions accepted
/// automatically. The cluster stores only the public key derived from the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Enrolment {
    /// The id of the secret, which is the first 8 bytes of `key`.
    pub id: TokenId,
    /// The public key that verifies a minion's proof that it knows the secret.
    pub key: PublicKey,
    /// The name of the grain whose value is the secret. Absent if the secret is a token.
    pub grain: Option<String>,
    /// A glob that the id of an enrolling minion must match.
    pub minions: String,
    /// The number of minions that may still enrol with this secret. Unlimited if absent.
    pub uses: Option<u32>,
    /// The cluster time at which the secret was created.
    pub created: LogicalTime,
    /// The cluster time at which the secret expires. Absent if it never expires.
    pub expires: Option<LogicalTime>,
}

/// A Raft command that registers, revokes or uses an enrolment secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnrolmentCommand {
    /// Registers secrets with which minions may enrol.
    Allow(EnrolmentRequest),
    /// Revokes the secret with this id immediately.
    Revoke(TokenId),
    /// Accepts this key of this minion, if the proof is valid for both. The key must be pending,
    /// unless the secret is a token for exactly this id and the id has no decided key.
    Redeem(MinionId, PublicKey, EnrolmentProof),
}

impl Enrolment {
    /// Returns whether `proof` allows the minion with this id and key to enrol at `time`.
    ///
    /// The secret must not have expired, its glob must match the minion id, and the signature must
    /// be valid. The number of remaining uses is not checked here.
    pub fn admits(
        &self,
        minion: &MinionId,
        key: &PublicKey,
        proof: &EnrolmentProof,
        time: LogicalTime,
    ) -> bool {
        self.expires.is_none_or(|expires| time < expires)
            && Glob::new(&self.minions).matches(minion.as_str())
            && proof.is_valid(&self.key, minion, key)
    }

    /// Returns whether this is a token for exactly the id `minion`. Only such a secret may displace
    /// another pending key.
    pub fn is_token_for(&self, minion: &MinionId) -> bool {
        self.grain.is_none() && self.minions == minion.as_str()
    }
}
