//! The keys that seal the values of `saltern secret`.
//!
//! ```text
//!   state secret ─▶ key pair ── Diffie-Hellman with the CA's public key ──▶ data key, named by the pair's public half
//!   root key ────────────────── Diffie-Hellman with that name ────────────▶ the same data key
//! ```
//!
//! So masters open a secret with the state secret, and `restore` and `recover` open it with the root key; a backup alone opens
//! nothing. When the state secret changes no value is sealed anew: the data keys that are still in use go into the truth's check of
//! the new one. Why: ADR 44.
//!
//! **Invariants.** A former state secret opens no value that was set after it.

use super::ring::{Keyring, carried_by, check_carrying};
use saltern_store::Tables;
use saltern_store::pillar::{SealedSecret, SealedValue};
use saltern_wire::crypto::PublicKey;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::io::{Entropy, draw};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// What values are sealed as.
const CONTEXT: &str = "secret";

/// Data keys by their names.
type Keys = BTreeMap<[u8; 32], Zeroizing<[u8; 32]>>;

/// The data key of the state secret in force, and the former ones that are still in use.
pub struct DataKeys {
    epoch: u64,
    current: PublicKey,
    keys: Keys,
}

impl DataKeys {
    /// Fails while this master lacks the state secret in force.
    pub fn of(tables: &Tables, ring: &Keyring) -> Result<Self, String> {
        let lacking = "this master has not been given the newest state secret yet: try again, or ask another one";
        // In this order: after a rotation in between, the truth refuses what is sealed.
        let epoch = tables.secrets().map_err(|error| error.to_string())?.epoch;
        let ca = tables.ca().ok_or(lacking)?;
        let secret = ring.in_force(&ca).ok_or(lacking)?;
        let carried = carried_by(&secret, &ca.secret_check);
        let (former, _) = carried.as_chunks::<32>().0.as_chunks::<2>();
        let mut keys: Keys = former.iter().map(|[name, key]| (*name, Zeroizing::new(*key))).collect();
        let pair = Share::whole(&Zeroizing::new(blake3::derive_key("saltern 2026 data key", secret.as_slice())));
        let current = pair.public_key();
        keys.insert(current.0, pair.agree(&ca.public_key).map_err(|error| error.to_string())?);
        Ok(Self { epoch, current, keys })
    }

    /// Seals a value for the truth.
    pub fn seal(&self, value: &str, entropy: &dyn Entropy) -> SealedValue {
        let bytes = Sealer::new(*self.keys[&self.current.0]).seal(CONTEXT, value.as_bytes(), draw(entropy));
        SealedValue { epoch: self.epoch, key: self.current, bytes }
    }

    /// The value of a secret.
    pub fn open(&self, SealedSecret { record, value }: &SealedSecret) -> Result<Zeroizing<String>, String> {
        let plain = self.keys.get(&value.key.0).and_then(|key| Sealer::new(**key).open(CONTEXT, &value.bytes).ok());
        plain.map(|plain| Zeroizing::new(String::from_utf8_lossy(&plain).into_owned())).ok_or_else(|| {
            format!("the secret {} does not open, as after a restore without the root key: set it again", record.name)
        })
    }

    /// Whether a secret was set under the state secret in force.
    pub fn is_current(&self, secret: &SealedSecret) -> bool {
        secret.value.key == self.current
    }

    /// The truth's check of the state secret `next`. The current key is carried even if unused: a value may be on its way.
    pub fn hand_on(mut self, secrets: &[SealedSecret], next: &[u8; 32], entropy: &dyn Entropy) -> Vec<u8> {
        self.keys.retain(|name, _| *name == self.current.0 || secrets.iter().any(|secret| secret.value.key.0 == *name));
        check_with(&self.keys, next, entropy)
    }
}

/// The truth's check of the state secret `next`, for a master that carries the truth on with the root key.
pub fn recover(root_key: &Share, secrets: &[SealedSecret], next: &[u8; 32], entropy: &dyn Entropy) -> Vec<u8> {
    let key = |secret: &SealedSecret| Some((secret.value.key.0, root_key.agree(&secret.value.key).ok()?));
    check_with(&secrets.iter().filter_map(key).collect(), next, entropy)
}

/// The value of one secret, for this master's own use.
pub fn read(tables: &Tables, ring: &Keyring, name: &str) -> Result<Zeroizing<String>, String> {
    let secret = tables.sealed_secret(name).map_err(|error| error.to_string())?;
    let secret =
        secret.ok_or_else(|| format!("there is no secret {name}: make it with `saltern secret set {name}`"))?;
    DataKeys::of(tables, ring)?.open(&secret)
}

fn check_with(keys: &Keys, secret: &[u8; 32], entropy: &dyn Entropy) -> Vec<u8> {
    let carried = Zeroizing::new(keys.iter().flat_map(|(name, key)| [*name, **key]).flatten().collect::<Vec<u8>>());
    check_carrying(secret, &carried, entropy)
}
