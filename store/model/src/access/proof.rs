//! Proofs with which a client shows that it has an API token without sending the token.
//!
//! The client derives an ed25519 key from the token and signs the channel binding of its TLS
//! connection. It sends the signature as `Authorization: Saltern-Proof [ID.]SIGNATURE`.
//!
//! This protects tokens from a removed master, which still has its certificate and so looks genuine
//! to a client. A proof that such a master receives is valid on that one connection only, and its
//! disk holds only the tokens' public keys. This protection does not need a quorum.

use crate::access::ApiToken;
use saltern_wire::crypto::{Identity, PublicKey, Signature};
use saltern_wire::id::TokenId;
use std::fmt;

/// The label under which both ends export a [`ChannelBinding`] from TLS (RFC 9266).
pub const EXPORTER_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// The authentication scheme of a token proof in the `Authorization` header.
const SCHEME: &str = "Saltern-Proof";

/// The domain separation string for the signatures in token proofs.
const CONTEXT: &str = "saltern token proof";

/// A value that both ends of a TLS connection can compute, and that is unique to that connection
/// (RFC 9266).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChannelBinding(pub [u8; 32]);

/// A signature that proves that the client of one TLS connection has an API token. Its `Display`
/// output is the value of the `Authorization` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenProof {
    /// The id of the token, or `None` for a master's bootstrap token.
    pub id: Option<TokenId>,
    signature: Signature,
}

impl TokenProof {
    /// Creates a proof of having the token `token_text`, valid only on the TLS connection with this
    /// `binding`.
    pub fn new(token_text: &str, binding: &ChannelBinding) -> Self {
        let id = token_text.parse::<ApiToken>().ok().map(|token| token.id);
        Self { id, signature: signing_key_of(token_text).sign(CONTEXT, &binding.0) }
    }

    /// Parses the value of an `Authorization` header. Returns `None` if it has another scheme or is
    /// malformed.
    pub fn parse(header: &str) -> Option<Self> {
        let (_, proof) =
            header.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case(SCHEME))?;
        let (id, signature) = match proof.split_once('.') {
            Some((id, signature)) => (Some(id.parse().ok()?), signature),
            None => (None, proof),
        };
        Some(Self { id, signature: signature.parse().ok()? })
    }

    /// Returns whether this proof was made with the token whose public key is `key`, for the TLS
    /// connection with this `binding`.
    pub fn is_valid_for(&self, key: &PublicKey, binding: &ChannelBinding) -> bool {
        key.verify(CONTEXT, &binding.0, &self.signature).is_ok()
    }
}

impl fmt::Display for TokenProof {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id {
            Some(id) => write!(out, "{SCHEME} {id}.{}", self.signature),
            None => write!(out, "{SCHEME} {}", self.signature),
        }
    }
}

/// Returns the public key derived from an API token or a bootstrap token.
pub fn public_key_of(token_text: &str) -> PublicKey {
    signing_key_of(token_text).public_key()
}

/// Derives the ed25519 signing key from the text of a token.
fn signing_key_of(token_text: &str) -> Identity {
    Identity::from_seed(blake3::derive_key("saltern 2026 API token", token_text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_valid_for_one_token_on_one_connection() {
        let token = ApiToken::from_random([7; 40]);
        let binding = ChannelBinding([1; 32]);
        for (token_text, id) in [(token.text(), Some(token.id)), ("bootstrap".into(), None)] {
            let proof = TokenProof::parse(&TokenProof::new(&token_text, &binding).to_string())
                .expect("a proof");
            assert!(proof.id == id && proof.is_valid_for(&public_key_of(&token_text), &binding));
            assert!(!proof.is_valid_for(&public_key_of(&token_text), &ChannelBinding([2; 32])));
            assert!(!proof.is_valid_for(&public_key_of("another"), &binding));
        }

        assert_eq!(
            ["", "Bearer x", "Saltern-Proof ", "Saltern-Proof ."].map(TokenProof::parse),
            [None; 4]
        );
    }
}
