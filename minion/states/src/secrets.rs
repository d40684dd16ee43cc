//! The secrets that this minion has been given, kept so that no outcome shows one.
//!
//! A run alone does not know enough: the diff of a changed password holds the former one, and
//! `cmd.run` may print a file that a run wrote last year. So the texts to hide stay in the data
//! directory, sealed under a key of the minion's identity.
//!
//! **Invariants.** A secret, and what a template made of it, is in that file before a state or
//! command can write it anywhere. A minion that was never given one has no file.
//!
//! **Caveats.** Root on this host can read the identity, and so the file.

use saltern_modules::dir::Directory;
use saltern_pubsub::clock::SystemEntropy;
use saltern_pubsub::disk::SystemDisk;
use saltern_sls::secrets::Secrets;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::io::draw;
use saltern_wire::job::Outcome;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

const FILE: &str = "secrets.sealed";
const LOCK_FILE: &str = "secrets.lock";

/// What the file is sealed as.
const CONTEXT: &str = "known secrets";

/// Bytes of texts that are kept; those that no run has seen for the longest time go first. Every
/// job searches its outcome for them.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// The secrets of one call, and of those before it.
pub struct KnownSecrets {
    secrets: Secrets,
    dir: Directory,
    /// `None` where the data directory holds no identity, as in a swarm: nothing is kept there.
    key: OnceLock<Option<[u8; 32]>>,
    /// How many texts there were when the file last had them all.
    kept: AtomicUsize,
}

impl KnownSecrets {
    /// Those that the data directory holds.
    pub fn load(data_dir: &Path) -> Self {
        let known = Self {
            secrets: Secrets::default(),
            dir: Directory::at(Arc::new(SystemDisk), data_dir),
            key: OnceLock::new(),
            kept: AtomicUsize::new(0),
        };

        known.hide(known.read());
        known.kept.store(known.len(), Ordering::Relaxed);
        known
    }

    /// [`Self::keep`], at no cost unless this call has made a new text.
    pub fn keep_new(&self) -> Result<(), String> {
        if self.len() > self.kept.load(Ordering::Relaxed) {
            self.keep().map_err(|error| {
                format!("The secrets cannot be noted in the data directory: {error}")
            })?;
            self.kept.store(self.len(), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Adds the new ones to the data directory. Writes only if there are any.
    pub fn keep(&self) -> io::Result<()> {
        if self.is_empty() {
            self.hide(self.read());
            return Ok(());
        }
        let Some(key) = self.key() else { return Ok(()) };
        let lock = File::create(self.dir.root().join(LOCK_FILE))?;
        lock.lock()?;
        let before = self.read();
        let all = Secrets::default();
        all.hide(before.iter().cloned().chain(self.hidden()));
        let mut texts = all.hidden();
        let mut bytes = 0;

        // A run beside this call may have been given more.
        self.hide(texts.iter().cloned());
        let last_too_many = texts.iter().rposition(|text| {
            bytes += text.len();
            bytes > KEPT_BYTES_MAX
        });
        texts.drain(..last_too_many.map_or(0, |place| place + 1));
        if BTreeSet::from_iter(&texts) == BTreeSet::from_iter(&before) {
            return Ok(());
        }

        let sealed =
            Sealer::new(key).seal(CONTEXT, &serde_json::to_vec(&texts)?, draw(&SystemEntropy));
        self.dir.disk().replace(&self.dir.root().join(FILE), &sealed)
    }

    /// `outcome` without the secrets.
    pub fn masked(&self, mut outcome: Outcome) -> Outcome {
        self.mask_json(&mut outcome.value);
        outcome
    }

    fn key(&self) -> Option<[u8; 32]> {
        *self.key.get_or_init(|| {
            let identity =
                self.dir.has_identity().ok()?.then(|| self.dir.identity(&SystemEntropy))?.ok()?;
            Some(blake3::derive_key("saltern 2026 secrets of a minion", identity.seed().as_slice()))
        })
    }

    fn read(&self) -> Vec<String> {
        let path = self.dir.root().join(FILE);
        let Ok(sealed) = std::fs::read(&path) else { return Vec::new() };
        let plain = self.key().and_then(|key| Sealer::new(key).open(CONTEXT, &sealed).ok());
        plain.and_then(|plain| serde_json::from_slice(&plain).ok()).unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "does not open with this minion's key: former secrets are not masked");
            Vec::new()
        })
    }
}

impl Deref for KnownSecrets {
    type Target = Secrets;

    fn deref(&self) -> &Secrets {
        &self.secrets
    }
}
