//! The data keys, which encrypt the values that operators store with `saltern secret`. Each data
//! key can be derived in two ways:
//!
//! ```text
//!   state secret ─▶ key pair ─ Diffie-Hellman with the CA's public key ───▶ data key
//!   root key ───────────────── Diffie-Hellman with the pair's public key ─▶ same data key
//! ```
//!
//! The pair's public key serves as the id of the data key. Masters decrypt a value using the state
//! secret, while `restore` and `recover` use the root key. A backup alone is not enough to decrypt
//! anything.
//!
//! Values are not encrypted again when the state secret is rotated. Instead, the data keys that are
//! still in use are stored, encrypted, in the replicated check value of the new state secret (see
//! ADR 44 for the reasons). A former state secret cannot decrypt any value that was set after its
//! rotation.

use super::keyring::{Keyring, check_payload, make_check_with_payload};
use saltern_store::pillar::{SealedSecret, SealedValue};
use saltern_store::{StoreError, Tables};
use saltern_wire::crypto::PublicKey;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::crypto::threshold::{Share, ThresholdError};
use saltern_wire::io::{Entropy, draw};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// The context string under which the values of secrets are encrypted.
const CONTEXT: &str = "secret";

/// The keys that encrypt operators' secret values, indexed by their id. A key's id is the public
/// half of the key pair from which it was derived.
type DataKeyMap = BTreeMap<[u8; 32], Zeroizing<[u8; 32]>>;

/// The reason why a master cannot read the value of a secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// This master does not have the current state secret (the key that the masters share) yet. It
    /// will receive the secret, and other masters may have it already.
    #[error(
        "this master has not received the current cluster encryption key yet; try again, or use \
         another master"
    )]
    NoStateSecret,
    /// The data key cannot be derived from the CA's public key.
    #[error(transparent)]
    Key(#[from] ThresholdError),
    /// No known data key decrypts the secret with this name.
    #[error(
        "cannot decrypt the secret {0}, which can happen after a restore without the root key; set \
         it again with `saltern secret set {0}`"
    )]
    Unreadable(String),
    /// No secret has this name.
    #[error("secret {0} not found; create it with `saltern secret set {0}`")]
    NotFound(String),
}

/// The encryption keys (data keys) for the values of `saltern secret`: the one derived from the
/// masters' current shared secret, and earlier ones that are still in use.
pub struct DataKeys {
    /// The epoch of the current state secret.
    epoch: u64,
    /// The id of the data key with which new values are encrypted.
    current: PublicKey,
    keys: DataKeyMap,
}

impl DataKeys {
    /// Loads the keys that encrypt operators' secret values. The current key is derived from the
    /// state secret (the key that the masters share) in `ring`. Earlier keys are decrypted from
    /// `tables`.
    ///
    /// Fails with `NoStateSecret` if this master does not have the current state secret. Also fails
    /// if the tables cannot be read or the key derivation fails.
    pub fn load(tables: &Tables, ring: &Keyring) -> Result<Self, SecretError> {
        // Read the epoch before the secret. If a rotation happens in between, new values carry the
        // old epoch and the state machine rejects them.
        let epoch = tables.secret_epochs()?.epoch;
        let ca = tables.ca().ok_or(SecretError::NoStateSecret)?;
        let secret = ring.current_secret(&ca).ok_or(SecretError::NoStateSecret)?;

        // The check value carries the earlier data keys, as pairs of a 32-byte id and a 32-byte
        // key.
        let payload = check_payload(&secret, &ca.secret_check);
        let (former, _) = payload.as_chunks::<32>().0.as_chunks::<2>();
        let mut keys: DataKeyMap =
            former.iter().map(|[id, key]| (*id, Zeroizing::new(*key))).collect();

        // Derive the current data key from the state secret and the CA's public key.
        let pair = Share::from_seed(&Zeroizing::new(blake3::derive_key(
            "saltern 2026 data key",
            secret.as_slice(),
        )));
        let current = pair.public_key();
        keys.insert(current.0, pair.diffie_hellman(&ca.public_key)?);
        Ok(Self { epoch, current, keys })
    }

    /// Encrypts `value` with the current data key, for storing in the replicated tables.
    pub fn seal(&self, value: &str, entropy: &dyn Entropy) -> SealedValue {
        self.seal_as(CONTEXT, value, entropy)
    }

    /// Does the same as [`Self::seal`] for the kind of data that `context` names.
    pub fn seal_as(
        &self,
        context: &'static str,
        value: &str,
        entropy: &dyn Entropy,
    ) -> SealedValue {
        let bytes =
            Sealer::new(*self.keys[&self.current.0]).seal(context, value.as_bytes(), draw(entropy));
        SealedValue { epoch: self.epoch, key: self.current, bytes }
    }

    /// Derives a key for `purpose` from the current data key. Every master derives the same key,
    /// until the state secret is rotated.
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        let parent = blake3::derive_key("saltern 2026 derived key", &*self.keys[&self.current.0]);
        blake3::keyed_hash(&parent, purpose.as_bytes()).into()
    }

    /// Decrypts the value of a secret.
    ///
    /// Fails with `Unreadable` if its data key is unknown or does not decrypt it.
    pub fn open(
        &self,
        SealedSecret { record, value }: &SealedSecret,
    ) -> Result<Zeroizing<String>, SecretError> {
        self.open_as(CONTEXT, value.key, &value.bytes)
            .ok_or_else(|| SecretError::Unreadable(record.name.clone()))
    }

    /// Decrypts `bytes`, which [`Self::seal_as`] has encrypted under `context` with the data key
    /// `key`. Returns `None` if that key is unknown or does not decrypt them.
    pub fn open_as(
        &self,
        context: &'static str,
        key: PublicKey,
        bytes: &[u8],
    ) -> Option<Zeroizing<String>> {
        let plain = Sealer::new(**self.keys.get(&key.0)?).open(context, bytes).ok()?;
        Some(Zeroizing::new(String::from_utf8_lossy(&plain).into_owned()))
    }

    /// Returns whether `secret` was encrypted with the current key, rather than with one from
    /// before a rotation.
    pub fn is_current(&self, secret: &SealedSecret) -> bool {
        secret.value.key == self.current
    }

    /// Returns the check value for rotating the masters' shared secret to `next`.
    ///
    /// A check value is a record in the tables that only this shared secret decrypts. It identifies
    /// `next`, and carries the encryption keys (data keys) that `secrets` still use, and those
    /// whose ids are in `other_keys`.
    ///
    /// The current data key is included even if it is unused, because a value encrypted with it may
    /// be about to be committed.
    pub fn into_secret_check(
        mut self,
        secrets: &[SealedSecret],
        other_keys: &[PublicKey],
        next: &[u8; 32],
        entropy: &dyn Entropy,
    ) -> Vec<u8> {
        self.keys.retain(|id, _| {
            *id == self.current.0
                || other_keys.contains(&PublicKey(*id))
                || secrets.iter().any(|secret| secret.value.key.0 == *id)
        });
        make_check_with_keys(&self.keys, next, entropy)
    }
}

/// Keeps the operators' `secrets` readable after a restore or recovery, which replaces the masters'
/// shared secret with `next`.
///
/// Derives their encryption keys from the CA's `root_key`. Returns these keys encrypted with
/// `next`, as the check value that the caller stores in the tables.
pub fn recover(
    root_key: &Share,
    secrets: &[SealedSecret],
    next: &[u8; 32],
    entropy: &dyn Entropy,
) -> Vec<u8> {
    let id_and_data_key = |secret: &SealedSecret| {
        Some((secret.value.key.0, root_key.diffie_hellman(&secret.value.key).ok()?))
    };
    make_check_with_keys(&secrets.iter().filter_map(id_and_data_key).collect(), next, entropy)
}

/// Reads the value of one secret, for this master's own use.
///
/// Fails if the secret does not exist, or if this master cannot decrypt it.
pub fn read(tables: &Tables, ring: &Keyring, name: &str) -> Result<Zeroizing<String>, SecretError> {
    let secret = tables.sealed_secret(name)?;
    let secret = secret.ok_or_else(|| SecretError::NotFound(name.to_owned()))?;
    DataKeys::load(tables, ring)?.open(&secret)
}

/// Encrypts `keys` with the masters' shared `secret`. The result is the check value, by which the
/// tables identify that secret.
fn make_check_with_keys(keys: &DataKeyMap, secret: &[u8; 32], entropy: &dyn Entropy) -> Vec<u8> {
    let payload = Zeroizing::new(
        keys.iter().flat_map(|(id, key)| [*id, **key]).flatten().collect::<Vec<u8>>(),
    );
    make_check_with_payload(secret, &payload, entropy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_store::StoreHealth;
    use saltern_store::kv::memory::MemoryEngine;
    use saltern_wire::LogicalTime;
    use saltern_wire::pillar::{SecretReaders, SecretRecord};
    use std::path::Path;
    use std::sync::Arc;

    #[test]
    fn a_secret_that_was_never_set_is_not_found() {
        let tables =
            Tables::open(Arc::new(MemoryEngine::new()), Path::new("/state"), StoreHealth::new())
                .unwrap();
        let ring = Keyring::new(&Zeroizing::new([1; 32]));

        let result = read(&tables, &ring, "db");

        assert!(matches!(result, Err(SecretError::NotFound(name)) if name == "db"));
    }

    #[test]
    fn a_secret_that_was_sealed_with_an_unknown_key_is_unreadable() {
        let keys = DataKeys { epoch: 1, current: PublicKey([1; 32]), keys: DataKeyMap::new() };
        let record = SecretRecord {
            name: "db".into(),
            readers: SecretReaders::default(),
            set: LogicalTime::ZERO,
            by: "root".into(),
        };

        let value = SealedValue { epoch: 0, key: PublicKey([2; 32]), bytes: Vec::new() };

        let result = keys.open(&SealedSecret { record, value });

        assert!(matches!(result, Err(SecretError::Unreadable(name)) if name == "db"));
    }
}
