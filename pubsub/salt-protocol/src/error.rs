//! The error type of this crate. Messages never quote a peer's input, so they are safe to log.

use openssl::error::ErrorStack;

/// The reason why a message or a key is refused, or why a reply cannot be made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The bytes are not a message of Salt's protocol.
    #[error("the message is malformed: {0}")]
    Malformed(&'static str),
    /// The named field is missing or has an invalid value.
    #[error("the field `{0}` of the message is missing or invalid")]
    Field(&'static str),
    /// The message exceeds a limit of the decoder.
    #[error("the message has more than {limit} {unit}")]
    TooLarge {
        /// The limit that was exceeded.
        limit: usize,
        /// The things that the limit counts.
        unit: &'static str,
    },
    /// The minion speaks a version before 3, in which any minion can act in another's name.
    #[error(
        "the minion speaks version {0} of Salt's protocol, and version 3 is required; upgrade it \
         to Salt 3006.12, 3007.4 or later"
    )]
    OldProtocol(u64),
    /// The message does not prove that it comes from the minion that it names.
    #[error("the message is not authenticated: {0}")]
    Unauthenticated(&'static str),
    /// An RSA key cannot be read, or is outside the limits.
    #[error("the key {0}")]
    Key(String),
    /// OpenSSL refused an operation on valid input.
    #[error(
        "OpenSSL failed: {0}; if this system forbids SHA-1, set `signing_algorithm: \
         PKCS1v15-SHA224` and `encryption_algorithm: OAEP-SHA224` on the minion"
    )]
    Crypto(String),
}

impl ProtocolError {
    /// Returns a short, stable name for the kind of error, for counters and logs.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Malformed(_) | Self::Field(_) => "malformed",
            Self::TooLarge { .. } => "too_large",
            Self::OldProtocol(_) => "old_protocol",
            Self::Unauthenticated(_) => "unauthenticated",
            Self::Key(_) => "key",
            Self::Crypto(_) => "crypto",
        }
    }
}

impl From<ErrorStack> for ProtocolError {
    fn from(error: ErrorStack) -> Self {
        Self::Crypto(error.to_string())
    }
}
