//! Keyrings, which store a master's numbered secrets. One keyring holds the state secrets, which
//! encrypt secret values in the tables. Another holds the master's shares of the CA's key. Each
//! contains the current secret and any that may soon replace it.
//!
//! The replicated state never contains a state secret. It contains a *check value*, a known text
//! encrypted with the current secret. The current secret is simply the one that decrypts the check
//! value. So a master that crashes between storing a new secret and learning that it took effect
//! needs no other record. A check value also carries the earlier data keys, and names them and the
//! current one in the clear, so that a restore can derive all of them from the root key:
//!
//! ```text
//!   check = count 2 · ids 32 each, the current one last · sealed(known text · earlier keys)
//! ```
//!
//! | file | holds |
//! |---|---|
//! | `state.secret` | the current state secret, as far as this master last knew |
//! | `state.secrets` | all state secrets, oldest first, one a line: number and 64 hex digits |
//! | `ca.shares` | in the same format, the CA key share and any that is about to replace it |
//!
//! A secret is on disk before any peer is told that this master holds it, and the current secret is
//! never dropped.
//!
//! A bounded number of older state secrets is retained, so that older data such as backups can be
//! decrypted. They reveal nothing more to a thief whose stolen disk also holds the newest secret.
//! Older CA key shares are erased, so that a thief who steals disks on different days cannot
//! collect a majority.

use saltern_store::view::CertificateAuthority;
use saltern_system::lock::Mutex;
use saltern_wire::cast;
use saltern_wire::crypto::PublicKey;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::io::{Disk, Entropy, draw};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use zeroize::Zeroizing;

/// The name of the file with all state secrets (the keys that encrypt secret values in the tables)
/// that this master holds.
pub const RING_FILE: &str = "state.secrets";

/// The name of the file with this master's shares of the CA's key.
pub const SHARES_FILE: &str = "ca.shares";

/// The encryption context and the known plaintext of the check value. That value is stored
/// encrypted in the tables, so that a master can test whether it holds the current shared secret.
const CHECK: (&str, &[u8]) = ("state secret in force", b"it is this one");

/// The name of the file with the current state secret, the key that encrypts secret values in the
/// tables.
const SECRET_FILE: &str = "state.secret";

/// The maximum number of secrets in a keyring. This is enough for several years of rotations, plus
/// leftovers from interrupted ones.
const SECRETS_MAX: usize = 32;

/// The maximum size of a keyring file, in bytes.
const RING_BYTES_MAX: u64 = 16 * 1024;

/// The id and the bytes of a key that encrypts secrets and sensitive values.
pub(super) type DataKey = (PublicKey, Zeroizing<[u8; 32]>);

/// A 32-byte secret in a message between masters. Its `Debug` output hides the bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretBytes(pub Zeroizing<[u8; 32]>);

impl fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hidden(…)")
    }
}

impl Serialize for SecretBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0.as_slice())
    }
}

impl<'de> Deserialize<'de> for SecretBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = Zeroizing::new(serde_bytes::ByteBuf::deserialize(deserializer)?.into_vec());
        let bytes: [u8; 32] = bytes.as_slice().try_into().map_err(|_| {
            serde::de::Error::custom("invalid cluster encryption key: it must be 32 bytes long")
        })?;
        Ok(Self(Zeroizing::new(bytes)))
    }
}

/// A secret in a keyring, with its epoch (its sequence number).
#[derive(Clone, PartialEq, Eq)]
struct KeyringEntry {
    epoch: u64,
    secret: Zeroizing<[u8; 32]>,
}

/// A master's numbered secrets of one kind, either state secrets or shares of the CA's key.
pub struct Keyring {
    /// The secrets, in the order in which they were added.
    entries: Mutex<Vec<KeyringEntry>>,
    file: &'static str,
    /// The disk and directory to which changes are saved. Until this is set, changes stay in
    /// memory.
    storage: OnceLock<(Arc<dyn Disk>, PathBuf)>,
}

/// Returns a check value for the state secret `secret`, which is a known text that only this secret
/// decrypts. The replicated state stores the check value to identify the current secret without
/// revealing it.
pub fn make_secret_check(secret: &[u8; 32], entropy: &dyn Entropy) -> Vec<u8> {
    make_check_with_keys(secret, &[], entropy)
}

/// Returns a check value that only the state secret `secret` decrypts, and that also carries the
/// `former` data keys for holders of the secret.
pub(super) fn make_check_with_keys(
    secret: &[u8; 32],
    former: &[DataKey],
    entropy: &dyn Entropy,
) -> Vec<u8> {
    let mut check = cast::saturating::<u16>(former.len() + 1).to_be_bytes().to_vec();
    let mut plain = Zeroizing::new(CHECK.1.to_vec());
    for (id, key) in former {
        check.extend(id.0);
        plain.extend(key.as_slice());
    }

    check.extend(data_key_pair(secret).public_key().0);
    check.extend(Sealer::new(*secret).seal(CHECK.0, &plain, draw(entropy)));
    check
}

/// Returns whether `secret` decrypts `check`, the encrypted known text by which the tables identify
/// the masters' current shared secret.
pub fn secret_matches_check(secret: &[u8; 32], check: &[u8]) -> bool {
    let (_, sealed) = split_check(check);
    Sealer::new(*secret).open(CHECK.0, sealed).is_ok()
}

/// Returns the former data keys that `check` carries, oldest first. There are none if `secret` does
/// not match `check`.
pub(super) fn former_data_keys(secret: &[u8; 32], check: &[u8]) -> Vec<DataKey> {
    let (ids, sealed) = split_check(check);
    let plain = Sealer::new(*secret).open(CHECK.0, sealed).unwrap_or_default();
    let (keys, _) = plain.strip_prefix(CHECK.1).unwrap_or_default().as_chunks::<32>();
    ids.into_iter().zip(keys.iter().copied().map(Zeroizing::new)).collect()
}

/// Returns the ids of the data keys that `check` names, and its encrypted part. Both are empty if
/// `check` is malformed.
pub(super) fn split_check(check: &[u8]) -> (Vec<PublicKey>, &[u8]) {
    let parts = check.split_first_chunk::<2>().and_then(|(count, rest)| {
        rest.split_at_checked(32 * usize::from(u16::from_be_bytes(*count)))
    });
    let (ids, sealed) = parts.unwrap_or_default();
    (ids.as_chunks::<32>().0.iter().copied().map(PublicKey).collect(), sealed)
}

/// Returns the key pair from which the data key of the state secret `secret` is derived.
pub(super) fn data_key_pair(secret: &[u8; 32]) -> Share {
    Share::from_seed(&Zeroizing::new(blake3::derive_key("saltern 2026 data key", secret)))
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({} secrets)", self.entries.lock().len())
    }
}

impl Keyring {
    /// Creates a keyring of state secrets (the keys that encrypt secret values in the tables), with
    /// `secret` as number 0.
    pub fn new(secret: &Zeroizing<[u8; 32]>) -> Arc<Self> {
        Self::from_entries(vec![KeyringEntry { epoch: 0, secret: secret.clone() }], RING_FILE)
    }

    /// Creates a keyring of CA key shares. If `first` is given, the keyring holds that share under
    /// the number of the key distribution that it belongs to.
    pub fn of_shares(first: Option<(u64, &Share)>) -> Arc<Self> {
        let entry = first.map(|(epoch, share)| KeyringEntry { epoch, secret: share.to_bytes() });
        Self::from_entries(entry.into_iter().collect(), SHARES_FILE)
    }

    fn from_entries(entries: Vec<KeyringEntry>, file: &'static str) -> Arc<Self> {
        Arc::new(Self { entries: Mutex::new(entries), file, storage: OnceLock::new() })
    }

    /// Loads the keyring of state secrets from the data directory `dir`. Adds `secret`, the one
    /// from the credentials, as epoch 0 if the file does not contain it.
    ///
    /// Fails with the file's path and a reason if the file cannot be read or parsed.
    pub fn load(
        secret: &Zeroizing<[u8; 32]>,
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<Arc<Self>, (PathBuf, String)> {
        let mut entries = read_entries(disk, &dir.join(RING_FILE))?;
        if entries.iter().all(|entry| entry.secret != *secret) {
            entries.insert(0, KeyringEntry { epoch: 0, secret: secret.clone() });
        }
        Ok(Self::from_entries(entries, RING_FILE))
    }

    /// Loads the keyring of CA key shares from the data directory `dir`. The keyring is empty if
    /// there is no file.
    ///
    /// Fails with the file's path and a reason if the file cannot be read or parsed.
    pub fn load_shares(disk: &dyn Disk, dir: &Path) -> Result<Arc<Self>, (PathBuf, String)> {
        Ok(Self::from_entries(read_entries(disk, &dir.join(SHARES_FILE))?, SHARES_FILE))
    }

    /// Writes the keyring into the new data directory `dir`, replacing any file that an earlier
    /// master left there. An empty keyring removes the file.
    ///
    /// Fails if the file cannot be written or removed.
    pub fn store(&self, disk: &dyn Disk, dir: &Path) -> std::io::Result<()> {
        let entries = self.entries.lock().clone();
        let path = dir.join(self.file);
        if entries.is_empty() {
            disk.remove(&path)
        } else {
            disk.replace(&path, render(&entries).as_bytes())
        }
    }

    /// Makes the keyring save all future changes to the directory `dir`. Until this is called,
    /// changes stay in memory.
    pub fn persist_in(&self, disk: Arc<dyn Disk>, dir: &Path) {
        // Ignore repeated calls. A process has only one data directory.
        let _ = self.storage.set((disk, dir.into()));
    }

    /// Returns the current state secret, which is the one that matches the check value in the
    /// replicated `ca` record. Returns `None` if this master does not hold it.
    pub fn current_secret(&self, ca: &CertificateAuthority) -> Option<Zeroizing<[u8; 32]>> {
        self.find_by_check(&ca.secret_check)
    }

    /// Returns the secret that decrypts `check`, an encrypted known text that identifies one state
    /// secret. Returns `None` if this master does not hold that secret.
    pub fn find_by_check(&self, check: &[u8]) -> Option<Zeroizing<[u8; 32]>> {
        self.entries
            .lock()
            .iter()
            .rev()
            .find(|entry| secret_matches_check(&entry.secret, check))
            .map(|entry| entry.secret.clone())
    }

    /// Returns the most recently added secret with the number `epoch`, such as a CA key share or
    /// the state secret of an interrupted rotation. Returns `None` if there is none, and always for
    /// epoch 0.
    pub fn find_by_epoch(&self, epoch: u64) -> Option<Zeroizing<[u8; 32]>> {
        self.entries
            .lock()
            .iter()
            .rev()
            .find(|entry| entry.epoch == epoch && epoch > 0)
            .map(|entry| entry.secret.clone())
    }

    /// Returns the highest epoch in the keyring with its secret, or `None` if the keyring is empty.
    pub fn newest(&self) -> Option<(u64, Zeroizing<[u8; 32]>)> {
        self.entries
            .lock()
            .iter()
            .max_by_key(|entry| entry.epoch)
            .map(|entry| (entry.epoch, entry.secret.clone()))
    }

    /// Adds `secret` under the number `epoch`, and blocks until it is synced to disk. Adding the
    /// same secret again does nothing.
    ///
    /// Fails if the file cannot be written. The keyring is then unchanged.
    pub fn add(&self, epoch: u64, secret: &Zeroizing<[u8; 32]>) -> std::io::Result<()> {
        self.add_replacing(epoch, secret, None)
    }

    /// Adds `secret` under the number `epoch`, and removes `superseded`, an earlier secret with the
    /// same number. Blocks until the change is synced to disk.
    ///
    /// Fails if the file cannot be written. The keyring is then unchanged.
    pub fn add_replacing(
        &self,
        epoch: u64,
        secret: &Zeroizing<[u8; 32]>,
        superseded: Option<&Zeroizing<[u8; 32]>>,
    ) -> std::io::Result<()> {
        let mut entries = self.entries.lock();
        if entries.iter().any(|entry| entry.epoch == epoch && entry.secret == *secret) {
            return Ok(());
        }

        let mut updated = entries.clone();
        updated.retain(|entry| entry.epoch != epoch || Some(&entry.secret) != superseded);
        updated.push(KeyringEntry { epoch, secret: secret.clone() });
        if updated.len() > SECRETS_MAX {
            // Drop the oldest secret. The current one is always among the newest.
            updated.remove(0);
        }

        // Write to disk first, so that memory never holds a secret that a crash would lose.
        if let Some((disk, dir)) = self.storage.get() {
            disk.replace(&dir.join(self.file), render(&updated).as_bytes())?;
        }

        *entries = updated;
        Ok(())
    }

    /// Removes every secret whose epoch `should_retain` rejects, from memory and from disk. Blocks
    /// for a disk sync if anything is removed.
    ///
    /// Fails if the file cannot be written. The keyring is then unchanged.
    pub fn retain(&self, should_retain: &dyn Fn(u64) -> bool) -> std::io::Result<()> {
        let mut entries = self.entries.lock();
        let remaining: Vec<KeyringEntry> =
            entries.iter().filter(|entry| should_retain(entry.epoch)).cloned().collect();
        if remaining.len() < entries.len() {
            if let Some((disk, dir)) = self.storage.get() {
                disk.replace(&dir.join(self.file), render(&remaining).as_bytes())?;
            }
            *entries = remaining;
        }
        Ok(())
    }

    /// Records `secret` as the current state secret in the file `state.secret`. Does nothing if the
    /// file already holds it, or if the keyring has no directory yet.
    ///
    /// Fails if a file cannot be read or written.
    pub fn save_current_secret(&self, secret: &Zeroizing<[u8; 32]>) -> std::io::Result<()> {
        let Some((disk, dir)) = self.storage.get() else { return Ok(()) };
        let path = dir.join(SECRET_FILE);
        let text = Zeroizing::new(format!("{}\n", hex::encode(secret.as_slice())));
        let stored = Zeroizing::new(disk.read(&path, RING_BYTES_MAX)?.unwrap_or_default());
        if stored.as_slice() == text.as_bytes() {
            return Ok(());
        }

        // Save the keyring first, so that the previous secret is not lost when its file is
        // overwritten.
        let all = self.entries.lock().clone();
        disk.replace(&dir.join(RING_FILE), render(&all).as_bytes())?;
        disk.replace(&path, text.as_bytes())
    }
}

/// Reads and parses the keyring file at `path`. Returns no entries if the file does not exist.
fn read_entries(disk: &dyn Disk, path: &Path) -> Result<Vec<KeyringEntry>, (PathBuf, String)> {
    let read = disk.read(path, RING_BYTES_MAX).map_err(|error| (path.into(), error.to_string()))?;
    let bytes = Zeroizing::new(read.unwrap_or_default());
    let entries: Option<Vec<KeyringEntry>> =
        str::from_utf8(&bytes).ok().and_then(|text| text.lines().map(parse).collect());
    entries.ok_or_else(|| {
        (
            path.into(),
            "the key file is corrupt: every line must be a number and 64 hexadecimal digits"
                .to_owned(),
        )
    })
}

/// Formats keyring entries as the text of a keyring file.
fn render(entries: &[KeyringEntry]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::new());
    for KeyringEntry { epoch, secret } in entries {
        text.push_str(&format!("{epoch} "));
        text.push_str(&Zeroizing::new(hex::encode(secret.as_slice())));
        text.push('\n');
    }
    text
}

/// Parses one line of a keyring file, which holds an epoch and 64 hexadecimal digits.
fn parse(line: &str) -> Option<KeyringEntry> {
    let (epoch, digits) = line.split_once(' ')?;
    let mut secret = Zeroizing::new([0; 32]);
    hex::decode_to_slice(digits.trim(), secret.as_mut_slice()).ok()?;
    Some(KeyringEntry { epoch: epoch.parse().ok()?, secret })
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::crypto::Identity;

    fn secret(byte: u8) -> Zeroizing<[u8; 32]> {
        Zeroizing::new([byte; 32])
    }

    /// Returns a CA record whose check value was made for the state secret `[byte; 32]`.
    fn ca_with_secret(byte: u8) -> CertificateAuthority {
        let secret_check = make_secret_check(&[byte; 32], &saltern_system::clock::SystemEntropy);
        let public_key = Identity::from_seed([9; 32]).public_key();
        CertificateAuthority { public_key, secret_check, certificate_pem: String::new() }
    }

    #[test]
    fn old_shares_are_erased_from_the_disk_too() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk: Arc<dyn Disk> = Arc::new(saltern_system::disk::SystemDisk);
        let first = Share::from_seed(&secret(1));
        let second = Share::from_seed(&secret(2));
        let ring = Keyring::of_shares(Some((1, &first)));
        ring.store(&*disk, dir.path()).expect("written");
        ring.persist_in(Arc::clone(&disk), dir.path());
        ring.add(2, &second.to_bytes()).expect("the secret is stored");
        let on_disk =
            |number| Keyring::load_shares(&*disk, dir.path()).expect("read").find_by_epoch(number);
        assert_eq!((on_disk(1), on_disk(2)), (Some(first.to_bytes()), Some(second.to_bytes())));

        ring.retain(&|number| number >= 2).expect("the old share is erased");
        assert_eq!(
            (on_disk(1), on_disk(2), ring.find_by_epoch(1)),
            (None, Some(second.to_bytes()), None)
        );
        let text = std::fs::read_to_string(dir.path().join(SHARES_FILE)).expect("the file exists");
        assert!(!text.contains(&hex::encode(first.to_bytes().as_slice())), "{text}");

        Keyring::of_shares(None).store(&*disk, dir.path()).expect("a fresh master holds none");
        assert!(!dir.path().join(SHARES_FILE).exists());
    }

    #[test]
    fn the_current_secret_matches_the_check_and_old_secrets_are_retained() {
        let ring = Keyring::new(&secret(1));
        assert_eq!(ring.current_secret(&ca_with_secret(1)), Some(secret(1)));
        assert_eq!(
            ring.current_secret(&ca_with_secret(2)),
            None,
            "a master that missed the rotation has no current secret"
        );

        ring.add(1, &secret(2)).expect("the secret is stored");
        ring.add(1, &secret(2)).expect("again");
        assert_eq!(
            (ring.current_secret(&ca_with_secret(2)), ring.current_secret(&ca_with_secret(1))),
            (Some(secret(2)), Some(secret(1)))
        );
        assert_eq!((ring.find_by_epoch(1), ring.find_by_epoch(2)), (Some(secret(2)), None));
    }

    #[test]
    fn replaced_candidates_never_evict_the_current_secret() {
        let ring = Keyring::new(&secret(1));
        for byte in 2..100 {
            ring.add_replacing(1, &secret(byte), ring.find_by_epoch(1).as_ref())
                .expect("the secret is stored");
        }
        assert_eq!(ring.current_secret(&ca_with_secret(1)), Some(secret(1)));
        assert_eq!(
            (ring.current_secret(&ca_with_secret(98)), ring.find_by_epoch(1)),
            (None, Some(secret(99)))
        );
    }

    #[test]
    fn a_master_killed_at_any_step_finds_every_secret_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk: Arc<dyn Disk> = Arc::new(saltern_system::disk::SystemDisk);
        disk.replace(
            &dir.path().join(SECRET_FILE),
            format!("{}\n", hex::encode([1; 32])).as_bytes(),
        )
        .expect("written");
        let ring = Keyring::new(&secret(1));
        ring.persist_in(Arc::clone(&disk), dir.path());
        ring.add(1, &secret(2)).expect("the secret is stored");

        // Simulate a crash at this point, where `state.secret` still holds the old secret.
        let reloaded = Keyring::load(&secret(1), &*disk, dir.path()).expect("read");
        assert_eq!(reloaded.current_secret(&ca_with_secret(2)), Some(secret(2)));

        reloaded.persist_in(Arc::clone(&disk), dir.path());
        reloaded.save_current_secret(&secret(2)).expect("the current secret is saved");

        // Simulate a crash at this point, where the old secret is only in `state.secrets`.
        let reloaded = Keyring::load(&secret(2), &*disk, dir.path()).expect("read");
        assert_eq!(
            (
                reloaded.current_secret(&ca_with_secret(2)),
                reloaded.current_secret(&ca_with_secret(1))
            ),
            (Some(secret(2)), Some(secret(1)))
        );
    }

    #[test]
    fn a_file_that_is_not_utf8_is_corrupt_instead_of_empty() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = saltern_system::disk::SystemDisk;
        for file in [RING_FILE, SHARES_FILE] {
            std::fs::write(dir.path().join(file), b"1 \xff\n").expect("written");
        }

        for loaded in
            [Keyring::load(&secret(1), &disk, dir.path()), Keyring::load_shares(&disk, dir.path())]
        {
            let (_, reason) = loaded.expect_err("the file is damaged");
            assert!(reason.contains("the key file is corrupt"), "{reason}");
        }
    }

    #[test]
    fn a_secret_is_never_printed() {
        let shown = format!("{:?} {:?}", SecretBytes(secret(0xab)), Keyring::new(&secret(0xab)));
        assert!(!shown.contains("ab") && !shown.contains("171"), "{shown}");
    }
}
