//! What minions send with `cp.push`: `minions/ID/files/PATH` in the data directory of the master
//! that they are attached to.
//!
//! **Invariants.** A minion writes below its own directory only, and within its quota; all minions
//! together leave room for the log. A file appears whole and synced, or not at all.
//!
//! **Caveat.** These files are not replicated, and not in backups.

use saltern_wire::MinionId;
use saltern_wire::fetch::{Part, Push};
use saltern_wire::files::{ObjectHasher, ObjectId, ObjectKind, check_name, split_path};
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// A file or directory counts for at least this part of a quota, which bounds the walk that
/// measures it.
const ENTRIES_MAX: u64 = 1024;

/// Bytes above the disk's reserve that pushes leave free: the log has to grow too, and a master at
/// its reserve refuses returns.
const HEADROOM_BYTES: u64 = 1 << 30;

/// A push that has not grown for this long is broken: its minion gives up after a minute.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);

/// What a part is judged by.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// Bytes that one minion may keep here.
    pub quota: u64,
    /// Free bytes above the disk's reserve.
    pub room_bytes: u64,
    pub now: SystemTime,
}

/// Appends a part if it is the next one. Gives how many bytes of the file are here.
pub(super) fn store(all: &Path, minion: &MinionId, push: &Push, limits: Limits) -> io::Result<u64> {
    let Limits { quota, room_bytes, now } = limits;
    let Push { path, id, offset, part: Part { size, body } } = push;
    let own = all.join(check_name(minion.as_str().as_bytes()).map_err(io::Error::other)?);
    let names = split_path(path).map_err(io::Error::other)?;
    if names.is_empty() || offset.saturating_add(body.len() as u64) > *size {
        return Err(io::Error::other(format!(
            "{path:?} names no file, or the part lies behind its end"
        )));
    }

    let incoming = own.join("incoming");
    let dest = own.join("files").join(names.join("/"));
    let partial = incoming.join(id.to_string());
    DirBuilder::new().recursive(true).mode(0o700).create(&incoming)?;
    remove_abandoned(&incoming, now)?;
    let held = partial.metadata().map_or(0, |found| found.len());
    if held != *offset && *offset > 0 {
        return Ok(if held < *size { held } else { 0 });
    }

    let least = quota.div_ceil(ENTRIES_MAX);
    let needed = size.saturating_add(least * names.len() as u64);
    let refuse = |cause: String| {
        // Before the first part there is no file.
        let _ = fs::remove_file(&partial);
        Err(io::Error::other(cause))
    };

    if used(&own, [&partial, &dest], least)?.saturating_add(needed) > quota {
        return refuse(format!(
            "{size} more bytes from {minion} exceed file_recv_bytes_max ({quota}): raise it, \
             or clear minions/{minion} on the master. A broken push counts for ten minutes"
        ));
    }

    if (size - offset).saturating_add(HEADROOM_BYTES) > room_bytes {
        return refuse(format!(
            "{size} more bytes would leave the master less than 1 GiB above its disk's reserve: \
             clear minions/ there, or make room"
        ));
    }

    let mut file = File::options().append(true).create(true).open(&partial)?;
    file.set_len(*offset)?;
    file.write_all(body)?;
    let held = offset + body.len() as u64;
    if held == *size {
        finish(&partial, *id, &dest, &own).inspect_err(|_| drop(fs::remove_file(&partial)))?;
    }

    Ok(held)
}

/// Broken pushes are not to use up the quota for ever.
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

fn finish(partial: &Path, id: ObjectId, dest: &Path, own: &Path) -> io::Result<()> {
    let mut file = BufReader::new(File::open(partial)?);
    let mut hasher = ObjectHasher::new(ObjectKind::Blob, partial.metadata()?.len());
    while !file.fill_buf()?.is_empty() {
        hasher.update(file.buffer());
        file.consume(file.buffer().len());
    }

    if hasher.finish() != Ok(id) {
        return Err(io::Error::other("the file changed while it was sent: push a copy of it"));
    }

    file.get_ref().sync_all()?;
    fs::create_dir_all(dest.parent().unwrap_or(own))?;
    fs::rename(partial, dest)?;

    // The minion may remove its own copy next.
    let mut dirs =
        dest.ancestors().skip(1).take_while(|dir| *dir != own).chain(own.ancestors().take(3));
    dirs.try_for_each(|dir| File::open(dir)?.sync_all())
}

/// What a directory holds besides the files `replaced`, in bytes.
fn used(dir: &Path, replaced: [&Path; 2], least: u64) -> io::Result<u64> {
    let mut bytes = 0u64;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let found = entry.metadata()?;
        if found.is_dir() {
            bytes = bytes.saturating_add(least).saturating_add(used(&path, replaced, least)?);
        } else if !replaced.contains(&path.as_path()) {
            bytes = bytes.saturating_add(found.len().max(least));
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pushes_leave_room_for_the_log_and_only_broken_ones_lose_their_parts() {
        let dir = tempfile::tempdir().unwrap();
        let minion = MinionId::new("web").unwrap();
        let now = dir.path().metadata().unwrap().modified().unwrap();
        let roomy = Limits { quota: 1000, room_bytes: u64::MAX, now };
        let send = |path: &str, offset, limits| {
            let id = path.repeat(40).parse().unwrap();
            let part = Part { size: 900, body: vec![0; 200] };
            store(dir.path(), &minion, &Push { path: path.into(), id, offset, part }, limits)
        };
        let short = send("a", 0, Limits { room_bytes: HEADROOM_BYTES + 899, ..roomy }).unwrap_err();
        assert!(short.to_string().contains("would leave the master less than 1 GiB"), "{short}");
        assert_eq!(send("a", 0, roomy).unwrap(), 200);
        assert!(send("b", 0, roomy).is_err(), "both exceed the quota");
        assert_eq!(send("a", 200, roomy).unwrap(), 400);
        assert_eq!(send("b", 0, Limits { now: now + 2 * ABANDONED_AFTER, ..roomy }).unwrap(), 200);
    }

    /// Sends the part of the file `abcd` that begins at `offset`, and claims that it is `body`.
    fn send_part(directory: &Path, offset: u64, body: &str) -> io::Result<u64> {
        let id = ObjectId::of(ObjectKind::Blob, b"abcd").unwrap();
        let push =
            Push { path: "motd".into(), id, offset, part: Part { size: 4, body: body.into() } };
        let limits = Limits { quota: 4096, room_bytes: u64::MAX, now: SystemTime::UNIX_EPOCH };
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

        assert!(error.to_string().contains("the file changed while it was sent"), "{error}");
        assert!(!directory.path().join("web/files/motd").exists());
    }
}
