//! Short hashes that are keyed with a secret of this minion.
//!
//! The digests are sent in returns and stored on the minion's disk. They are keyed because the data
//! that they cover may be secret.

use saltern_modules::Host;
use saltern_wire::Value;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The size in bytes of the largest file whose content is hashed. For a larger file, the digest
/// covers only its length and modification time.
const READ_BYTES_MAX: u64 = 1 << 20;

/// A keyed hash. 64 bits are enough, because a search for collisions needs the key.
pub(in crate::run) type Digest = u64;

/// The minion's secret key for computing digests.
pub(in crate::run) struct DigestKey([u8; 32]);

impl DigestKey {
    /// Derives the key from the minion's private key in `data_dir`.
    ///
    /// A host without a private key gets a fixed key. Such a host has no masters, so there is
    /// no reader to hide the data from.
    pub(super) fn of_minion(data_dir: &Path) -> Self {
        let identity = std::fs::read(data_dir.join("minion.key")).unwrap_or_default();
        Self(blake3::derive_key("saltern 2026 digests of states", &identity))
    }

    pub(super) fn digest_bytes(&self, bytes: impl AsRef<[u8]>) -> Digest {
        let hash = blake3::keyed_hash(&self.0, bytes.as_ref());
        Digest::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
    }

    /// Returns the digest of `value` as JSON text.
    pub(in crate::run) fn digest_value(&self, value: &Value) -> Digest {
        self.digest_bytes(value.to_string())
    }

    /// Returns the digest of the file at `path` on the host, or `None` if the file is missing or
    /// unreadable. A very large file is identified by its length and modification time.
    pub(super) fn digest_file(&self, host: &Host, path: &str) -> Option<Digest> {
        let metadata = host.metadata(path).ok()??;
        if metadata.len() > READ_BYTES_MAX {
            return Some(self.digest_bytes(format!(
                "{} {}.{}",
                metadata.len(),
                metadata.mtime(),
                metadata.mtime_nsec()
            )));
        }
        Some(self.digest_bytes(host.read(path).ok()??))
    }
}
