//! Typed access to the fields of a decoded message.

use crate::error::ProtocolError;
use crate::packed::{self, Packed};
use crate::rsa::{Algorithms, Digest};
use serde_json::{Map, Value};

/// The maximum length of an id or a command, in bytes. Callers may log them.
const NAME_BYTES_MAX: usize = 255;

/// The 32 hexadecimal digits with which a minion ties a reply to its request.
///
/// The master signs the nonce of a peer that has proved nothing, so no other form is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Nonce(String);

impl Nonce {
    /// Returns the digits.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The entries of a map. If a key is repeated, every method uses its last value.
pub(crate) struct Fields(Vec<(Packed, Packed)>);

impl Fields {
    pub(crate) fn new(value: Packed) -> Result<Self, ProtocolError> {
        let Packed::Map(entries) = value else {
            return Err(ProtocolError::Malformed("it is not a map"));
        };

        // A key of another type could become a second `id` in JSON, which no check has seen.
        if !entries.iter().all(|(key, _)| key.is_str()) {
            return Err(ProtocolError::Malformed("the name of a field is not text"));
        }
        Ok(Self(entries))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Packed> {
        self.0.iter().rfind(|(key, _)| key.as_str() == Some(name)).map(|(_, value)| value)
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Packed> {
        let removed = self.0.extract_if(.., |(key, _)| key.as_str() == Some(name));
        removed.last().map(|(_, value)| value)
    }

    pub(crate) fn remove_bytes(&mut self, name: &'static str) -> Result<Vec<u8>, ProtocolError> {
        match self.remove(name) {
            Some(Packed::String(text)) => Ok(text.into_bytes()),
            Some(Packed::Binary(bytes)) => Ok(bytes),
            _ => Err(ProtocolError::Field(name)),
        }
    }

    pub(crate) fn text(&self, name: &'static str) -> Result<&str, ProtocolError> {
        self.get(name).and_then(Packed::as_str).ok_or(ProtocolError::Field(name))
    }

    /// Returns a text that is short and has no control characters.
    pub(crate) fn short_text(&self, name: &'static str) -> Result<String, ProtocolError> {
        let text = self.text(name)?;
        if text.len() > NAME_BYTES_MAX || text.contains(char::is_control) {
            return Err(ProtocolError::Field(name));
        }
        Ok(text.to_owned())
    }

    pub(crate) fn nonce(&self) -> Result<Nonce, ProtocolError> {
        let text = self.text("nonce")?;
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(ProtocolError::Field("nonce"));
        }
        Ok(Nonce(text.to_owned()))
    }

    pub(crate) fn algorithms(&self) -> Result<Algorithms, ProtocolError> {
        Ok(Algorithms {
            encryption: self.digest("enc_algo", "OAEP-")?,
            signature: self.digest("sig_algo", "PKCS1v15-")?,
        })
    }

    pub(crate) fn into_json(self) -> Map<String, Value> {
        packed::entries_to_json(self.0)
    }

    fn digest(&self, name: &'static str, scheme: &str) -> Result<Digest, ProtocolError> {
        match self.text(name)?.strip_prefix(scheme) {
            Some("SHA1") => Ok(Digest::Sha1),
            Some("SHA224") => Ok(Digest::Sha224),
            _ => Err(ProtocolError::Field(name)),
        }
    }
}
