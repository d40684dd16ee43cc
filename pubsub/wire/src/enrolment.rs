//! How a new minion gets its key accepted without an operator: it proves that it knows a secret.
//!
//! ```text
//!   an enrolment token, or a grain with its value ─▶ an ed25519 key ─▶ signs the minion's id and public key
//! ```
//!
//! **Invariants.** The secret never travels, and the truth holds its public key only. A proof is
//! good for one id and one key.

use crate::access::TokenId;
use crate::crypto::{Identity, PublicKey, Signature};
use crate::{LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Most proofs that a minion shows in one session: a token and a few grains. Each is a guess.
pub const PROOFS_MAX: usize = 8;

/// Most secrets of one request: they fit a log entry many times over.
pub const SECRETS_PER_REQUEST_MAX: usize = 1000;

const TOKEN_PREFIX: &str = "sle_";

const CONTEXT: &str = "saltern enrolment";

/// What lets a minion in. Never shown by `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

/// That a minion knows a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// Which one.
    pub id: TokenId,
    signature: Signature,
}

/// Asks that some secrets let minions in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EnrolmentRequest {
    /// The public keys of the secrets. One that is known gets the new terms.
    pub keys: Vec<PublicKey>,
    /// The grain whose values they are; absent for tokens.
    #[serde(default)]
    pub grain: Option<String>,
    /// A glob of the ids that they let in.
    pub minions: String,
    /// How many minions each lets in; any number if absent.
    #[serde(default)]
    pub uses: Option<u32>,
    /// How long they are good for, in milliseconds; until they are revoked if absent.
    #[serde(default)]
    pub ttl_ms: Option<u64>,
}

/// One token or value of a grain, as the truth holds it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Enrolment {
    /// Its name: the beginning of its key.
    pub id: TokenId,
    /// What checks proofs of it.
    pub key: PublicKey,
    /// The grain; absent for a token.
    pub grain: Option<String>,
    /// A glob of the ids that it lets in.
    pub minions: String,
    /// How many more minions it lets in; any number if absent.
    pub uses: Option<u32>,
    /// When it ends.
    pub expires: Option<LogicalTime>,
}

/// A change of the truth that concerns enrolment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnrolmentCommand {
    /// Lets secrets enrol minions.
    Allow(EnrolmentRequest),
    /// Ends one at once.
    Revoke(TokenId),
    /// Accepts the pending key of this minion, if the proof is good for it.
    Redeem(MinionId, Proof),
}

impl Secret {
    /// A new token, from unpredictable bytes.
    pub fn from_random(random: [u8; 32]) -> Self {
        Self(format!("{TOKEN_PREFIX}{}", hex::encode(random)))
    }

    /// The token with this text, if it is one.
    pub fn of_token(text: &str) -> Option<Self> {
        let bytes = hex::decode(text.trim().strip_prefix(TOKEN_PREFIX)?).ok()?;
        bytes.try_into().ok().map(Self::from_random)
    }

    /// One value of a grain.
    pub fn of_grain(name: &str, value: &str) -> Self {
        Self(format!("{name}\0{}", value.trim()))
    }

    /// The text of a token, which its owner keeps.
    pub fn text(&self) -> &str {
        &self.0
    }

    /// What the truth holds of it.
    pub fn public_key(&self) -> PublicKey {
        self.identity().public_key()
    }

    /// Proves it for the minion with this id and key.
    pub fn prove(&self, minion: &MinionId, key: &PublicKey) -> Proof {
        Proof {
            id: id_of(&self.public_key()),
            signature: self.identity().sign(CONTEXT, &claim(minion, key)),
        }
    }

    fn identity(&self) -> Identity {
        Identity::from_seed(blake3::derive_key("saltern 2026 enrolment", self.0.as_bytes()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad("Secret(…)")
    }
}

impl Enrolment {
    /// Whether `proof` lets the minion with this id and key in at `time`.
    pub fn admits(
        &self,
        minion: &MinionId,
        key: &PublicKey,
        proof: &Proof,
        time: LogicalTime,
    ) -> bool {
        self.expires.is_none_or(|expires| time < expires)
            && crate::target::Glob::new(&self.minions).matches(minion.as_str())
            && self.key.verify(CONTEXT, &claim(minion, key), &proof.signature).is_ok()
    }
}

/// The name of the secret with this public key.
pub fn id_of(key: &PublicKey) -> TokenId {
    TokenId(std::array::from_fn(|at| key.0[at]))
}

fn claim(minion: &MinionId, key: &PublicKey) -> Vec<u8> {
    [&key.0, minion.as_str().as_bytes()].concat()
}
