//! The requests of an accepted minion, and the master's replies to them.

use crate::crypticle::{Crypticle, Iv};
use crate::error::ProtocolError;
use crate::fields::{Fields, Nonce};
use crate::packed::{self, Packed};
use crate::rsa::{Algorithms, MasterKey, MinionKey};
use serde_json::{Map, Value};

/// A request that has not been authenticated yet.
#[derive(Debug)]
pub struct SealedRequest {
    /// The id that the sender claims. It is safe to log, but may not be a valid minion id.
    pub id: String,
    /// The algorithms for the reply.
    pub algorithms: Algorithms,
    load: Vec<u8>,
}

/// A request that was sealed with the session key of the minion that it names. It may be a replay.
#[derive(Debug)]
pub struct Request {
    /// The command, such as `_return`. It is safe to log.
    pub cmd: String,
    /// The nonce that the reply repeats. A minion reuses it when it retries after a timeout.
    pub nonce: Nonce,
    /// The time on the minion's clock, in seconds since the Unix epoch.
    pub ts: u64,
    /// The proof of the minion's private key, for [`MinionKey::verifies_token`].
    pub tok: Vec<u8>,
    /// All fields except `tok`. [`packed::bytes_of`] reads a field with binary data.
    pub fields: Map<String, Value>,
    algorithms: Algorithms,
}

impl SealedRequest {
    /// Opens the request with the session key of the minion [`Self::id`].
    ///
    /// Fails if it was sealed with another key, names another minion inside, or is malformed.
    pub fn open(&self, session: &Crypticle) -> Result<Request, ProtocolError> {
        let mut load = Fields::new(session.open(&self.load)?)?;
        if load.text("id")? != self.id {
            return Err(ProtocolError::Unauthenticated("it names two different minions"));
        }

        Ok(Request {
            cmd: load.short_text("cmd")?,
            nonce: load.nonce()?,
            ts: load.get("ts").and_then(Packed::as_u64).ok_or(ProtocolError::Field("ts"))?,
            tok: load.remove_bytes("tok")?,
            fields: load.into_json(),
            algorithms: self.algorithms,
        })
    }

    pub(crate) fn parse(mut envelope: Fields) -> Result<Self, ProtocolError> {
        Ok(Self {
            id: envelope.short_text("id")?,
            algorithms: envelope.algorithms()?,
            load: envelope.remove_bytes("load")?,
        })
    }
}

impl Request {
    /// Returns the reply to any command except `_pillar`. Fails only if OpenSSL does.
    pub fn reply(
        &self,
        session: &Crypticle,
        result: &Packed,
        iv: Iv,
    ) -> Result<Vec<u8>, ProtocolError> {
        Ok(packed::encode(&session.seal(result, Some(&self.nonce), iv)?.into()))
    }

    /// Returns the reply to `_pillar`. It is signed, and sealed with `fresh_key`, which must be
    /// random and is encrypted for `minion`.
    ///
    /// It takes one private-key operation, and fails only if OpenSSL does.
    pub fn pillar_reply(
        &self,
        master: &MasterKey,
        minion: &MinionKey,
        pillar: Packed,
        fresh_key: &Crypticle,
        iv: Iv,
    ) -> Result<Vec<u8>, ProtocolError> {
        let key = minion.encrypt(fresh_key.to_text().as_bytes(), self.algorithms.encryption)?;

        // The signature covers the key and the nonce, which ties it to this minion and request.
        let data = packed::encode(&packed::map([
            ("key", key.as_slice().into()),
            ("pillar", pillar),
            ("nonce", self.nonce.as_str().into()),
        ]));
        let signature = master.sign(&data, self.algorithms.signature)?;

        let signed = packed::map([("data", data.into()), ("sig", signature.into())]);
        let sealed = fresh_key.seal(&signed, None, iv)?;
        Ok(packed::encode(&packed::map([("key", key.into()), ("pillar", sealed.into())])))
    }
}
