//! Stores the files that minions upload with `cp.push`. They go to `minions/ID/files/PATH` in the
//! data directory of the master that the minion is connected to.
//!
//! A minion can only write below its own directory and within its quota. All minions together must
//! leave disk space for the Raft log. A file appears complete and synced, or not at all.
//!
//! These files are neither replicated nor included in backups.

use saltern_system::atomic_file::AtomicFile;
use saltern_wire::MinionId;
use saltern_wire::fetch::{FileUploadPart, ObjectPart};
use saltern_wire::files::{ObjectHasher, ObjectId, ObjectKind, check_name, split_path};
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The maximum number of files and directories that one minion may upload. Each counts as at least
/// `1 / ENTRIES_MAX` of the minion's byte quota, which bounds the directory walk that measures the
/// usage.
const ENTRIES_MAX: u64 = 1024;

/// The number of bytes that uploads must leave free in addition to the disk's reserve. The Raft log
/// needs to grow too, and a master that is down to its reserve rejects job returns.
const HEADROOM_BYTES: u64 = 1 << 30;

/// The idle time after which a partial upload counts as abandoned. A minion gives up after one
/// minute.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);

/// The limits that an uploaded part is checked against.
#[derive(Clone, Copy)]
pub(super) struct UploadLimits {
    /// The maximum number of bytes that one minion may store on this master.
    pub quota: u64,
    /// The number of free bytes on the disk, not counting its reserve.
    pub free_bytes: u64,
    /// The current time, for detecting abandoned uploads.
    pub now: SystemTime,
}

/// Stores one part of a file that `minion` uploads, in the minion's directory under `root`. Returns
/// how many bytes of the file this master now has, which is the offset at which the minion
/// continues.
///
/// A part that is out of order is ignored. After the last part, the file is verified and moved into
/// place.
///
/// Fails if the path or offset is invalid, the quota or the disk space is exceeded, or the complete
/// file does not match its id.
pub(super) fn store(
    root: &Path,
    minion: &MinionId,
    push: &FileUploadPart,
    limits: UploadLimits,
) -> io::Result<u64> {
    let UploadLimits { quota, free_bytes, now } = limits;
    let FileUploadPart { path, id, offset, part: ObjectPart { size, body } } = push;
    let minion_dir = root.join(check_name(minion.as_str().as_bytes()).map_err(io::Error::other)?);
    let names = split_path(path).map_err(io::Error::other)?;

    // Reject an empty path, and a part that extends beyond the declared size of the file.
    if names.is_empty() || offset.saturating_add(body.len() as u64) > *size {
        return Err(io::Error::other(format!(
            "invalid upload of {path:?}: the path names no file, or the data extends beyond the \
             file's declared size"
        )));
    }

    let incoming = minion_dir.join("incoming");
    let dest = minion_dir.join("files").join(names.join("/"));

    // An upload without an id is told from others by its size and its path.
    let by_path = || ObjectId::of(ObjectKind::Blob, format!("{size} {path}").as_bytes());
    let partial = incoming.join(id.map_or_else(by_path, Ok).map_err(io::Error::other)?.to_string());
    DirBuilder::new().recursive(true).mode(0o700).create(&incoming)?;
    remove_abandoned(&incoming, now)?;

    // If this part is out of order, tell the minion where to resume. Offset 0 always starts over.
    let received_bytes = partial.metadata().map_or(0, |metadata| metadata.len());
    if received_bytes != *offset && *offset > 0 {
        return Ok(if received_bytes < *size { received_bytes } else { 0 });
    }

    // Check the quota and the free space. If either is exceeded, delete the partial file. Each path
    // component is charged a minimum size, so that the quota also limits the number of directory
    // entries.
    let entry_bytes_min = quota.div_ceil(ENTRIES_MAX);
    let needed = size.saturating_add(entry_bytes_min * names.len() as u64);
    let refuse = |cause: String| {
        // The partial file does not exist before the first part, so errors are ignored.
        let _ = fs::remove_file(&partial);
        Err(io::Error::other(cause))
    };

    if quota_usage(&minion_dir, [&partial, &dest], entry_bytes_min)?.saturating_add(needed) > quota
    {
        return refuse(format!(
            "an upload of {size} bytes would put minion {minion} over its quota \
             file_recv_bytes_max ({quota}); raise that setting, or delete files in \
             minions/{minion} in the master's data directory (an interrupted upload counts for \
             ten minutes)"
        ));
    }

    if (size - offset).saturating_add(HEADROOM_BYTES) > free_bytes {
        return refuse(format!(
            "an upload of {size} bytes would leave the master with less than 1 GiB above its disk \
             reserve (the space that disk_reserve_mib keeps free); delete uploads in minions/ in \
             its data directory, or free other disk space"
        ));
    }

    // Append the part, and move the file into place once it is complete.
    let mut file = File::options().append(true).create(true).open(&partial)?;
    file.set_len(*offset)?;
    file.write_all(body)?;
    let received_bytes = offset + body.len() as u64;
    if received_bytes == *size {
        finish(&partial, *id, &dest, &minion_dir)
            .inspect_err(|_| drop(fs::remove_file(&partial)))?;
    }

    Ok(received_bytes)
}

/// Deletes the partial files in `incoming` that have been idle for too long, so that abandoned
/// uploads do not use up the quota forever.
fn remove_abandoned(incoming: &Path, now: SystemTime) -> io::Result<()> {
    for entry in fs::read_dir(incoming)? {
        let entry = entry?;
        if now
            .duration_since(entry.metadata()?.modified()?)
            .is_ok_and(|idle| idle > ABANDONED_AFTER)
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Verifies that the complete file `partial` has the git blob id `id`, if one is given. Then
/// durably moves it to `dest` below `minion_dir`.
fn finish(partial: &Path, id: Option<ObjectId>, dest: &Path, minion_dir: &Path) -> io::Result<()> {
    let mut file = BufReader::new(File::open(partial)?);
    let mut hasher = ObjectHasher::new(ObjectKind::Blob, partial.metadata()?.len());
    while !file.fill_buf()?.is_empty() {
        hasher.update(file.buffer());
        file.consume(file.buffer().len());
    }

    if id.is_some_and(|id| hasher.finish() != Ok(id)) {
        return Err(io::Error::other(
            "the file changed while it was being uploaded; make a copy and upload that",
        ));
    }

    let synced = AtomicFile::adopt(file.into_inner(), partial).sync()?;
    fs::create_dir_all(dest.parent().unwrap_or(minion_dir))?;
    synced.commit(dest)?;

    // Sync the other parent directories up to the data directory, because the minion may delete its
    // own copy next.
    let mut dirs = dest
        .ancestors()
        .skip(2)
        .take_while(|dir| *dir != minion_dir)
        .chain(minion_dir.ancestors().take(3));
    dirs.try_for_each(|dir| File::open(dir)?.sync_all())
}

/// Returns the bytes that `dir` counts against the quota, leaving out the files in `replaced`. Each
/// file and directory counts as at least `entry_bytes_min`.
fn quota_usage(dir: &Path, replaced: [&Path; 2], entry_bytes_min: u64) -> io::Result<u64> {
    let mut bytes = 0u64;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            bytes = bytes.saturating_add(entry_bytes_min).saturating_add(quota_usage(
                &path,
                replaced,
                entry_bytes_min,
            )?);
        } else if !replaced.contains(&path.as_path()) {
            bytes = bytes.saturating_add(metadata.len().max(entry_bytes_min));
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that `store`, which saves a part of a file that a minion uploads, enforces the
    /// free-space headroom and the minion's quota. An unfinished upload counts against the quota
    /// until it is abandoned. `store` returns the bytes received so far.
    #[test]
    fn uploads_respect_disk_space_and_quota_and_only_abandoned_parts_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let minion = MinionId::new("web").unwrap();
        let now = dir.path().metadata().unwrap().modified().unwrap();
        let ample = UploadLimits { quota: 1000, free_bytes: u64::MAX, now };

        // Sends 200 bytes of a 900-byte file. The one-letter path doubles as the hex digit of a
        // fake id.
        let send = |path: &str, offset, limits| {
            let id = path.repeat(40).parse().unwrap();
            let part = ObjectPart { size: 900, body: vec![0; 200] };
            store(
                dir.path(),
                &minion,
                &FileUploadPart { path: path.into(), id: Some(id), offset, part },
                limits,
            )
        };

        // An upload that would use the headroom is rejected.
        let error =
            send("a", 0, UploadLimits { free_bytes: HEADROOM_BYTES + 899, ..ample }).unwrap_err();
        assert!(
            error.to_string().contains("would leave the master with less than 1 GiB"),
            "{error}"
        );

        // While the upload of "a" is in progress, it keeps its parts and "b" does not fit.
        assert_eq!(send("a", 0, ample).unwrap(), 200);
        assert!(send("b", 0, ample).is_err(), "both exceed the quota");
        assert_eq!(send("a", 200, ample).unwrap(), 400);

        // Once "a" is abandoned, its parts are deleted and "b" fits.
        assert_eq!(
            send("b", 0, UploadLimits { now: now + 2 * ABANDONED_AFTER, ..ample }).unwrap(),
            200
        );
    }

    /// Uploads `body` as the part at `offset` of a file whose declared content is `abcd`.
    fn send_part(directory: &Path, offset: u64, body: &str) -> io::Result<u64> {
        let id = ObjectId::of(ObjectKind::Blob, b"abcd").unwrap();
        let push = FileUploadPart {
            path: "motd".into(),
            id: Some(id),
            offset,
            part: ObjectPart { size: 4, body: body.into() },
        };
        let limits =
            UploadLimits { quota: 4096, free_bytes: u64::MAX, now: SystemTime::UNIX_EPOCH };
        store(directory, &MinionId::new("web").unwrap(), &push, limits)
    }

    #[test]
    fn a_part_out_of_order_is_answered_with_the_offset_to_resume_at() {
        let directory = tempfile::tempdir().unwrap();
        send_part(directory.path(), 0, "ab").unwrap();

        let received = send_part(directory.path(), 3, "d").unwrap();

        assert_eq!(received, 2);
    }

    #[test]
    fn a_file_that_does_not_match_its_id_is_not_kept() {
        let directory = tempfile::tempdir().unwrap();
        send_part(directory.path(), 0, "ab").unwrap();

        let error = send_part(directory.path(), 2, "XY").unwrap_err();

        assert!(
            error.to_string().contains("the file changed while it was being uploaded"),
            "{error}"
        );
        assert!(!directory.path().join("web/files/motd").exists());
    }
}
