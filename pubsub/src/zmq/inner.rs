//! The private side: unix sockets in a directory of our own, on which the zeromq sockets are bound
//! and to which only the ZMTP proxy connects.

use super::frame::READY_BYTES_MAX;
use super::stream::{FrameReader, StreamError, shake_hands};
use bytes::BytesMut;
use rustix::fs::{FlockOperation, flock};
use rustix::process::getuid;
use socket2::{Domain, SockAddr, Socket, Type};
use std::fs::File;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::net::UnixStream;

/// A unix socket's path has 107 bytes at most; the directory leaves room for a number.
const DIR_BYTES_MAX: usize = 90;

/// Where Linux keeps files in memory.
const IN_MEMORY: &str = "/dev/shm";

/// How every directory's name begins.
const PREFIX: &str = "saltern-gate-";

/// The file in a directory that its process holds locked for as long as it lives.
const LOCK: &str = "lock";

/// The private directory of one transport. Removed when dropped; that of a process that was killed,
/// by the next that starts.
#[derive(Debug)]
pub(super) struct PrivateDirectory {
    dir: tempfile::TempDir,
    _lock: File,
    next: AtomicU64,
}

impl PrivateDirectory {
    /// Makes it, mode 0700: in memory where the system has a place for that; else in the place for
    /// temporary files, or in `/tmp` where that has too long a name.
    pub(super) fn make() -> std::io::Result<Self> {
        let mut place = std::env::temp_dir();
        if place.as_os_str().len() + PREFIX.len() + "/123456".len() > DIR_BYTES_MAX {
            place = PathBuf::from("/tmp");
        }
        Self::make_in(Path::new(IN_MEMORY)).or_else(|_| Self::make_in(&place))
    }

    fn make_in(place: &Path) -> std::io::Result<Self> {
        remove_stale(place);
        loop {
            let own = std::fs::Permissions::from_mode(0o700);
            let dir = tempfile::Builder::new().prefix(PREFIX).permissions(own).tempdir_in(place)?;
            let path = dir.path().join(LOCK);
            let lock = File::create_new(&path)?;
            flock(&lock, FlockOperation::LockExclusive)?;

            // Another process that cleaned up may have taken it for stale before it was locked.
            if path.exists() {
                return Ok(Self { dir, _lock: lock, next: AtomicU64::new(0) });
            }
        }
    }

    /// A new listening socket and its path.
    pub(super) fn listen(&self) -> std::io::Result<(UnixListener, PathBuf)> {
        let path = self.dir.path().join(self.next.fetch_add(1, Relaxed).to_string());
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(&path)?)?;
        // The ZMTP proxy comes once.
        socket.listen(1)?;
        socket.set_nonblocking(true)?;
        Ok((socket.into(), path))
    }
}

/// Removes the directories of processes that died without cleaning up: ours, and with a lock that
/// no process holds. What cannot be removed is left; the next start tries again.
fn remove_stale(place: &Path) {
    let Ok(entries) = std::fs::read_dir(place) else { return };
    for entry in
        entries.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
    {
        let path = entry.path();
        let own =
            entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == getuid().as_raw());
        let lock = own.then(|| File::open(path.join(LOCK)));

        // A directory without a lock is just being made.
        if let Some(Ok(lock)) = lock
            && flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok()
            && std::fs::remove_dir_all(&path).is_ok()
        {
            tracing::info!(dir = %path.display(), "removed the private sockets of a process that is gone");
        }
    }
}

/// Connects to the zeromq socket at `path` as a peer of type `ours` with `identity`. Gives the
/// stream, and what was read ahead.
pub(super) async fn enter(
    path: &Path,
    ours: &'static str,
    identity: &[u8],
    theirs: &'static str,
) -> Result<(UnixStream, BytesMut), StreamError> {
    // The crate's accept loop spins without end when it finds no descriptor: this one is freed for
    // it.
    let spare = File::open("/dev/null")?;
    let stream = UnixStream::connect(path).await?;
    drop(spare);
    let mut reader = FrameReader::new(&stream, READY_BYTES_MAX);
    shake_hands(&mut reader, ours, identity, theirs).await?;
    let ahead = reader.into_buffer();
    Ok((stream, ahead))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a directory as a process that was killed leaves it: its lock is free.
    fn stale(place: &Path, name: &str) -> PathBuf {
        let path = place.join(name);
        std::fs::create_dir(&path).expect("new");
        drop(UnixListener::bind(path.join("0")).expect("a socket"));
        File::create(path.join(LOCK)).expect("a lock");
        path
    }

    #[test]
    fn what_a_killed_process_left_is_removed_and_what_is_in_use_is_not() {
        let place = tempfile::tempdir().expect("a directory");
        let dead = stale(place.path(), "saltern-gate-dead01");
        let foreign = stale(place.path(), "another-program");
        let used = stale(place.path(), "saltern-gate-used01");
        let held = File::open(used.join(LOCK)).expect("a lock");
        flock(&held, FlockOperation::LockExclusive).expect("free");
        let new = place.path().join("saltern-gate-new001");
        std::fs::create_dir(&new).expect("new");
        remove_stale(place.path());
        assert_eq!(
            [&dead, &foreign, &used, &new].map(|path| path.exists()),
            [false, true, true, true]
        );

        drop(held);
        remove_stale(place.path());
        assert!(!used.exists(), "its process is gone");
    }

    #[test]
    fn a_directory_goes_with_its_transport_and_survives_a_cleaning() {
        let dir = PrivateDirectory::make().expect("a directory");
        let path = dir.dir.path().to_path_buf();
        let other = PrivateDirectory::make().expect("another one");
        assert!(path.exists(), "the second start leaves the first one's directory");
        drop((dir, other));
        assert!(!path.exists());
    }
}
