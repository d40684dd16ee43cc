//! The private side of the ZMTP proxy. The zeromq sockets are bound to unix sockets in a directory
//! that only this process uses, and only the proxy connects to them.

use super::frame::READY_BYTES_MAX;
use super::stream::{FrameReader, StreamError, zmtp_handshake};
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

/// The maximum length of the path of the directory that holds this process's unix sockets, in
/// bytes. A unix socket's path is limited to 107 bytes, and this leaves space for the socket's
/// numeric file name.
const DIR_BYTES_MAX: usize = 90;

/// The directory in which Linux keeps files in memory.
const IN_MEMORY_DIR: &str = "/dev/shm";

/// The prefix of the name of each temporary directory in which a process binds its private unix
/// sockets.
const PREFIX: &str = "saltern-gate-";

/// The name of the file in a process's directory of unix sockets that the process keeps locked
/// while it runs.
const LOCK_FILE: &str = "lock";

/// The directory that holds one transport's private unix sockets. It is removed on drop. If its
/// process is killed, the next process that starts removes it.
#[derive(Debug)]
pub(super) struct PrivateDirectory {
    dir: tempfile::TempDir,
    _lock: File,
    next_socket_number: AtomicU64,
}

impl PrivateDirectory {
    /// Creates a private directory with mode 0700, preferably in `/dev/shm`.
    ///
    /// Falls back to the system's temporary directory, or to `/tmp` if that directory's path is too
    /// long. Fails if the fallback cannot be created either.
    pub(super) fn create() -> std::io::Result<Self> {
        let mut parent = std::env::temp_dir();
        if parent.as_os_str().len() + PREFIX.len() + "/123456".len() > DIR_BYTES_MAX {
            parent = PathBuf::from("/tmp");
        }
        Self::create_in(Path::new(IN_MEMORY_DIR)).or_else(|_| Self::create_in(&parent))
    }

    /// Creates and locks a directory for this process's unix sockets in `parent`. First removes
    /// those that dead processes left there.
    fn create_in(parent: &Path) -> std::io::Result<Self> {
        remove_stale(parent);
        loop {
            let mode = std::fs::Permissions::from_mode(0o700);
            let dir =
                tempfile::Builder::new().prefix(PREFIX).permissions(mode).tempdir_in(parent)?;
            let path = dir.path().join(LOCK_FILE);
            let lock = File::create_new(&path)?;
            flock(&lock, FlockOperation::LockExclusive)?;

            // Another process may have removed the directory as stale before we locked it. In that
            // case, try again.
            if path.exists() {
                return Ok(Self { dir, _lock: lock, next_socket_number: AtomicU64::new(0) });
            }
        }
    }

    /// Binds a new listening unix socket in this directory, and returns it with its path.
    pub(super) fn listen(&self) -> std::io::Result<(UnixListener, PathBuf)> {
        let path = self.dir.path().join(self.next_socket_number.fetch_add(1, Relaxed).to_string());
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(&path)?)?;
        // The ZMTP proxy connects only once, so a backlog of 1 is enough.
        socket.listen(1)?;
        socket.set_nonblocking(true)?;
        Ok((socket.into(), path))
    }
}

/// Removes the directories of unix sockets that dead processes left in `parent`. A directory is
/// stale if it belongs to this user and no process holds its lock.
///
/// Errors are ignored, because the next start tries again.
fn remove_stale(parent: &Path) {
    let Ok(entries) = std::fs::read_dir(parent) else { return };
    for entry in entries.flatten() {
        if !entry.file_name().to_string_lossy().starts_with(PREFIX) {
            continue;
        }
        let is_own_dir = entry
            .metadata()
            .is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == getuid().as_raw());
        if !is_own_dir {
            continue;
        }

        // A directory without a lock file is still being created.
        let path = entry.path();
        if let Ok(lock) = File::open(path.join(LOCK_FILE))
            && flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok()
            && std::fs::remove_dir_all(&path).is_ok()
        {
            tracing::info!(
                dir = %path.display(),
                "removed stale sockets left by an earlier process"
            );
        }
    }
}

/// Connects to the zeromq socket at `path` and performs the ZMTP handshake. This side announces
/// `our_type` and `identity`, and expects the socket to be of `their_type`.
///
/// Returns the stream and any bytes that were read beyond the handshake.
pub(super) async fn connect(
    path: &Path,
    our_type: &'static str,
    identity: &[u8],
    their_type: &'static str,
) -> Result<(UnixStream, BytesMut), StreamError> {
    // The zeromq crate's accept loop stalls as long as no file descriptor is available. Hold one
    // while connecting, and then free it for the accept.
    let spare = File::open("/dev/null")?;
    let stream = UnixStream::connect(path).await?;
    drop(spare);
    let mut reader = FrameReader::new(&stream, READY_BYTES_MAX);
    zmtp_handshake(&mut reader, our_type, identity, their_type).await?;
    let read_ahead = reader.into_buffer();
    Ok((stream, read_ahead))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a directory like one that a killed process leaves behind, with an unlocked lock
    /// file.
    fn create_stale_dir(parent: &Path, name: &str) -> PathBuf {
        let path = parent.join(name);
        std::fs::create_dir(&path).expect("new");
        drop(UnixListener::bind(path.join("0")).expect("a socket"));
        File::create(path.join(LOCK_FILE)).expect("a lock");
        path
    }

    #[test]
    fn only_directories_of_dead_processes_are_removed() {
        let parent = tempfile::tempdir().expect("a directory");
        let dead = create_stale_dir(parent.path(), "saltern-gate-dead01");
        let foreign = create_stale_dir(parent.path(), "another-program");
        let used = create_stale_dir(parent.path(), "saltern-gate-used01");
        let held = File::open(used.join(LOCK_FILE)).expect("a lock");
        flock(&held, FlockOperation::LockExclusive).expect("free");
        let new = parent.path().join("saltern-gate-new001");
        std::fs::create_dir(&new).expect("new");

        remove_stale(parent.path());
        assert_eq!(
            [&dead, &foreign, &used, &new].map(|path| path.exists()),
            [false, true, true, true]
        );

        drop(held);
        remove_stale(parent.path());
        assert!(!used.exists(), "its process is gone");
    }

    #[test]
    fn a_directory_survives_cleanup_and_is_removed_on_drop() {
        let dir = PrivateDirectory::create().expect("a directory");
        let path = dir.dir.path().to_path_buf();
        let other = PrivateDirectory::create().expect("another one");
        assert!(path.exists(), "the second start leaves the first one's directory");
        drop((dir, other));
        assert!(!path.exists());
    }
}
