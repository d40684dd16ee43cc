//! Jobs as a master sends them on the publish port.

use crate::crypticle::Iv;
use crate::error::ProtocolError;
use crate::packed::{self, Packed};
use crate::rsa::{Digest, MasterKey};
use crate::sign_in::PublicationKey;
use serde_json::{Map, Value};

/// The target of a publication, which each receiving minion checks itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recipient<'a> {
    /// Any minion that receives the publication.
    Any,
    /// The minion with exactly this id.
    Minion(&'a str),
}

/// A job for a stock minion.
#[derive(Debug, Clone, Copy)]
pub struct Publication<'a> {
    /// The id of the job.
    pub jid: &'a str,
    /// The protection against replays. Until it signs in again, a minion ignores a publication
    /// whose number is not above all earlier ones from the same address.
    pub serial: u64,
    /// The minion that runs the job.
    pub recipient: Recipient<'a>,
    /// The execution function, such as `test.ping`.
    pub function: &'a str,
    /// The positional arguments.
    pub arguments: &'a [Value],
    /// The keyword arguments.
    pub keywords: &'a Map<String, Value>,
    /// The user who started the job, for the minion's log.
    pub user: &'a str,
    /// The minion that started the job, if one did. The function sees it as `__pub_id`.
    pub peer: Option<&'a str>,
}

impl Publication<'_> {
    /// Returns the message for the publish port. Fails only if OpenSSL does.
    ///
    /// With a `signer`, it takes one private-key operation. A minion that is configured with
    /// `sign_pub_messages` requires the signature, and other minions ignore it.
    pub fn seal(
        &self,
        key: &PublicationKey,
        signer: Option<&MasterKey>,
        iv: Iv,
    ) -> Result<Vec<u8>, ProtocolError> {
        let load = key.key.seal(&self.load(), None, iv)?;

        // The master chooses this algorithm, and minions that forbid SHA-1 accept it too.
        let mut message = vec![("enc", "aes".into())];
        if let Some(master) = signer {
            message.push(("sig_algo", "PKCS1v15-SHA224".into()));
            message.push(("sig", master.sign(&load, Digest::Sha224)?.into()));
        }
        message.push(("load", load.into()));
        Ok(packed::encode(&packed::map(message)))
    }

    fn load(&self) -> Packed {
        let mut arguments: Vec<_> = self.arguments.iter().map(packed::from_json).collect();
        if !self.keywords.is_empty() {
            let keywords =
                self.keywords.iter().map(|(name, value)| (name.as_str(), packed::from_json(value)));
            arguments.push(packed::map(keywords.chain([("__kwarg__", true.into())])));
        }

        let (target, target_type) = match self.recipient {
            Recipient::Any => ("*".into(), "glob"),
            Recipient::Minion(id) => (Packed::Array(vec![id.into()]), "list"),
        };

        let mut load = vec![
            ("fun", self.function.into()),
            ("arg", arguments.into()),
            ("tgt", target),
            ("tgt_type", target_type.into()),
            ("jid", self.jid.into()),
            ("serial", self.serial.into()),
            ("ret", "".into()),
            ("user", self.user.into()),
        ];
        load.extend(self.peer.map(|peer| ("id", peer.into())));
        packed::map(load)
    }
}
