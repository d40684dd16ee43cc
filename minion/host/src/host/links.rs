//! Which symbolic links a write may follow. A user who can put a link into root's way must not get root to write where it leads.

use super::{Host, cannot};
use crate::Failure;
use rustix::fs::{Mode, OFlags};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The bits of a folder like `/tmp`: sticky, and writable by all.
const SHARED: u32 = 0o1002;

impl Host {
    /// As [`Host::resolve`], for a path that is to be changed. A link of another user is refused within [`Host::guarding`], and in
    /// a shared folder, as `fs.protected_symlinks` has it.
    pub fn follow(&self, path: impl AsRef<Path>) -> Result<PathBuf, Failure> {
        let (resolved, links) = self.trace(path.as_ref());
        for link in links {
            let owner = self.symlink_metadata(&link)?.filter(|found| found.is_symlink()).map(|found| found.uid());
            let is_own = owner == Some(0) || owner == Some(rustix::process::geteuid().as_raw());
            let folder = self.metadata(link.parent().unwrap_or(&link))?;
            let is_shared =
                folder.is_some_and(|folder| folder.mode() & SHARED == SHARED && Some(folder.uid()) != owner);
            let is_guarded = self.guard.borrow().as_ref().is_some_and(|allowed| !allowed.contains(&link));
            if !is_own && (is_shared || is_guarded) {
                return Err(cannot("follow", link)("it is a link of another user; remove it, or give it to root"));
            }
        }
        Ok(resolved)
    }

    /// Does `work` in a folder that may be another user's. Of that user's links, changes follow only those that lead to the folder.
    pub fn guarding<T>(&self, folder: &Path, work: impl FnOnce() -> T) -> T {
        let before = self.guard.replace(Some(self.trace(folder).1));
        let result = work();
        self.guard.replace(before);
        result
    }
}

/// Does `work` on `name` in the folder that `way` leads to from `start`. No link on that way is followed, whenever it appears.
pub(super) fn pinned<T>(
    start: &Path,
    way: &Path,
    name: &Path,
    work: impl FnOnce(PathBuf) -> io::Result<T>,
) -> io::Result<T> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let mut folder = rustix::fs::open(start, flags, Mode::empty())?;
    for part in way.strip_prefix("/").unwrap_or(way) {
        folder = rustix::fs::openat(&folder, part, flags | OFlags::NOFOLLOW, Mode::empty())?;
    }
    let pinned = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
    if pinned.exists() { work(pinned.join(name)) } else { Err(io::Error::other("/proc is not mounted")) }
}
