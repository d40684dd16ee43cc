//! Enrolment: a new minion gets its key accepted without an operator by proving that it knows a
//! secret.
//!
//! The secret is an enrolment token, or the name and value of a grain. The minion derives an
//! ed25519 key pair from the secret, and uses it to sign its own id and public key.
//!
//! The secret itself is never transmitted, and the replicated state holds only the public key
//! derived from it. A proof is valid for one minion id and one minion key only.

use crate::MinionId;
use crate::crypto::{Identity, PublicKey, Signature};
use crate::id::TokenId;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum number of enrolment proofs (signatures that show knowledge of a secret that gets a
/// new minion accepted) that a minion may present in one session. It allows for a token and a few
/// grains, and is small because each proof is a guess at a secret.
pub const PROOFS_MAX: usize = 8;

const TOKEN_PREFIX: &str = "sle_";

/// The domain separation string for the signatures in enrolment proofs.
const CONTEXT: &str = "saltern enrolment";

/// A secret that gets a new minion's key accepted without an operator: an enrolment token, or the
/// name and value of a grain. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq)]
pub struct EnrolmentSecret(String);

/// A signature that proves that a minion knows an enrolment secret, without revealing the secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolmentProof {
    /// The id of the secret.
    pub id: TokenId,
    signature: Signature,
}

impl EnrolmentSecret {
    /// Creates an enrolment token from `random`, which must be unpredictable.
    pub fn from_random(random: [u8; 32]) -> Self {
        Self(format!("{TOKEN_PREFIX}{}", hex::encode(random)))
    }

    /// Parses an enrolment token. Returns `None` unless the trimmed text is `sle_` followed by 64
    /// hexadecimal digits.
    pub fn parse_token(text: &str) -> Option<Self> {
        let bytes = hex::decode(text.trim().strip_prefix(TOKEN_PREFIX)?).ok()?;
        bytes.try_into().ok().map(Self::from_random)
    }

    /// Creates the enrolment secret for the grain `name` with the given `value`. The value is
    /// trimmed.
    pub fn from_grain(name: &str, value: &str) -> Self {
        Self(format!("{name}\0{}", value.trim()))
    }

    /// Does the same as [`Self::from_grain`] for a grain of any type.
    pub fn from_grain_value(name: &str, value: &crate::Value) -> Self {
        Self::from_grain(name, &value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }

    /// Returns the secret as text. For a token, this is the string that the operator must store.
    pub fn text(&self) -> &str {
        &self.0
    }

    /// Returns the public key derived from the secret. This is all that the cluster stores of the
    /// secret.
    pub fn public_key(&self) -> PublicKey {
        self.identity().public_key()
    }

    /// Creates a proof of knowing this secret. The proof is valid only for the minion with the id
    /// `minion` and the public key `key`.
    pub fn prove(&self, minion: &MinionId, key: &PublicKey) -> EnrolmentProof {
        EnrolmentProof {
            id: secret_id_of(&self.public_key()),
            signature: self.identity().sign(CONTEXT, &message_to_sign(minion, key)),
        }
    }

    /// Derives the ed25519 signing key from the secret.
    fn identity(&self) -> Identity {
        Identity::from_seed(blake3::derive_key("saltern 2026 enrolment", self.0.as_bytes()))
    }
}

impl fmt::Debug for EnrolmentSecret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad("Secret(…)")
    }
}

impl EnrolmentProof {
    /// Returns whether this proof was made with the secret whose public key is `secret_key`, for
    /// the minion with this id and key.
    pub fn is_valid(&self, secret_key: &PublicKey, minion: &MinionId, key: &PublicKey) -> bool {
        secret_key.verify(CONTEXT, &message_to_sign(minion, key), &self.signature).is_ok()
    }
}

/// Returns the id of the enrolment secret with this public key, which is the first 8 bytes of the
/// key.
pub fn secret_id_of(key: &PublicKey) -> TokenId {
    TokenId(std::array::from_fn(|at| key.0[at]))
}

/// Returns the bytes that an enrolment proof signs: the minion's public key followed by its id.
fn message_to_sign(minion: &MinionId, key: &PublicKey) -> Vec<u8> {
    [&key.0, minion.as_str().as_bytes()].concat()
}
