//! The keys of the clusters in `jepsen/formats/fixtures`. They are derived from a public text, so
//! they protect nothing, and the repository needs no key file.
//!
//! Each fixture has the checksums of its key files. So the files that are written here are proven
//! to be the ones that the recorded version used.

use saltern_consensus::ca::root_key::RootKey;
use saltern_wire::io::{Entropy, draw};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering};

const PASSPHRASE: &str = "a passphrase for fixtures";

/// A source of bytes that depend only on its name and on the number of earlier draws.
pub struct FixedEntropy {
    name: &'static str,
    draws: AtomicU8,
}

impl FixedEntropy {
    /// Returns the source with which the master is initialised.
    pub fn of_master() -> Self {
        Self::new("master")
    }

    fn new(name: &'static str) -> Self {
        Self { name, draws: AtomicU8::new(0) }
    }
}

impl Entropy for FixedEntropy {
    fn fill(&self, out: &mut [u8]) {
        let number = self.draws.fetch_add(1, Ordering::Relaxed);
        let seed = format!("saltern fixture {} {number}", self.name);
        blake3::Hasher::new().update(seed.as_bytes()).finalize_xof().fill(out);
    }
}

/// Returns the cluster's root key.
pub fn root_key() -> RootKey {
    RootKey::generate(&FixedEntropy::new("root key"))
}

/// Writes the key files that the fixture in `home` lacks, in the formats of 0.1.0.
pub fn write_missing(home: &Path) -> anyhow::Result<()> {
    let master = FixedEntropy::of_master();
    let next_line = || format!("{}\n", hex::encode(draw::<32>(&master))).into_bytes();
    let share = hex::encode(root_key().key.to_bytes().as_slice());
    let files = [
        ("data/state.secret", next_line()),
        ("data/identity.key", next_line()),
        ("data/api.token", next_line()),
        ("data/ca.shares", format!("1 {share}\n").into()),
        ("minion/minion.key", draw::<32>(&FixedEntropy::new("minion")).into()),
        ("root.key", root_key().seal(PASSPHRASE, &FixedEntropy::new("seal"))?.into()),
        ("passphrase", PASSPHRASE.into()),
    ];

    for (name, content) in files {
        let path = home.join(name);
        if !path.exists() {
            let mut options = std::fs::File::options();
            options.write(true).create_new(true).mode(0o600).open(path)?.write_all(&content)?;
        }
    }
    Ok(())
}
