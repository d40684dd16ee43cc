//! The manifest of a snapshot, which gives its log position and lists its files with their digests.

use super::MANIFEST_BYTES_MAX;
use crate::error::StoreError;
use crate::frame;
use crate::kv::Engine;
use crate::tables::Position;
use saltern_wire::codec::Encoded;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;

/// The maximum number of files in a snapshot. RocksDB's table files have 16 to 64 MiB once the
/// small ones are merged, so this allows for 64 to 256 GiB.
const FILES_MAX: usize = 4096;
/// The maximum length of a file name in a snapshot, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The description of a snapshot. It is sent to the receiving master before the snapshot's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The snapshot's id, made of the applied index and a digest of all the other fields.
    pub id: String,
    /// The index of the last log entry that the snapshot includes.
    pub applied: u64,
    /// The Raft position of the last included entry, as the consensus layer encoded it.
    #[serde(with = "serde_bytes")]
    pub position: Option<Vec<u8>>,
    /// The last included Raft membership, as the consensus layer encoded it.
    #[serde(with = "serde_bytes")]
    pub membership: Option<Vec<u8>>,
    /// The running hash that replicas compare to detect divergence, as of the snapshot's log
    /// position. Absent if the cluster does not use that feature yet.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "serde_bytes")]
    pub chain: Option<[u8; 32]>,
    /// The snapshot's files, sorted by name.
    pub files: Vec<FileEntry>,
}

/// The description of one file in a snapshot's manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    /// The file's name within the snapshot's directory.
    pub name: String,
    /// The file's length, in bytes.
    pub len: u64,
    /// The BLAKE3 hash of the file's content.
    #[serde(with = "serde_bytes")]
    pub digest: [u8; 32],
}

impl Encoded for Manifest {
    const KIND: u8 = 74;
}

impl Manifest {
    /// Creates the manifest for a snapshot at `snapshot_position` that consists of `files`, and
    /// derives its id.
    pub(crate) fn new(snapshot_position: Position, mut files: Vec<FileEntry>) -> Self {
        files.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let Position { applied, position, membership, chain } = snapshot_position;
        let mut manifest = Self { id: String::new(), applied, position, membership, chain, files };
        manifest.id = manifest.derive_id();
        manifest
    }

    /// Encodes the manifest with a checksum, for storing it on disk or sending it to another
    /// master.
    pub fn encode(&self) -> Vec<u8> {
        frame::seal(&saltern_wire::encode(self))
    }

    /// Decodes the output of [`Manifest::encode`], and validates it as untrusted input.
    ///
    /// Fails with [`StoreError::Newer`] if a newer build wrote the manifest, and with
    /// [`StoreError::Snapshot`] if it is too large, damaged or invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, StoreError> {
        let refuse = |cause: String| StoreError::Snapshot { id: String::new(), cause };
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err(refuse(format!(
                "the snapshot's manifest has {} bytes, which exceeds the limit of \
                 {MANIFEST_BYTES_MAX}",
                bytes.len()
            )));
        }

        let body = match frame::open_named("a Raft snapshot", bytes) {
            Ok(body) => body,
            Err(error @ StoreError::Newer(_)) => return Err(error),
            Err(error) => return Err(refuse(error.finding())),
        };
        let manifest: Self =
            saltern_wire::decode(body).map_err(|error| refuse(error.to_string()))?;
        manifest.validate()?;
        Ok(manifest)
    }

    /// Returns the total length of the snapshot's files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.len))
    }

    /// Checks that the manifest's id matches its content, that the number of files is in range, and
    /// that the file names are unique and cannot escape the snapshot's directory.
    fn validate(&self) -> Result<(), StoreError> {
        let refuse =
            |cause: String| StoreError::Snapshot { id: self.id.chars().take(80).collect(), cause };
        if self.id != self.derive_id() {
            return Err(refuse("the snapshot's id does not match its manifest".into()));
        }

        if self.files.is_empty() || self.files.len() > FILES_MAX {
            return Err(refuse(format!(
                "the snapshot's manifest lists {} files, but must list 1 to {FILES_MAX}",
                self.files.len()
            )));
        }

        // The names come from another master and will be used in paths.
        let is_allowed =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        for file in &self.files {
            let name = &file.name;
            if name.is_empty()
                || name.len() > NAME_BYTES_MAX
                || name.starts_with('.')
                || !name.bytes().all(is_allowed)
            {
                return Err(refuse(format!(
                    "the snapshot's manifest contains the invalid file name {name:?}"
                )));
            }
        }

        let names: BTreeSet<_> = self.files.iter().map(|file| &file.name).collect();
        if names.len() < self.files.len() {
            return Err(refuse("the snapshot's manifest lists a file twice".into()));
        }

        Ok(())
    }

    /// Computes the snapshot's id from all other fields of the manifest.
    fn derive_id(&self) -> String {
        let unnamed = Self { id: String::new(), ..self.clone() };
        let digest = blake3::hash(&saltern_wire::encode(&unnamed)).to_hex();
        format!("{:020}-{}", self.applied, &digest.as_str()[..16])
    }
}

/// Reads a manifest from this master's own disk.
///
/// Fails with [`StoreError::Corrupt`] if the manifest is invalid. Also fails if it is unreadable or
/// a newer build wrote it.
pub(super) fn load(engine: &dyn Engine, path: &Path) -> Result<Manifest, StoreError> {
    let bytes = engine.read_file(path, 0, MANIFEST_BYTES_MAX + 1)?;
    Manifest::decode(&bytes).map_err(|error| {
        if let StoreError::Newer(newer) = error {
            return newer.into();
        }
        StoreError::corrupt(format!("the file {}", path.display()), error)
    })
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-manifest" => Manifest);

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(name: &str) -> Manifest {
        let file = FileEntry { name: name.into(), len: 3, digest: [7; 32] };
        let snapshot_position =
            Position { applied: 42, position: Some(vec![1]), membership: None, chain: None };
        Manifest::new(snapshot_position, vec![file])
    }

    #[test]
    fn a_manifest_survives_encoding_and_decoding() {
        let built = manifest("000017.sst");
        assert_eq!(Manifest::decode(&built.encode()).expect("decodes"), built);
        assert!(built.id.starts_with("00000000000000000042-"), "{}", built.id);
    }

    #[test]
    fn a_manifest_without_a_chain_hash_keeps_the_old_encoding() {
        let without = manifest("000017.sst");
        assert!(
            !saltern_wire::encode(&without).windows(5).any(|word| word == b"chain"),
            "an older build reads it"
        );

        let with = Manifest { chain: Some([9; 32]), ..without.clone() };
        assert!(Manifest::decode(&with.encode()).is_err(), "the id follows from the hash as well");
        let named = Manifest { id: with.derive_id(), ..with };
        assert_eq!(Manifest::decode(&named.encode()).expect("decodes").chain, Some([9; 32]));
    }

    #[test]
    fn unsafe_file_names_and_tampered_manifests_are_rejected() {
        for name in ["", "..", "../x", "a/b", ".hidden", "a\0b", &"x".repeat(65)] {
            let refused = Manifest::decode(&manifest(name).encode()).expect_err(name).to_string();
            assert!(refused.contains("contains the invalid file name"), "{refused}");
        }

        let renamed = Manifest { id: "../../etc".into(), ..manifest("CURRENT") };
        let refused = Manifest::decode(&renamed.encode()).expect_err("renamed").to_string();
        assert!(refused.contains("the snapshot's id does not match its manifest"), "{refused}");

        let mut corrupted = manifest("CURRENT").encode();
        corrupted[20] ^= 1;
        assert!(Manifest::decode(&corrupted).is_err());
    }

    #[test]
    fn empty_duplicate_and_oversized_manifests_are_rejected() {
        let one = manifest("CURRENT");
        let encode_with_files = |files: Vec<FileEntry>| {
            let built = Manifest { files, ..one.clone() };
            Manifest { id: built.derive_id(), ..built }.encode()
        };

        let duplicated = encode_with_files([one.files.clone(), one.files.clone()].concat());
        for (bytes, expected_message) in [
            (
                encode_with_files(Vec::new()),
                "the snapshot's manifest lists 0 files, but must list 1 to",
            ),
            (duplicated, "the snapshot's manifest lists a file twice"),
            (vec![0; MANIFEST_BYTES_MAX + 1], "the snapshot's manifest has "),
        ] {
            let refused = Manifest::decode(&bytes).expect_err(expected_message).to_string();
            assert!(refused.contains(expected_message), "{refused}");
        }
    }
}
