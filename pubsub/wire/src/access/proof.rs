//! How a client proves that it has an API token without sending it.
//!
//! ```text
//!   token's text ─▶ an ed25519 key ─▶ signs the TLS connection's channel binding ─▶ Authorization: Saltern-Proof [ID.]SIGNATURE
//! ```
//!
//! A removed master keeps its certificate, so a client cannot tell it from a real one. But a proof
//! that it receives is valid on that connection only, and its disk holds only the tokens' public
//! keys. This works without a quorum.

use crate::access::{ApiToken, TokenId};
use crate::crypto::{Identity, PublicKey, Signature};
use std::fmt;

/// The label under which both ends export a [`ChannelBinding`] from TLS (RFC 9266).
pub const EXPORTER_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// The scheme in the header `Authorization`.
const SCHEME: &str = "Saltern-Proof";

/// The sort of statement that a token's key signs.
const CONTEXT: &str = "saltern token proof";

/// What both ends of one TLS connection have, and no other connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChannelBinding(pub [u8; 32]);

/// That the client of one connection has a token. Its `Display` is the value of the header
/// `Authorization`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenProof {
    /// Which token; `None` for a master's bootstrap token.
    pub id: Option<TokenId>,
    signature: Signature,
}

impl TokenProof {
    /// Proves the token `text` on one connection.
    pub fn new(text: &str, binding: &ChannelBinding) -> Self {
        let id = text.parse::<ApiToken>().ok().map(|token| token.id);
        Self { id, signature: key_of(text).sign(CONTEXT, &binding.0) }
    }

    /// Reads the value of the header `Authorization`, if it is a proof.
    pub fn parse(header: &str) -> Option<Self> {
        let (_, proof) =
            header.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case(SCHEME))?;
        let (id, signature) = match proof.split_once('.') {
            Some((id, signature)) => (Some(id.parse().ok()?), signature),
            None => (None, proof),
        };
        Some(Self { id, signature: signature.parse().ok()? })
    }

    /// Whether it was made for this connection, with the token whose public key is `key`.
    pub fn proves(&self, key: &PublicKey, binding: &ChannelBinding) -> bool {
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

/// The public key of the token `text`.
pub fn public_key_of(text: &str) -> PublicKey {
    key_of(text).public_key()
}

fn key_of(text: &str) -> Identity {
    Identity::from_seed(blake3::derive_key("saltern 2026 API token", text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_good_for_one_token_on_one_connection() {
        let token = ApiToken::from_random([7; 40]);
        let here = ChannelBinding([1; 32]);
        for (text, id) in [(token.text(), Some(token.id)), ("bootstrap".into(), None)] {
            let proof =
                TokenProof::parse(&TokenProof::new(&text, &here).to_string()).expect("a proof");
            assert!(proof.id == id && proof.proves(&public_key_of(&text), &here));
            assert!(!proof.proves(&public_key_of(&text), &ChannelBinding([2; 32])));
            assert!(!proof.proves(&public_key_of("another"), &here));
        }

        assert_eq!(
            ["", "Bearer x", "Saltern-Proof ", "Saltern-Proof ."].map(TokenProof::parse),
            [None; 4]
        );
    }
}
