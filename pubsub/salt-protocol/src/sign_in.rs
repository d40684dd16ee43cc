//! A minion's sign-in, and the master's replies to it.
//!
//! A sign-in proves nothing about its sender: any peer that knows a minion's public key can make or
//! replay one. Such a peer learns whether the key is accepted, and gets secrets that only the real
//! minion can decrypt. A sign-in must therefore never mark a minion as present, or change its keys.

use crate::crypticle::Crypticle;
use crate::error::ProtocolError;
use crate::fields::{Fields, Nonce};
use crate::packed::{self, Packed};
use crate::rsa::{Algorithms, MasterKey, MinionKey};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value};

/// A minion's request for the symmetric keys.
#[derive(Debug, Clone)]
pub struct SignIn {
    /// The id that the sender claims. It is safe to log, but may not be a valid minion id.
    pub id: String,
    /// The nonce that the reply repeats.
    pub nonce: Nonce,
    /// The public key that the sender claims.
    pub key: MinionKey,
    /// The grains that the minion's `autosign_grains` lists.
    pub autosign_grains: Map<String, Value>,
    /// The algorithms for the reply.
    pub algorithms: Algorithms,
    /// A challenge that is encrypted for the master, from a minion that has pinned a master's key.
    token: Option<Vec<u8>>,
}

/// The reason why a sign-in gets no keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial {
    /// The key waits for an operator. The minion keeps asking the same master.
    Pending,
    /// The key is rejected, or the id has another key. The minion exits, unless it is configured
    /// with `rejected_retry`.
    Refused,
    /// The master cannot decide now. A minion in failover mode tries its next master.
    Full,
}

/// The key that seals publications, with the master's signature of it. Reusing this value saves one
/// private-key operation in each sign-in.
#[derive(Debug, Clone)]
pub struct PublicationKey {
    pub(crate) key: Crypticle,
    signature: Vec<u8>,
}

impl PublicationKey {
    /// Signs the SHA-256 of `key` with `master`, which proves to a minion that the key comes from
    /// the master that it has pinned. Fails only if OpenSSL does.
    pub fn new(master: &MasterKey, key: Crypticle) -> Result<Self, ProtocolError> {
        let digest = hex::encode(openssl::sha::sha256(key.to_text().as_bytes()));
        Ok(Self { signature: master.sign_x931(digest.as_bytes())?, key })
    }
}

impl SignIn {
    /// Returns the reply that gives both symmetric keys to the owner of [`Self::key`]. The caller
    /// must have checked that this key is the accepted one for [`Self::id`].
    ///
    /// It takes up to two private-key operations, and fails only if OpenSSL does.
    pub fn accept(
        &self,
        master: &MasterKey,
        publication: &PublicationKey,
        session: &Crypticle,
        publish_port: u16,
    ) -> Result<Vec<u8>, ProtocolError> {
        let encrypt =
            |secret: &[u8]| self.key.encrypt(secret, self.algorithms.encryption).map(Packed::from);

        let mut load = vec![
            ("enc", "pub".into()),
            ("pub_key", master.public_pem().into()),
            ("publish_port", publish_port.into()),
            ("aes", encrypt(publication.key.to_text().as_bytes())?),
            ("session", encrypt(session.to_text().as_bytes())?),
            ("sig", publication.signature.as_slice().into()),
        ];
        if let Some(token) = &self.token {
            load.push(("token", encrypt(&self.answer_challenge(master, token))?));
        }
        self.signed_reply(master, load)
    }

    /// Returns a reply without keys. It takes one private-key operation, and fails only if OpenSSL
    /// does.
    pub fn deny(&self, master: &MasterKey, denial: Denial) -> Result<Vec<u8>, ProtocolError> {
        let ret = match denial {
            Denial::Pending => true.into(),
            Denial::Refused => false.into(),
            Denial::Full => "full".into(),
        };
        self.signed_reply(master, vec![("ret", ret)])
    }

    pub(crate) fn parse(mut load: Fields) -> Result<Self, ProtocolError> {
        let token = load.get("token").is_some().then(|| load.remove_bytes("token")).transpose()?;
        let autosign_grains = match load.remove("autosign_grains") {
            Some(grains) => Fields::new(grains)?.into_json(),
            None => Map::new(),
        };

        Ok(Self {
            id: load.short_text("id")?,
            nonce: load.nonce()?,
            algorithms: load.algorithms()?,
            key: MinionKey::from_pem(load.text("pub")?)?,
            autosign_grains,
            token,
        })
    }

    /// Returns the plaintext of `token` if it has the form of a challenge, and otherwise nothing.
    ///
    /// The caller encrypts both results alike. A reply therefore does not tell a third party
    /// whether the decryption worked, and an accepted minion cannot have other data decrypted. A
    /// minion that has pinned another master's key gets a reply from which it can report that.
    fn answer_challenge(&self, master: &MasterKey, token: &[u8]) -> Vec<u8> {
        let plaintext = master.decrypt(token, self.algorithms.encryption).unwrap_or_default();
        let is_challenge =
            BASE64_STANDARD.decode(&plaintext).is_ok_and(|bytes| bytes.len() == Crypticle::BYTES);
        if is_challenge { plaintext } else { Vec::new() }
    }

    fn signed_reply(
        &self,
        master: &MasterKey,
        mut load: Vec<(&str, Packed)>,
    ) -> Result<Vec<u8>, ProtocolError> {
        load.push(("nonce", self.nonce.as_str().into()));
        let load = packed::encode(&packed::map(load));
        let signature = master.sign(&load, self.algorithms.signature)?;

        let reply = [("enc", "clear".into()), ("load", load.into()), ("sig", signature.into())];
        Ok(packed::encode(&packed::map(reply)))
    }
}
