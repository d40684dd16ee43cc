//! Stores the keys `schedule` and `beacons` of the minion's last pillar, so that they still apply
//! when the minion restarts while it is cut off.
//!
//! They may contain secrets, so the file is encrypted with a key derived from the minion's
//! identity. A minion whose pillar has neither key has no such file.

use saltern_modules::dir::MinionDataDir;
use saltern_pubsub::clock::SystemEntropy;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::io::{Entropy, draw};
use saltern_wire::pillar::PillarDefinitions;
use std::io;

/// The name of the file in the data directory.
const FILE: &str = "pillar_definitions.sealed";

/// The label that is authenticated together with the encrypted content.
const CONTEXT: &str = "schedules and beacons of a pillar";

/// The size above which the file is not read, in bytes. The minion writes at most half as much.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Returns the stored definitions. They are empty if the file is missing or cannot be decrypted, as
/// after the minion's key was replaced.
pub(crate) fn load(dir: &MinionDataDir) -> PillarDefinitions {
    let read = || {
        let sealed = dir.disk().read(&dir.root().join(FILE), FILE_BYTES_MAX).ok()??;
        let plain = sealer(dir)?.open(CONTEXT, &sealed).ok()?;
        serde_json::from_slice(&plain).ok()
    };
    read().unwrap_or_default()
}

/// Replaces the stored definitions.
///
/// Fails with a message for the operator if the file cannot be written.
pub(super) fn store(
    dir: &MinionDataDir,
    definitions: &PillarDefinitions,
    entropy: &dyn Entropy,
) -> Result<(), String> {
    let path = dir.root().join(FILE);
    let write = || -> io::Result<()> {
        if *definitions == PillarDefinitions::default() {
            return dir.disk().remove(&path);
        }
        let sealer = sealer(dir).ok_or(io::ErrorKind::NotFound)?;
        let sealed = sealer.seal(CONTEXT, &serde_json::to_vec(definitions)?, draw(entropy));
        dir.disk().replace(&path, &sealed)
    };
    write().map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Returns the cipher of the file, or `None` if the minion has no readable identity.
fn sealer(dir: &MinionDataDir) -> Option<Sealer> {
    // The identity exists, so no entropy is drawn.
    let identity = dir.has_identity().ok()?.then(|| dir.identity(&SystemEntropy))?.ok()?;
    let context = "saltern 2026 schedules and beacons of a minion";
    Some(Sealer::new(blake3::derive_key(context, identity.seed().as_slice())))
}
