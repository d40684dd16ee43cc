//! The numbered secrets that a master holds: state secrets, and its shares of the CA's key. Those
//! in force, those that may come into force, and, of state secrets, those that were.
//!
//! The truth never names a secret. Which state secret is in force is what opens the truth's check
//! of it, and nothing else says so: a master that was killed between keeping a secret and hearing
//! that it is in force needs no other memory.
//!
//! | file | holds |
//! |---|---|
//! | `state.secret` | the state secret in force, as this master last knew |
//! | `state.secrets` | every one, a line each: its number, then 64 hexadecimal digits; the newest last |
//! | `ca.shares` | in the same form: the share of the CA's key, and the one that is about to replace it |
//!
//! **Invariants.** A secret is on disk before any peer hears that this master holds it. The one in
//! force is never dropped. Older state secrets are kept, bounded: what was sealed before (a backup)
//! can be opened, and keeping them gives nothing to a thief who steals a disk that holds the
//! newest. Older shares are not: a thief who steals disks on different days must not gather a
//! majority.

use parking_lot::Mutex;
use saltern_store::view::CertificateAuthority;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::io::{Disk, Entropy, draw};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use zeroize::Zeroizing;

/// Every state secret that this master holds.
pub const RING_FILE: &str = "state.secrets";

/// This master's shares of the CA's key.
pub const SHARES_FILE: &str = "ca.shares";

/// What the truth's check of the state secret is sealed as, and what it says.
const CHECK: (&str, &[u8]) = ("state secret in force", b"it is this one");

/// The one in force.
const SECRET_FILE: &str = "state.secret";

/// Most secrets that are kept: those in force over several years, and what rotations that were cut
/// short left behind.
const SECRETS_MAX: usize = 32;

/// Longest ring file, in bytes.
const RING_BYTES_MAX: u64 = 16 * 1024;

/// 32 secret bytes on their way between two masters. Never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Hidden(pub Zeroizing<[u8; 32]>);

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hidden(…)")
    }
}

impl Serialize for Hidden {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0.as_slice())
    }
}

impl<'de> Deserialize<'de> for Hidden {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = Zeroizing::new(serde_bytes::ByteBuf::deserialize(deserializer)?.into_vec());
        let bytes: [u8; 32] = bytes
            .as_slice()
            .try_into()
            .map_err(|_| serde::de::Error::custom("a state secret has 32 bytes"))?;
        Ok(Self(Zeroizing::new(bytes)))
    }
}

/// One secret and its number.
#[derive(Clone, PartialEq, Eq)]
struct Kept {
    epoch: u64,
    secret: Zeroizing<[u8; 32]>,
}

/// The secrets of one master, of one sort.
pub struct Keyring {
    kept: Mutex<Vec<Kept>>,
    file: &'static str,
    home: OnceLock<(Arc<dyn Disk>, PathBuf)>,
}

/// What `secret` opens, and no other one: stands in the truth while it is in force.
pub fn check_of(secret: &[u8; 32], entropy: &dyn Entropy) -> Vec<u8> {
    check_carrying(secret, &[], entropy)
}

/// The same, with bytes for those who hold `secret`.
pub(super) fn check_carrying(secret: &[u8; 32], carried: &[u8], entropy: &dyn Entropy) -> Vec<u8> {
    Sealer::new(*secret).seal(CHECK.0, &Zeroizing::new([CHECK.1, carried].concat()), draw(entropy))
}

/// Checks that `secret` is the one for which `check` was made.
pub fn opens(secret: &[u8; 32], check: &[u8]) -> bool {
    Sealer::new(*secret).open(CHECK.0, check).is_ok()
}

/// What [`check_carrying`] was given.
pub(super) fn carried_by(secret: &[u8; 32], check: &[u8]) -> Zeroizing<Vec<u8>> {
    let plain = Sealer::new(*secret).open(CHECK.0, check).unwrap_or_default();
    Zeroizing::new(plain.strip_prefix(CHECK.1).unwrap_or_default().to_vec())
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({} secrets)", self.kept.lock().len())
    }
}

impl Keyring {
    /// Holds the secret that came with the credentials.
    pub fn new(secret: &Zeroizing<[u8; 32]>) -> Arc<Self> {
        Self::of(vec![Kept { epoch: 0, secret: secret.clone() }], RING_FILE)
    }

    /// Holds shares of the CA's key: one with its number, or none yet.
    pub fn of_shares(first: Option<(u64, &Share)>) -> Arc<Self> {
        let kept = first.map(|(epoch, share)| Kept { epoch, secret: share.to_bytes() });
        Self::of(kept.into_iter().collect(), SHARES_FILE)
    }

    fn of(kept: Vec<Kept>, file: &'static str) -> Arc<Self> {
        Arc::new(Self { kept: Mutex::new(kept), file, home: OnceLock::new() })
    }

    /// Adds what `dir` holds besides.
    pub fn load(
        secret: &Zeroizing<[u8; 32]>,
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<Arc<Self>, (PathBuf, String)> {
        let mut kept = read(disk, &dir.join(RING_FILE))?;
        if kept.iter().all(|held| held.secret != *secret) {
            kept.insert(0, Kept { epoch: 0, secret: secret.clone() });
        }
        Ok(Self::of(kept, RING_FILE))
    }

    /// The shares of the CA's key that `dir` holds.
    pub fn load_shares(disk: &dyn Disk, dir: &Path) -> Result<Arc<Self>, (PathBuf, String)> {
        Ok(Self::of(read(disk, &dir.join(SHARES_FILE))?, SHARES_FILE))
    }

    /// Writes everything into a directory that is being made. What another master left there goes.
    pub fn store(&self, disk: &dyn Disk, dir: &Path) -> std::io::Result<()> {
        let kept = self.kept.lock().clone();
        let path = dir.join(self.file);
        if kept.is_empty() {
            disk.remove(&path)
        } else {
            disk.replace(&path, render(&kept).as_bytes())
        }
    }

    /// Where secrets are kept from now on. Before, nothing is kept.
    pub fn keep_in(&self, disk: Arc<dyn Disk>, dir: &Path) {
        // A second home would be the same one: there is one directory a process.
        let _ = self.home.set((disk, dir.into()));
    }

    /// The state secret that is in force: the one that opens the truth's check. `None` if this
    /// master does not hold it.
    pub fn in_force(&self, ca: &CertificateAuthority) -> Option<Zeroizing<[u8; 32]>> {
        self.opening(&ca.secret_check)
    }

    /// Returns the state secret for which `check` was made, if this master holds it.
    pub fn opening(&self, check: &[u8]) -> Option<Zeroizing<[u8; 32]>> {
        self.kept
            .lock()
            .iter()
            .rev()
            .find(|kept| opens(&kept.secret, check))
            .map(|kept| kept.secret.clone())
    }

    /// The secret of this number, if this master holds it: what a rotation that was cut short drew,
    /// or a share.
    pub fn candidate(&self, epoch: u64) -> Option<Zeroizing<[u8; 32]>> {
        self.kept
            .lock()
            .iter()
            .rev()
            .find(|kept| kept.epoch == epoch && epoch > 0)
            .map(|kept| kept.secret.clone())
    }

    /// The one with the highest number.
    pub fn newest(&self) -> Option<(u64, Zeroizing<[u8; 32]>)> {
        self.kept
            .lock()
            .iter()
            .max_by_key(|kept| kept.epoch)
            .map(|kept| (kept.epoch, kept.secret.clone()))
    }

    /// Keeps a secret, durably before this returns; harmless to repeat. Blocks for a sync of the
    /// disk.
    pub fn keep(&self, epoch: u64, secret: &Zeroizing<[u8; 32]>) -> std::io::Result<()> {
        self.keep_instead(epoch, secret, None)
    }

    /// Keeps a secret as [`Keyring::keep`] does, and forgets `superseded`, an earlier candidate for
    /// the same number.
    pub fn keep_instead(
        &self,
        epoch: u64,
        secret: &Zeroizing<[u8; 32]>,
        superseded: Option<&Zeroizing<[u8; 32]>>,
    ) -> std::io::Result<()> {
        let mut kept = self.kept.lock();
        if kept.iter().any(|held| held.epoch == epoch && held.secret == *secret) {
            return Ok(());
        }

        let mut next = kept.clone();
        next.retain(|held| held.epoch != epoch || Some(&held.secret) != superseded);
        next.push(Kept { epoch, secret: secret.clone() });
        if next.len() > SECRETS_MAX {
            // The oldest goes; the one in force is among the newest.
            next.remove(0);
        }
        if let Some((disk, dir)) = self.home.get() {
            disk.replace(&dir.join(self.file), render(&next).as_bytes())?;
        }

        *kept = next;
        Ok(())
    }

    /// Forgets every secret whose number does not stay, here and on the disk. Blocks for a sync of
    /// the disk if there is one.
    pub fn retain(&self, stays: &dyn Fn(u64) -> bool) -> std::io::Result<()> {
        let mut kept = self.kept.lock();
        let next: Vec<Kept> = kept.iter().filter(|held| stays(held.epoch)).cloned().collect();
        if next.len() < kept.len() {
            if let Some((disk, dir)) = self.home.get() {
                disk.replace(&dir.join(self.file), render(&next).as_bytes())?;
            }
            *kept = next;
        }
        Ok(())
    }

    /// Makes the file with the secret in force say what is. Harmless to repeat; writes only if it
    /// says something else.
    pub fn note_in_force(&self, secret: &Zeroizing<[u8; 32]>) -> std::io::Result<()> {
        let Some((disk, dir)) = self.home.get() else { return Ok(()) };
        let path = dir.join(SECRET_FILE);
        let text = Zeroizing::new(format!("{}\n", hex::encode(secret.as_slice())));
        let held = Zeroizing::new(disk.read(&path, RING_BYTES_MAX)?.unwrap_or_default());
        if held.as_slice() == text.as_bytes() {
            return Ok(());
        }

        // What the file held is in the ring's file before it is overwritten here.
        let all = self.kept.lock().clone();
        disk.replace(&dir.join(RING_FILE), render(&all).as_bytes())?;
        disk.replace(&path, text.as_bytes())
    }
}

/// The lines of a file; none if there is no file.
fn read(disk: &dyn Disk, path: &Path) -> Result<Vec<Kept>, (PathBuf, String)> {
    let read = disk.read(path, RING_BYTES_MAX).map_err(|error| (path.into(), error.to_string()))?;
    let text = Zeroizing::new(String::from_utf8(read.unwrap_or_default()).unwrap_or_default());
    let kept: Option<Vec<Kept>> = text.lines().map(parse).collect();
    kept.ok_or_else(|| (path.into(), "a line is not a number and 64 hexadecimal digits".to_owned()))
}

fn render(kept: &[Kept]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::new());
    for Kept { epoch, secret } in kept {
        text.push_str(&format!("{epoch} "));
        text.push_str(&Zeroizing::new(hex::encode(secret.as_slice())));
        text.push('\n');
    }
    text
}

fn parse(line: &str) -> Option<Kept> {
    let (epoch, digits) = line.split_once(' ')?;
    let mut secret = Zeroizing::new([0; 32]);
    hex::decode_to_slice(digits.trim(), secret.as_mut_slice()).ok()?;
    Some(Kept { epoch: epoch.parse().ok()?, secret })
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::crypto::Identity;

    fn secret(byte: u8) -> Zeroizing<[u8; 32]> {
        Zeroizing::new([byte; 32])
    }

    fn ca_under(byte: u8) -> CertificateAuthority {
        let secret_check = check_of(&[byte; 32], &saltern_pubsub::clock::SystemEntropy);
        let public_key = Identity::from_seed([9; 32]).public_key();
        CertificateAuthority { public_key, secret_check, certificate_pem: String::new() }
    }

    #[test]
    fn shares_of_before_are_gone_from_the_disk_as_well() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk: Arc<dyn Disk> = Arc::new(saltern_pubsub::disk::SystemDisk);
        let first = Share::whole(&secret(1));
        let second = Share::whole(&secret(2));
        let ring = Keyring::of_shares(Some((1, &first)));
        ring.store(&*disk, dir.path()).expect("written");
        ring.keep_in(Arc::clone(&disk), dir.path());
        ring.keep(2, &second.to_bytes()).expect("kept");
        let held =
            |number| Keyring::load_shares(&*disk, dir.path()).expect("read").candidate(number);
        assert_eq!((held(1), held(2)), (Some(first.to_bytes()), Some(second.to_bytes())));

        ring.retain(&|number| number >= 2).expect("forgotten");
        assert_eq!((held(1), held(2), ring.candidate(1)), (None, Some(second.to_bytes()), None));
        let text = std::fs::read_to_string(dir.path().join(SHARES_FILE)).expect("there");
        assert!(!text.contains(&hex::encode(first.to_bytes().as_slice())), "{text}");

        Keyring::of_shares(None).store(&*disk, dir.path()).expect("a fresh master holds none");
        assert!(!dir.path().join(SHARES_FILE).exists());
    }

    #[test]
    fn the_one_in_force_is_the_one_that_opens_the_check_and_old_ones_stay() {
        let ring = Keyring::new(&secret(1));
        assert_eq!(ring.in_force(&ca_under(1)), Some(secret(1)));
        assert_eq!(
            ring.in_force(&ca_under(2)),
            None,
            "a master that missed the rotation knows that it did"
        );

        ring.keep(1, &secret(2)).expect("kept");
        ring.keep(1, &secret(2)).expect("again");
        assert_eq!(
            (ring.in_force(&ca_under(2)), ring.in_force(&ca_under(1))),
            (Some(secret(2)), Some(secret(1)))
        );
        assert_eq!((ring.candidate(1), ring.candidate(2)), (Some(secret(2)), None));
    }

    #[test]
    fn candidates_that_replace_each_other_never_push_out_the_secret_in_force() {
        let ring = Keyring::new(&secret(1));
        for byte in 2..100 {
            ring.keep_instead(1, &secret(byte), ring.candidate(1).as_ref()).expect("kept");
        }
        assert_eq!(ring.in_force(&ca_under(1)), Some(secret(1)));
        assert_eq!((ring.in_force(&ca_under(98)), ring.candidate(1)), (None, Some(secret(99))));
    }

    #[test]
    fn a_master_killed_at_any_step_finds_every_secret_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk: Arc<dyn Disk> = Arc::new(saltern_pubsub::disk::SystemDisk);
        disk.replace(
            &dir.path().join(SECRET_FILE),
            format!("{}\n", hex::encode([1; 32])).as_bytes(),
        )
        .expect("written");
        let ring = Keyring::new(&secret(1));
        ring.keep_in(Arc::clone(&disk), dir.path());
        ring.keep(1, &secret(2)).expect("kept");

        // Killed here: the file with the one in force still has the old one.
        let again = Keyring::load(&secret(1), &*disk, dir.path()).expect("read");
        assert_eq!(again.in_force(&ca_under(2)), Some(secret(2)));

        again.keep_in(Arc::clone(&disk), dir.path());
        again.note_in_force(&secret(2)).expect("noted");

        // Killed here: the old one is only in the ring's file.
        let again = Keyring::load(&secret(2), &*disk, dir.path()).expect("read");
        assert_eq!(
            (again.in_force(&ca_under(2)), again.in_force(&ca_under(1))),
            (Some(secret(2)), Some(secret(1)))
        );
    }

    #[test]
    fn a_secret_is_never_printed() {
        let shown = format!("{:?} {:?}", Hidden(secret(0xab)), Keyring::new(&secret(0xab)));
        assert!(!shown.contains("ab") && !shown.contains("171"), "{shown}");
    }
}
