//! The data keys, which encrypt the values of `saltern secret` and all sensitive values. Each data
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
//! Values are not encrypted again when the state secret is rotated. Instead, the former data keys
//! are stored, encrypted, in the replicated check value of the new state secret (see ADR 44 for the
//! reasons). A former state secret cannot decrypt any value that was set after its rotation.

use super::keyring::{
    DataKey, Keyring, data_key_pair, former_data_keys, make_check_with_keys, split_check,
};
use saltern_store::pillar::{SealedSecret, SealedValue};
use saltern_store::{StoreError, Tables};
use saltern_wire::crypto::PublicKey;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::crypto::threshold::{Share, ThresholdError};
use saltern_wire::io::{Entropy, draw};
use saltern_wire::limits::FORMER_DATA_KEYS_MAX;
use saltern_wire::sensitive::{SealingKeys, SensitiveError};
use std::sync::Arc;
use zeroize::Zeroizing;

/// The context string under which the values of secrets are encrypted.
const CONTEXT: &str = "secret";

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
    /// The data key with which new values are encrypted.
    current: DataKey,
    /// The earlier data keys, oldest first.
    former: Vec<DataKey>,
}

/// The data keys of a master as they are at each use, for sealing and opening sensitive values.
pub struct ClusterKeys {
    tables: Arc<Tables>,
    ring: Arc<Keyring>,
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

        // Derive the current data key from the state secret and the CA's public key.
        let pair = data_key_pair(&secret);
        let current = (pair.public_key(), pair.diffie_hellman(&ca.public_key)?);
        Ok(Self { epoch, current, former: former_data_keys(&secret, &ca.secret_check) })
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
        let (id, key) = &self.current;
        let bytes = Sealer::new(**key).seal(context, value.as_bytes(), draw(entropy));
        SealedValue { epoch: self.epoch, key: *id, bytes }
    }

    /// Derives a key for `purpose` from the current data key. Every master derives the same key,
    /// until the state secret is rotated.
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        let parent = blake3::derive_key("saltern 2026 derived key", &*self.current.1);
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
        let plain = Sealer::new(**self.find(key)?).open(context, bytes).ok()?;
        Some(Zeroizing::new(String::from_utf8_lossy(&plain).into_owned()))
    }

    /// Returns whether `secret` was encrypted with the current key, rather than with one from
    /// before a rotation.
    pub fn is_current(&self, secret: &SealedSecret) -> bool {
        secret.value.key == self.current.0
    }

    /// Returns the check value for rotating the masters' shared secret to `next`.
    ///
    /// A check value is a record in the tables that only this shared secret decrypts. It identifies
    /// `next`, and carries the newest data keys, and any older ones that `secrets` still use.
    pub fn into_secret_check(
        self,
        secrets: &[SealedSecret],
        next: &[u8; 32],
        entropy: &dyn Entropy,
    ) -> Vec<u8> {
        let mut keys = self.former;
        keys.push(self.current);
        make_check_with_keys(next, &retained(keys, secrets), entropy)
    }

    /// Returns the data key with this `id`, or `None` if it is not retained.
    fn find(&self, id: PublicKey) -> Option<&Zeroizing<[u8; 32]>> {
        let mut keys = self.former.iter().chain([&self.current]);
        keys.find(|(each, _)| *each == id).map(|(_, key)| key)
    }
}

impl ClusterKeys {
    /// Creates the keys of the master that has these `tables` and this `ring` of state secrets.
    pub fn new(tables: &Arc<Tables>, ring: &Arc<Keyring>) -> Self {
        Self { tables: Arc::clone(tables), ring: Arc::clone(ring) }
    }

    fn load(&self) -> Result<DataKeys, SensitiveError> {
        let keys = DataKeys::load(&self.tables, &self.ring);
        keys.map_err(|error| SensitiveError::NoKey(error.to_string()))
    }
}

impl SealingKeys for ClusterKeys {
    fn current(&self) -> Result<(PublicKey, Zeroizing<[u8; 32]>), SensitiveError> {
        Ok(self.load()?.current)
    }

    fn find(&self, id: PublicKey) -> Result<Zeroizing<[u8; 32]>, SensitiveError> {
        self.load()?.find(id).cloned().ok_or(SensitiveError::Unreadable)
    }
}

/// Keeps the operators' `secrets` and all sensitive values readable after a restore or recovery,
/// which replaces the masters' shared secret with `next`.
///
/// Derives their data keys, which `former_check` names, from the CA's `root_key`. Returns these
/// keys encrypted with `next`, as the check value that the caller stores in the tables.
pub fn recover(
    root_key: &Share,
    former_check: &[u8],
    secrets: &[SealedSecret],
    next: &[u8; 32],
    entropy: &dyn Entropy,
) -> Vec<u8> {
    // The check value does not name the keys that were lost together with a state secret.
    let (mut ids, _) = split_check(former_check);
    for secret in secrets {
        if !ids.contains(&secret.value.key) {
            ids.insert(0, secret.value.key);
        }
    }

    let derive = |id: PublicKey| Some((id, root_key.diffie_hellman(&id).ok()?));
    let keys = ids.into_iter().filter_map(derive).collect();
    make_check_with_keys(next, &retained(keys, secrets), entropy)
}

/// Reads the value of one secret, for this master's own use.
///
/// Fails if the secret does not exist, or if this master cannot decrypt it.
pub fn read(tables: &Tables, ring: &Keyring, name: &str) -> Result<Zeroizing<String>, SecretError> {
    let secret = tables.sealed_secret(name)?;
    let secret = secret.ok_or_else(|| SecretError::NotFound(name.to_owned()))?;
    DataKeys::load(tables, ring)?.open(&secret)
}

/// Returns the newest of `keys`, which are ordered by age, and the older ones that `secrets` use.
///
/// Sensitive values are stored in many tables. Keeping keys by age spares each table a search.
fn retained(mut keys: Vec<DataKey>, secrets: &[SealedSecret]) -> Vec<DataKey> {
    let newest = keys.split_off(keys.len().saturating_sub(FORMER_DATA_KEYS_MAX));
    keys.retain(|(id, _)| secrets.iter().any(|secret| secret.value.key == *id));
    keys.extend(newest);
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_model::secret::{SecretReaders, SecretRecord};
    use saltern_store::StoreHealth;
    use saltern_store::kv::memory::MemoryEngine;
    use saltern_wire::LogicalTime;
    use std::path::Path;

    #[test]
    fn a_data_key_that_no_secret_uses_outlives_a_rotation_and_a_restore() {
        let entropy = &saltern_system::clock::SystemEntropy;
        let root_key = Share::from_seed(&Zeroizing::new([9; 32]));
        let data_key = |secret: &[u8; 32]| {
            let pair = data_key_pair(secret);
            (pair.public_key(), pair.diffie_hellman(&root_key.public_key()).unwrap())
        };
        let first = DataKeys { epoch: 0, current: data_key(&[1; 32]), former: Vec::new() };

        let rotated = first.into_secret_check(&[], &[2; 32], entropy);
        let restored = recover(&root_key, &rotated, &[], &[3; 32], entropy);

        assert!(former_data_keys(&[2; 32], &rotated) == [data_key(&[1; 32])]);
        assert!(former_data_keys(&[3; 32], &restored) == [data_key(&[1; 32]), data_key(&[2; 32])]);
    }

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
        let current = (PublicKey([1; 32]), Zeroizing::new([1; 32]));
        let keys = DataKeys { epoch: 1, current, former: Vec::new() };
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
