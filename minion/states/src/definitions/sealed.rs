//! Encrypts definitions that may contain secrets, with a key derived from the minion's identity.
//!
//! - The keys `schedule` and `beacons` of the last pillar have a file of their own, so that they
//!   still apply when the minion restarts while it is cut off. A minion whose pillar has neither
//!   key has no such file.
//! - Among the saved changes, only an entry that contains a known secret is encrypted. The others
//!   stay readable, and outlast a replacement of the minion's key.

use crate::secrets::KnownSecrets;
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_modules::dir::MinionDataDir;
use saltern_system::clock::SystemEntropy;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::io::{Entropy, draw};
use saltern_wire::pillar::PillarDefinitions;
use saltern_wire::{Decoder, Value};
use serde_json::json;
use std::io;
use std::path::PathBuf;

/// The name of the file in the data directory that holds the definitions of the pillar.
const FILE: &str = "pillar_definitions.sealed";

/// The label that is authenticated together with the content of that file.
const CONTEXT: &str = "schedules and beacons of a pillar";

/// The size above which the file is not read, in bytes. The minion writes at most half as much.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The key of the mapping that stands for an encrypted entry. Its value is Base64 text.
pub(super) const SEALED_KEY: &str = "__sealed__";

/// The label that is authenticated together with an encrypted entry.
const ENTRY_CONTEXT: &str = "saved schedule or beacon";

/// The reason why the schedules and beacons of a pillar were not stored.
#[derive(Debug, thiserror::Error)]
pub enum StorePillarError {
    /// Their file cannot be encrypted or written.
    #[error("cannot write {}: {error}", path.display())]
    Write {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

/// Returns the stored definitions of the pillar. They are empty if the file is missing or cannot be
/// decrypted, as after the minion's key was replaced.
pub(crate) fn load_pillar(dir: &MinionDataDir) -> PillarDefinitions {
    let read = || {
        let sealed = dir.disk().read(&dir.root().join(FILE), FILE_BYTES_MAX).ok()??;
        let plain = sealer(dir)?.open(CONTEXT, &sealed).ok()?;
        Decoder::RECORD.json(&plain).ok()
    };
    read().unwrap_or_default()
}

/// Replaces the stored definitions of the pillar.
///
/// Fails with a message for the operator if the file cannot be written.
pub(super) fn store_pillar(
    dir: &MinionDataDir,
    definitions: &PillarDefinitions,
    entropy: &dyn Entropy,
) -> Result<(), StorePillarError> {
    let path = dir.root().join(FILE);
    let write = || -> io::Result<()> {
        if *definitions == PillarDefinitions::default() {
            return dir.disk().remove(&path);
        }
        let sealer = sealer(dir).ok_or(io::ErrorKind::NotFound)?;
        let sealed = sealer.seal(CONTEXT, &serde_json::to_vec(definitions)?, draw(entropy));
        dir.disk().replace(&path, &sealed)
    };
    write().map_err(|error| StorePillarError::Write { path, error })
}

/// Encrypts each of the saved `changes` whose entry contains one of the `secrets`.
///
/// Fails with a message for the operator if the minion's key cannot be read.
pub(super) fn seal_changes(
    dir: &MinionDataDir,
    changes: &mut Value,
    secrets: &KnownSecrets,
) -> Result<(), String> {
    for entry in entries(changes) {
        let mut masked = entry.clone();
        secrets.mask_json(&mut masked);
        if masked == *entry {
            continue;
        }

        let sealer = sealer(dir)
            .ok_or_else(|| format!("cannot read the minion's key in {}", dir.root().display()))?;
        let sealed = sealer.seal(ENTRY_CONTEXT, entry.to_string().as_bytes(), draw(&SystemEntropy));
        *entry = json!({SEALED_KEY: BASE64_STANDARD.encode(sealed)});
    }
    Ok(())
}

/// Decrypts the entries that [`seal_changes`] has encrypted. An entry that the minion's key cannot
/// decrypt stays as it is, which makes it an invalid entry.
pub(super) fn open_changes(dir: &MinionDataDir, changes: &mut Value) {
    let open = |entry: &Value| -> Option<Value> {
        let sealed = BASE64_STANDARD.decode(entry.get(SEALED_KEY)?.as_str()?).ok()?;
        Decoder::RECORD.json(&sealer(dir)?.open(ENTRY_CONTEXT, &sealed).ok()?).ok()
    };
    for entry in entries(changes) {
        if let Some(plain) = open(entry) {
            *entry = plain;
        }
    }
}

/// Returns the entry of each of the saved `changes`.
fn entries(changes: &mut Value) -> impl Iterator<Item = &mut Value> {
    changes.as_object_mut().into_iter().flatten().filter_map(|(_, change)| change.get_mut("value"))
}

/// Returns the cipher of the definitions, or `None` if the minion has no readable identity.
fn sealer(dir: &MinionDataDir) -> Option<Sealer> {
    // The identity exists, so no entropy is drawn.
    let identity = dir.has_identity().ok()?.then(|| dir.identity(&SystemEntropy))?.ok()?;
    let context = "saltern 2026 schedules and beacons of a minion";
    Some(Sealer::new(blake3::derive_key(context, identity.seed().as_slice())))
}
