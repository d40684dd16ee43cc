//! The gateway's RSA key, and the symmetric keys that are derived from it.
//!
//! All masters derive the same keys. A minion that has signed in at one master can therefore use
//! any other, and a sign-in writes nothing to the log.

pub use saltern_salt_protocol::MasterKey;

use saltern_consensus::pki::keyring::Keyring;
use saltern_consensus::pki::secrets::{DataKeys, SecretError};
use saltern_model::stock::StockKey;
use saltern_salt_protocol::{Crypticle, MinionKey, ProtocolError, PublicationKey};
use saltern_store::gateway::{GatewayCommand, GatewayKey};
use saltern_store::{StoreError, Tables};
use saltern_wire::Ordinal;
use saltern_wire::crypto::PublicKey;
use saltern_wire::io::Entropy;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The context under which the private key is encrypted.
const SEALING_CONTEXT: &str = "gateway key";

/// The reason why the gateway's key cannot be stored or used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// No key has been generated or imported.
    #[error(
        "the gateway has no key; create one with `saltern cluster gateway init`, or take over \
         Salt's key with `saltern migrate import --role keys`"
    )]
    Missing,
    /// None of the cluster's data keys decrypts the private key.
    #[error(
        "cannot decrypt the gateway's key, which can happen after a restore without the root key; \
         import it again with --force, or run `saltern cluster gateway init --replace`"
    )]
    Unreadable,
    /// The tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// This master lacks the cluster encryption key.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// OpenSSL refuses the key.
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
}

/// Builds the command that stores `key` as the gateway's key. With `replace`, the command also
/// succeeds if the gateway has another key.
///
/// Fails if this master lacks the cluster encryption key.
pub fn set_key_command(
    tables: &Tables,
    ring: &Keyring,
    entropy: &dyn Entropy,
    key: &MasterKey,
    replace: bool,
) -> Result<GatewayCommand, KeyError> {
    let private = DataKeys::load(tables, ring)?.seal_as(SEALING_CONTEXT, &key.to_pem()?, entropy);
    Ok(GatewayCommand::SetKey { public: StockKey(key.public_pem()), private, replace })
}

/// Converts a minion's public key from PEM text to the form in which the cluster stores it.
///
/// Fails if the text is not an RSA key that the gateway accepts.
pub fn stock_key(pem: &str) -> Result<StockKey, ProtocolError> {
    Ok(StockKey(MinionKey::from_pem(pem)?.to_pem()))
}

/// The decrypted keys of one epoch.
pub(crate) struct Keys {
    /// The row from which the keys come.
    pub(crate) stored: GatewayKey,
    pub(crate) master: Arc<MasterKey>,
    /// The key for publications, which Salt calls `aes`.
    pub(crate) publication: PublicationKey,
    /// A hash of the private key, from which the symmetric keys are derived.
    seed: Zeroizing<[u8; 32]>,
}

impl Keys {
    /// Decrypts `stored`. The RSA key of `previous` is reused if it is the same, because validating
    /// one takes tens of milliseconds.
    pub(crate) fn open(
        stored: GatewayKey,
        previous: Option<&Self>,
        tables: &Tables,
        ring: &Keyring,
    ) -> Result<Self, KeyError> {
        let (master, seed) = match previous.filter(|keys| keys.stored.private == stored.private) {
            Some(previous) => (Arc::clone(&previous.master), previous.seed.clone()),
            None => {
                let sealed = &stored.private.value;
                let pem = DataKeys::load(tables, ring)?
                    .open_as(SEALING_CONTEXT, sealed.key, &sealed.bytes)
                    .ok_or(KeyError::Unreadable)?;
                let seed = blake3::derive_key("saltern 2026 gateway", pem.as_bytes());
                (Arc::new(MasterKey::from_pem(&pem)?), Zeroizing::new(seed))
            }
        };

        let aes = derive(&seed, &format!("publications {}", stored.epoch));
        Ok(Self { publication: PublicationKey::new(&master, aes)?, stored, master, seed })
    }

    /// Returns the key for the requests of the minion with this `identity` and `ordinal`.
    pub(crate) fn session(&self, identity: &PublicKey, ordinal: Ordinal) -> Crypticle {
        let epoch = self.stored.session_epoch;
        derive(&self.seed, &format!("session {epoch} {identity} {}", ordinal.0))
    }
}

fn derive(seed: &[u8; 32], purpose: &str) -> Crypticle {
    let mut bytes = [0; 56];
    blake3::Hasher::new_keyed(seed).update(purpose.as_bytes()).finalize_xof().fill(&mut bytes);
    Crypticle::from_bytes(bytes)
}
