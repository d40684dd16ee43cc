//! The unencrypted outer layer of a message on the request port.
//!
//! Salt's master also takes commands of operators on that port. Here, only a sign-in and a ping can
//! be sent without a session key.

use crate::error::ProtocolError;
use crate::fields::Fields;
use crate::packed::{self, Packed};
use crate::request::SealedRequest;
use crate::sign_in::SignIn;
use saltern_wire::Decoder;
use saltern_wire::limits::STOCK_SIGN_IN_BYTES_MAX;

/// The version of Salt's protocol that gave each minion a session key of its own.
const VERSION: u64 = 3;

/// A message on the request port. Nothing in it has been authenticated.
#[derive(Debug)]
pub enum Envelope {
    /// A request for the symmetric keys.
    SignIn(SignIn),
    /// A check whether the master is alive. The answer is [`ping_reply`].
    Ping,
    /// A request that is sealed with a session key.
    Sealed(SealedRequest),
}

impl Envelope {
    /// Parses a message. If that fails, the answer is [`bad_load`].
    pub fn parse(bytes: &[u8]) -> Result<Self, ProtocolError> {
        let mut envelope = Fields::new(packed::decode_within(Decoder::STRANGER, bytes)?)?;

        match envelope.text("enc")? {
            "aes" => {
                check_version(&envelope)?;
                SealedRequest::parse(envelope).map(Self::Sealed)
            }
            "clear" if bytes.len() > STOCK_SIGN_IN_BYTES_MAX => Err(ProtocolError::TooLarge {
                limit: STOCK_SIGN_IN_BYTES_MAX,
                unit: "bytes, and is not sealed",
            }),
            "clear" => {
                let load =
                    Fields::new(envelope.remove("load").ok_or(ProtocolError::Field("load"))?)?;
                match load.text("cmd")? {
                    "ping" => Ok(Self::Ping),
                    "_auth" => {
                        check_version(&envelope)?;
                        SignIn::parse(load).map(Self::SignIn)
                    }
                    _ => Err(ProtocolError::Unauthenticated("its command is not sealed")),
                }
            }
            _ => Err(ProtocolError::Field("enc")),
        }
    }
}

/// Returns the reply to any refused message. A minion then signs in again, and repeats its request
/// once.
#[must_use]
pub fn bad_load() -> Vec<u8> {
    packed::encode(&"bad load".into())
}

/// Returns the reply to [`Envelope::Ping`].
#[must_use]
pub fn ping_reply() -> Vec<u8> {
    packed::encode(&packed::map([("cmd", "ping".into())]))
}

fn check_version(envelope: &Fields) -> Result<(), ProtocolError> {
    // The first version had no field for its number.
    match envelope.get("version").map_or(Some(1), Packed::as_u64) {
        Some(VERSION) => Ok(()),
        Some(old @ ..VERSION) => Err(ProtocolError::OldProtocol(old)),
        _ => Err(ProtocolError::Field("version")),
    }
}
