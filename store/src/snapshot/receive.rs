//! Receives a snapshot from another master.
//!
//! The chunks of each file arrive in order. Progress is measured by the file lengths on disk, so a
//! transfer can resume after a restart. The files become a snapshot only after all their digests
//! have been verified.

use super::{MANIFEST_SUFFIX, Manifest, RECEIVING_PREFIX, Snapshot, Snapshots, manifest};
use crate::error::StoreError;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A snapshot transfer in progress. Dropping it leaves the received data on disk, and
/// [`Snapshots::receive`] resumes from there.
pub struct IncomingSnapshot {
    snapshots: Snapshots,
    manifest: Manifest,
    dir: PathBuf,
}

/// The part of a snapshot's file that has not been received yet, from `offset` to the file's end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingPiece {
    /// The file's name within the snapshot.
    pub file: String,
    /// The number of bytes already received.
    pub offset: u64,
    /// The number of bytes missing. This is zero for an empty file that has not been created yet.
    pub len: u64,
}

impl IncomingSnapshot {
    /// Prepares the directory for receiving the snapshot of `manifest`, reusing any data that is
    /// already on this master.
    ///
    /// Fails if the manifest is invalid, or on an I/O error.
    pub(super) fn begin(snapshots: Snapshots, manifest: Manifest) -> Result<Self, StoreError> {
        // Encode and decode the manifest to validate it, in case the caller built it another way.
        let manifest = Manifest::decode(&manifest.encode())?;
        let name = format!("{RECEIVING_PREFIX}{}", manifest.id);
        let manifest_path = snapshots.path(&format!("{name}{MANIFEST_SUFFIX}"));
        let dir = snapshots.path(&name);
        let engine = snapshots.engine();

        // Resume an earlier transfer only if it had the same manifest.
        let can_resume = engine.file_len(&manifest_path)?.is_some()
            && manifest::load(engine, &manifest_path).is_ok_and(|stored| stored == manifest);
        if !can_resume {
            engine.remove(&dir)?;
            engine.replace_file(&manifest_path, &manifest.encode())?;
        }

        engine.make_dir(&dir)?;
        reuse_local_files(&snapshots, &manifest, &dir)?;
        snapshots.remove_unused(Some(&manifest.id))?;
        Ok(Self { snapshots, manifest, dir })
    }

    /// Returns the manifest of the snapshot that is being received.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the missing part of each file that is not complete yet.
    ///
    /// Fails if the length of a file cannot be read.
    pub fn missing(&self) -> Result<Vec<MissingPiece>, StoreError> {
        let mut missing = Vec::new();
        for entry in &self.manifest.files {
            let received_len = self.snapshots.engine().file_len(&self.dir.join(&entry.name))?;
            let offset = received_len.unwrap_or(0);
            if received_len.is_none() || offset < entry.len {
                let len = entry.len.saturating_sub(offset);
                missing.push(MissingPiece { file: entry.name.clone(), offset, len });
            }
        }
        Ok(missing)
    }

    /// Appends a chunk to `file`. A chunk that was already received is ignored.
    ///
    /// Fails with [`StoreError::Snapshot`] if the manifest has no such file, if the chunk does not
    /// start where the received data ends, or if it extends past the file's length. Also fails on
    /// an I/O error.
    pub fn write_chunk(&self, file: &str, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let entry = self.manifest.files.iter().find(|entry| entry.name == file);
        let entry = entry
            .ok_or_else(|| self.snapshot_error(format!("the snapshot has no file {file:?}")))?;
        let path = self.dir.join(&entry.name);

        // Lock the files, because a late chunk from an abandoned transfer may arrive at the same
        // time as the same chunk from the next sender.
        let _write_guard = self.snapshots.shared.write_lock.lock();
        let received_len = self.snapshots.engine().file_len(&path)?.unwrap_or(0);

        let end = offset.saturating_add(bytes.len() as u64);
        if end > entry.len {
            return Err(self.snapshot_error(format!(
                "a received chunk of {file} ends at offset {end}, beyond the file's length of {}",
                entry.len
            )));
        }

        if end <= received_len && !bytes.is_empty() {
            return Ok(());
        }
        if offset != received_len {
            return Err(self.snapshot_error(format!(
                "a received chunk of {file} begins at offset {offset} instead of {received_len}"
            )));
        }

        self.snapshots.engine().append_file(&path, bytes)
    }

    /// Verifies all digests, syncs the files and stores them as a complete snapshot. It becomes the
    /// current snapshot unless a newer one exists.
    ///
    /// Fails with [`StoreError::Snapshot`] if data is missing or a digest does not match. A file
    /// with a wrong digest is deleted, so that it is received again. Also fails on an I/O error.
    pub fn finish(&self) -> Result<Snapshot, StoreError> {
        if let Some(piece) = self.missing()?.first() {
            return Err(self.snapshot_error(format!(
                "the snapshot's transfer is incomplete: {} bytes of {} are missing",
                piece.len, piece.file
            )));
        }

        let engine = self.snapshots.engine();
        for entry in &self.manifest.files {
            let path = self.dir.join(&entry.name);
            let (len, digest) = super::digest(engine, &path)?;
            if (len, digest) != (entry.len, entry.digest) {
                engine.remove(&path)?;
                return Err(self.snapshot_error(format!(
                    "the received file {} does not match its checksum, and will be transferred \
                     again",
                    entry.name
                )));
            }
            engine.sync_file(&path)?;
        }

        let manifest_path = self
            .snapshots
            .path(&format!("{RECEIVING_PREFIX}{}{MANIFEST_SUFFIX}", self.manifest.id));
        let snapshot = self.snapshots.adopt(&self.dir, self.manifest.clone())?;
        self.snapshots.engine().remove(&manifest_path)?;
        Ok(snapshot)
    }

    fn snapshot_error(&self, cause: String) -> StoreError {
        StoreError::Snapshot { id: self.manifest.id.clone(), cause }
    }
}

/// Fills `dir` with those files of `manifest` that this master already has, so that they need not
/// be transferred. They come from retained snapshots and from abandoned partial transfers.
///
/// Table files are immutable, so consecutive snapshots share most of their files. Reused files are
/// verified at the end of the transfer, like all others.
fn reuse_local_files(
    snapshots: &Snapshots,
    manifest: &Manifest,
    dir: &Path,
) -> Result<(), StoreError> {
    let engine = snapshots.engine();

    // Index the files that are still needed by their content, because names may differ.
    let mut needed = BTreeMap::new();
    for entry in &manifest.files {
        if engine.file_len(&dir.join(&entry.name))?.is_none() {
            needed.insert((entry.digest, entry.len), entry.name.as_str());
        }
    }

    // Copy matching files from the retained snapshots.
    let retained: Vec<Manifest> =
        snapshots.shared.retained.lock().iter().map(|retained| retained.manifest.clone()).collect();
    for other in retained {
        let _pin = snapshots.pin(&other.id);
        for entry in &other.files {
            let content = (entry.digest, entry.len);

            // Skip a corrupt copy. It would be rejected at the end, and then be reused again on
            // every retry.
            if !needed.contains_key(&content)
                || super::check_file(engine, &snapshots.path(&other.id), &other.id, entry).is_err()
            {
                continue;
            }
            let Some(target_name) = needed.remove(&content) else { continue };
            engine
                .clone_file(&snapshots.path(&other.id).join(&entry.name), &dir.join(target_name))?;
        }
    }

    // Move matching files, even incomplete ones, out of the other partial transfers.
    for name in engine.list(&snapshots.shared.dir)? {
        let Some(other) =
            name.strip_suffix(MANIFEST_SUFFIX).filter(|id| id.starts_with(RECEIVING_PREFIX))
        else {
            continue;
        };

        let from = snapshots.path(other);
        if from == dir {
            continue;
        }

        // Without a readable manifest, the transfer's files cannot be identified.
        let Ok(other_manifest) = manifest::load(engine, &snapshots.path(&name)) else { continue };
        for entry in other_manifest.files {
            let path = from.join(&entry.name);
            let content = (entry.digest, entry.len);
            if needed.contains_key(&content)
                && engine.file_len(&path)?.is_some()
                && let Some(target_name) = needed.remove(&content)
            {
                engine.rename(&path, &dir.join(target_name))?;
            }
        }
    }

    Ok(())
}
