//! The text form of join tokens, which operators copy between machines.
//!
//! A token is the base64url of the encoded [`JoinToken`], followed by a four-byte checksum that
//! detects typos.
//!
//! ```text
//! base64url(version · kind · MessagePack · first 4 bytes of the BLAKE3 hash of these)
//! ```

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use saltern_api_types::{JoinSecret, JoinToken};
use saltern_wire::limits::MASTERS_MAX;
use saltern_wire::{CodecError, RequestId};

/// The length of a token's checksum, in bytes. About one damaged token in four billion passes it,
/// and is then refused by the master.
const CHECKSUM_BYTES: usize = 4;

/// The maximum length of a token, in characters. It allows for the addresses of [`MASTERS_MAX`]
/// masters with the longest host names, plus the other fields.
pub const TOKEN_CHARS_MAX: usize = (MASTERS_MAX * 264 + 256) * 4 / 3;

/// The domain separator that distinguishes join token secrets from other values derived from the
/// state secret.
const SECRET_CONTEXT: &str = "saltern join token secret";

/// The reason why a text is not a valid join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text is empty.
    #[error(
        "the join token is empty; create one with `saltern cluster join-token` on an existing \
         master"
    )]
    Empty,
    /// The text is too long to be a token.
    #[error(
        "the join token has {chars} characters, which exceeds the limit of {TOKEN_CHARS_MAX}; \
         pass only the token"
    )]
    Long {
        /// The length of the text in characters.
        chars: usize,
    },
    /// The text contains a character that cannot occur in a token.
    #[error(
        "the join token contains the invalid character {0:?}; copy it again as one line of \
         letters, digits, '-' and '_'"
    )]
    Character(char),
    /// The token is truncated, or a character has changed.
    #[error("the join token is incomplete or damaged; copy all of it again")]
    Damaged,
    /// The token is intact, but has a format that this build does not understand.
    #[error(
        "cannot decode the join token: {0}; check that this machine runs the same version as the \
         cluster"
    )]
    Foreign(CodecError),
}

/// Encodes `token` as text, with a checksum.
pub fn write(token: &JoinToken) -> String {
    let mut bytes = saltern_wire::encode(token);
    let check = blake3::hash(&bytes);
    bytes.extend_from_slice(&check.as_bytes()[..CHECKSUM_BYTES]);
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Parses the text form of a join token, ignoring surrounding white space.
///
/// Fails if the text is empty, too long, damaged, or in a format that this build does not
/// understand.
pub fn read(text: &str) -> Result<JoinToken, TokenError> {
    let text = text.trim();
    if text.is_empty() {
        return Err(TokenError::Empty);
    }
    if text.len() > TOKEN_CHARS_MAX {
        return Err(TokenError::Long { chars: text.chars().count() });
    }

    let allowed =
        |character: &char| character.is_ascii_alphanumeric() || matches!(character, '-' | '_');
    if let Some(character) = text.chars().find(|character| !allowed(character)) {
        return Err(TokenError::Character(character));
    }

    let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| TokenError::Damaged)?;
    let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(TokenError::Damaged)?;
    if blake3::hash(body).as_bytes()[..CHECKSUM_BYTES] != *checksum {
        return Err(TokenError::Damaged);
    }

    saltern_wire::decode(body).map_err(TokenError::Foreign)
}

/// Derives the secret of the join token that the request with the id `request` creates.
///
/// The secret is not random, so a retry at any master yields the same token, whose hash the first
/// attempt has stored.
pub fn secret(state_secret: &[u8; 32], request: RequestId) -> JoinSecret {
    let mut hasher = blake3::Hasher::new_keyed(state_secret);
    hasher.update(SECRET_CONTEXT.as_bytes());
    hasher.update(request.as_bytes());
    JoinSecret(hex::encode(&hasher.finalize().as_bytes()[..16]))
}

/// Returns the hash of a token's secret. The replicated state stores only this hash.
pub fn secret_hash(secret: &JoinSecret) -> [u8; 32] {
    *blake3::hash(secret.0.as_bytes()).as_bytes()
}
