//! The keys that seal the values of `saltern secret`.
//!
//! ```text
//!   state secret ─▶ key pair ── Diffie-Hellman with the CA's public key ──▶ data key, named by the pair's public half
//!   root key ────────────────── Diffie-Hellman with that name ────────────▶ the same data key
//! ```
//!
//! So masters open a secret with the state secret, and `restore` and `recover` open it with the
//! root key; a backup alone opens nothing. When the state secret changes no value is sealed anew:
//! the data keys that are still in use go into the truth's check of the new one. Why: ADR 44.
//!
//! **Invariants.** A former state secret opens no value that was set after it.

use super::ring::{Keyring, carried_by, check_carrying};
use saltern_store::pillar::{SealedSecret, SealedValue};
use saltern_store::{StoreError, Tables};
use saltern_wire::crypto::PublicKey;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::crypto::threshold::{Share, ThresholdError};
use saltern_wire::io::{Entropy, draw};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// What values are sealed as.
const CONTEXT: &str = "secret";

/// Data keys by their names.
type Keys = BTreeMap<[u8; 32], Zeroizing<[u8; 32]>>;

/// The reasons why a master cannot read the value of a secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// This master lacks the state secret in force. It will receive it, and others may have it.
    #[error(
        "this master has not been given the newest state secret yet: try again, or ask another one"
    )]
    NoStateSecret,
    /// The data key cannot be derived from the CA's public key.
    #[error(transparent)]
    Key(#[from] ThresholdError),
    /// No known data key opens the secret with this name.
    #[error("the secret {0} does not open, as after a restore without the root key: set it again")]
    Unreadable(String),
    /// No secret has this name.
    #[error("there is no secret {0}: make it with `saltern secret set {0}`")]
    NotFound(String),
}

/// The data key of the state secret in force, and the former ones that are still in use.
pub struct DataKeys {
    epoch: u64,
    current: PublicKey,
    keys: Keys,
}

impl DataKeys {
    /// Fails while this master lacks the state secret in force.
    pub fn of(tables: &Tables, ring: &Keyring) -> Result<Self, SecretError> {
        // In this order: after a rotation in between, the truth refuses what is sealed.
        let epoch = tables.secrets()?.epoch;
        let ca = tables.ca().ok_or(SecretError::NoStateSecret)?;
        let secret = ring.in_force(&ca).ok_or(SecretError::NoStateSecret)?;
        let carried = carried_by(&secret, &ca.secret_check);
        let (former, _) = carried.as_chunks::<32>().0.as_chunks::<2>();
        let mut keys: Keys =
            former.iter().map(|[name, key]| (*name, Zeroizing::new(*key))).collect();
        let pair = Share::whole(&Zeroizing::new(blake3::derive_key(
            "saltern 2026 data key",
            secret.as_slice(),
        )));
        let current = pair.public_key();
        keys.insert(current.0, pair.agree(&ca.public_key)?);
        Ok(Self { epoch, current, keys })
    }

    /// Seals a value for the truth.
    pub fn seal(&self, value: &str, entropy: &dyn Entropy) -> SealedValue {
        let bytes =
            Sealer::new(*self.keys[&self.current.0]).seal(CONTEXT, value.as_bytes(), draw(entropy));
        SealedValue { epoch: self.epoch, key: self.current, bytes }
    }

    /// Decrypts the value of a secret. Fails if its data key is not known.
    pub fn open(
        &self,
        SealedSecret { record, value }: &SealedSecret,
    ) -> Result<Zeroizing<String>, SecretError> {
        let plain = self
            .keys
            .get(&value.key.0)
            .and_then(|key| Sealer::new(**key).open(CONTEXT, &value.bytes).ok());
        let plain = plain.ok_or_else(|| SecretError::Unreadable(record.name.clone()))?;
        Ok(Zeroizing::new(String::from_utf8_lossy(&plain).into_owned()))
    }

    /// Whether a secret was set under the state secret in force.
    pub fn is_current(&self, secret: &SealedSecret) -> bool {
        secret.value.key == self.current
    }

    /// The truth's check of the state secret `next`. The current key is carried even if unused: a
    /// value may be on its way.
    pub fn hand_on(
        mut self,
        secrets: &[SealedSecret],
        next: &[u8; 32],
        entropy: &dyn Entropy,
    ) -> Vec<u8> {
        self.keys.retain(|name, _| {
            *name == self.current.0 || secrets.iter().any(|secret| secret.value.key.0 == *name)
        });
        check_with(&self.keys, next, entropy)
    }
}

/// The truth's check of the state secret `next`, for a master that carries the truth on with the
/// root key.
pub fn recover(
    root_key: &Share,
    secrets: &[SealedSecret],
    next: &[u8; 32],
    entropy: &dyn Entropy,
) -> Vec<u8> {
    let key =
        |secret: &SealedSecret| Some((secret.value.key.0, root_key.agree(&secret.value.key).ok()?));
    check_with(&secrets.iter().filter_map(key).collect(), next, entropy)
}

/// Reads the value of one secret, for this master's own use.
///
/// Fails if the secret does not exist, or if this master cannot decrypt it.
pub fn read(tables: &Tables, ring: &Keyring, name: &str) -> Result<Zeroizing<String>, SecretError> {
    let secret = tables.sealed_secret(name)?;
    let secret = secret.ok_or_else(|| SecretError::NotFound(name.to_owned()))?;
    DataKeys::of(tables, ring)?.open(&secret)
}

fn check_with(keys: &Keys, secret: &[u8; 32], entropy: &dyn Entropy) -> Vec<u8> {
    let carried = Zeroizing::new(
        keys.iter().flat_map(|(name, key)| [*name, **key]).flatten().collect::<Vec<u8>>(),
    );
    check_carrying(secret, &carried, entropy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_store::StoreHealth;
    use saltern_store::kv::memory::MemoryEngine;
    use saltern_wire::LogicalTime;
    use saltern_wire::pillar::{Readers, SecretRecord};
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
        let keys = DataKeys { epoch: 1, current: PublicKey([1; 32]), keys: Keys::new() };
        let record = SecretRecord {
            name: "db".into(),
            readers: Readers::default(),
            set: LogicalTime::ZERO,
            by: "root".into(),
        };

        let value = SealedValue { epoch: 0, key: PublicKey([2; 32]), bytes: Vec::new() };

        let result = keys.open(&SealedSecret { record, value });

        assert!(matches!(result, Err(SecretError::Unreadable(name)) if name == "db"));
    }
}
