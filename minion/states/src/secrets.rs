//! Remembers the secrets that this minion has received, so that they can be masked in every job
//! result.
//!
//! The secrets of the current run are not enough. The diff of a changed password contains the old
//! password, and `cmd.run` may print a file that a run wrote last year. The strings to mask are
//! therefore stored in the data directory, encrypted with a key derived from the minion's identity.
//!
//! A secret, and any string that a template derived from it, is stored in that file before a state
//! or command can write it anywhere. A minion that has never received a secret has no such file.
//!
//! Root on this host can read the minion's identity, and can therefore decrypt the file.

use saltern_modules::dir::MinionDataDir;
use saltern_sls::secrets::Secrets;
use saltern_system::clock::SystemEntropy;
use saltern_system::disk::SystemDisk;
use saltern_wire::Decoder;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::io::draw;
use saltern_wire::job::Outcome;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// The name of the encrypted file of secrets in the data directory.
const FILE: &str = "secrets.sealed";
/// The name of the lock file that serializes updates of the secrets file.
const LOCK_FILE: &str = "secrets.lock";

/// The label that is authenticated together with the encrypted content of the secrets file, so that
/// data encrypted for another purpose is rejected.
const CONTEXT: &str = "known secrets";

/// The maximum total size of the stored secrets, in bytes. The size is limited because every job
/// searches its result for all of them. The least recently used secrets are dropped first.
const STORED_BYTES_MAX: usize = 256 << 10;

/// The secret strings that must be masked in the result of a call. They include the secrets of the
/// current call, and those that earlier calls stored in the minion's data directory.
pub struct KnownSecrets {
    secrets: Secrets,
    dir: MinionDataDir,
    /// The encryption key of the secrets file, derived on first use from the minion's identity (its
    /// private key). It is `None` if the data directory has no identity, as for the simulated
    /// minions of a load test. Nothing is stored in that case.
    key: OnceLock<Option<[u8; 32]>>,
    /// The number of secrets that were in memory when they were last loaded or saved. A higher
    /// count means that some are not saved yet.
    saved_count: AtomicUsize,
}

impl KnownSecrets {
    /// Loads the secrets that earlier calls stored in `data_dir`. A missing or unreadable file
    /// gives an empty set.
    pub fn load(data_dir: &Path) -> Self {
        let known = Self {
            secrets: Secrets::default(),
            dir: MinionDataDir::at(Arc::new(SystemDisk), data_dir),
            key: OnceLock::new(),
            saved_count: AtomicUsize::new(0),
        };

        known.hide(known.read());
        known.saved_count.store(known.len(), Ordering::Relaxed);
        known
    }

    /// Saves the secrets to the data directory if this call has added any since the last save.
    /// Otherwise does no I/O.
    ///
    /// Fails with a message for the operator if the file cannot be written.
    pub(crate) fn save_if_new(&self) -> Result<(), String> {
        if self.len() > self.saved_count.load(Ordering::Relaxed) {
            self.save().map_err(|error| {
                format!(
                    "Cannot save the secrets in the minion's data directory, which is needed to \
                     mask them in later jobs: {error}"
                )
            })?;
            self.saved_count.store(self.len(), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Merges the secrets in memory with those in the data directory, and rewrites the file if the
    /// set has changed. Stores nothing if the minion has no identity.
    ///
    /// Fails if the file cannot be locked or written.
    pub fn save(&self) -> io::Result<()> {
        // With nothing to save, only pick up the secrets that other calls have stored.
        if self.is_empty() {
            self.hide(self.read());
            return Ok(());
        }

        // Merge with the file under a lock, because other calls update it too.
        let Some(key) = self.key() else { return Ok(()) };
        let lock = File::create(self.dir.root().join(LOCK_FILE))?;
        lock.lock()?;
        let stored = self.read();
        let merged = Secrets::default();
        merged.hide(stored.iter().cloned().chain(self.hidden()));
        let mut texts = merged.hidden();

        // A concurrent run may have stored more secrets. Mask those in this call too.
        self.hide(texts.iter().cloned());

        // Keep the newest secrets that fit within the size limit. They are at the end of the list.
        let mut bytes = 0;
        let last_to_drop = texts.iter().rposition(|text| {
            bytes += text.len();
            bytes > STORED_BYTES_MAX
        });
        texts.drain(..last_to_drop.map_or(0, |index| index + 1));
        if BTreeSet::from_iter(&texts) == BTreeSet::from_iter(&stored) {
            return Ok(());
        }

        let sealed =
            Sealer::new(key).seal(CONTEXT, &serde_json::to_vec(&texts)?, draw(&SystemEntropy));
        self.dir.disk().replace(&self.dir.root().join(FILE), &sealed)
    }

    /// Masks the stored secrets from now on, if their file has changed. `version` identifies the
    /// file that the previous call has read, and is updated.
    pub(crate) fn reload_if_changed(&self, version: &mut Option<(u64, u64, i64, i64)>) {
        let current = std::fs::metadata(self.dir.root().join(FILE))
            .ok()
            .map(|file| (file.ino(), file.size(), file.mtime(), file.mtime_nsec()));
        if std::mem::replace(version, current) != current {
            self.hide(self.read());
        }
    }

    /// Returns `outcome` with every known secret masked in its value.
    pub fn masked(&self, mut outcome: Outcome) -> Outcome {
        self.mask_json(&mut outcome.value);
        outcome
    }

    /// Returns the encryption key of the secrets file, or `None` if the minion has no readable
    /// identity.
    fn key(&self) -> Option<[u8; 32]> {
        *self.key.get_or_init(|| {
            if !self.dir.has_identity().ok()? {
                return None;
            }
            let identity = self.dir.identity(&SystemEntropy).ok()?;
            Some(blake3::derive_key("saltern 2026 secrets of a minion", identity.seed().as_slice()))
        })
    }

    /// Reads and decrypts the stored secrets. Returns an empty list if the file is missing or
    /// cannot be decrypted.
    fn read(&self) -> Vec<String> {
        let path = self.dir.root().join(FILE);
        let Ok(sealed) = std::fs::read(&path) else { return Vec::new() };
        let plain = self.key().and_then(|key| Sealer::new(key).open(CONTEXT, &sealed).ok());
        plain.and_then(|plain| Decoder::RECORD.json(&plain).ok()).unwrap_or_else(|| {
            tracing::warn!(
                path = %path.display(),
                "cannot decrypt the saved secrets with this minion's key; secrets from earlier \
                 jobs are no longer masked in job output, so check that output before you share \
                 it"
            );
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
