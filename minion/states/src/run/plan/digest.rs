//! Short hashes under a key of this minion. They go into returns and onto its disk, and what they
//! cover may be secret.

use saltern_modules::Host;
use saltern_wire::Value;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Largest file of the host that is read for its digest, in bytes. Of a larger one, length and time
/// of change will do.
const READ_BYTES_MAX: u64 = 1 << 20;

/// 64 bits are enough: without the key, no collision can be searched for.
pub(super) type Digest = u64;

pub(super) struct Key([u8; 32]);

impl Key {
    /// Derived from the minion's identity. A host without one has no masters to hide anything from.
    pub(super) fn of_minion(data_dir: &Path) -> Self {
        let identity = std::fs::read(data_dir.join("minion.key")).unwrap_or_default();
        Self(blake3::derive_key("saltern 2026 digests of states", &identity))
    }

    pub(super) fn bytes(&self, bytes: impl AsRef<[u8]>) -> Digest {
        let hash = blake3::keyed_hash(&self.0, bytes.as_ref());
        Digest::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
    }

    pub(super) fn value(&self, value: &Value) -> Digest {
        self.bytes(value.to_string())
    }

    /// Of the content of a file of the host; `None` if there is none to read.
    pub(super) fn file(&self, host: &Host, path: &str) -> Option<Digest> {
        let found = host.metadata(path).ok()??;
        if found.len() > READ_BYTES_MAX {
            return Some(self.bytes(format!(
                "{} {}.{}",
                found.len(),
                found.mtime(),
                found.mtime_nsec()
            )));
        }
        Some(self.bytes(host.read(path).ok()??))
    }
}
