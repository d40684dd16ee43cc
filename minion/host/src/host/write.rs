//! Changing the host's files.
//!
//! **Invariants.** A file is replaced as a whole or not at all: its successor is written beside it,
//! readable by the minion alone, gets owner and mode, is synced, and then takes its name. Owner and
//! mode are set through a descriptor, never through a link.
//!
//! **Caveat.** A file that cannot be replaced, because it is a mount point (`/etc/hosts` in a
//! container) or the kernel's, is written in place.

use super::{HostMut, cannot};
use crate::FunctionError;
use crate::paths::{LastLink, Place, TemporaryName, present};
use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid, XattrFlags};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

/// Where states keep backups of files, and what they know of archives.
pub const CACHE_DIR: &str = "/var/cache/saltern-minion";

/// Bytes of an extended attribute, and of the list of their names, in Linux.
const XATTR_BYTES_MAX: usize = 64 * 1024;

/// Owner and mode of a file. `None` leaves it as it is, or as a new file gets it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Permissions {
    /// The owner.
    pub uid: Option<u32>,
    /// The group.
    pub gid: Option<u32>,
    /// The permission, set-id and sticky bits.
    pub mode: Option<u32>,
}

impl Permissions {
    /// Those that a file has.
    pub fn of(found: &fs::Metadata) -> Self {
        Self { uid: Some(found.uid()), gid: Some(found.gid()), mode: Some(found.mode() & 0o7777) }
    }

    /// A mode, for any owner.
    pub fn mode(mode: u32) -> Self {
        Self { mode: Some(mode), ..Self::default() }
    }

    /// These, with `other` for what they leave open.
    pub fn or(self, other: Self) -> Self {
        Self {
            uid: self.uid.or(other.uid),
            gid: self.gid.or(other.gid),
            mode: self.mode.or(other.mode),
        }
    }

    /// The minion's user and group.
    pub fn own() -> Self {
        Self {
            uid: Some(rustix::process::geteuid().as_raw()),
            gid: Some(rustix::process::getegid().as_raw()),
            mode: None,
        }
    }

    /// These for the successor or copy of a file that had `old`. As with chown(2), set-id bits do
    /// not pass to another owner.
    pub fn over(self, old: Self) -> Self {
        let new = self.or(old);
        let lost = if (new.uid, new.gid) == (old.uid, old.gid) {
            Mode::empty()
        } else {
            Mode::SUID | Mode::SGID
        };
        self.or(Self { mode: old.mode.map(|mode| mode & !lost.bits()), ..old })
    }

    /// The owner comes first, because a change of owner takes the set-id bits away.
    pub fn apply(self, file: &File) -> io::Result<()> {
        let found = file.metadata()?;
        let uid = self.uid.filter(|uid| *uid != found.uid()).map(Uid::from_raw);
        let gid = self.gid.filter(|gid| *gid != found.gid()).map(Gid::from_raw);
        if uid.is_some() || gid.is_some() {
            rustix::fs::chownat(file, "", uid, gid, AtFlags::EMPTY_PATH)?;
        }
        let Some(mode) = self.mode.filter(|_| !found.is_symlink()).map(fs::Permissions::from_mode)
        else {
            return Ok(());
        };

        // fchmod(2) refuses a descriptor that only names its file.
        file.set_permissions(mode.clone())
            .or_else(|_| fs::set_permissions(format!("/proc/self/fd/{}", file.as_raw_fd()), mode))
    }
}

impl HostMut {
    /// Replaces the content of the file that `path` leads to. It keeps its owner and mode; a new
    /// one gets `mode_if_new`.
    pub fn write(
        &self,
        path: impl AsRef<Path>,
        content: impl AsRef<[u8]>,
        mode_if_new: u32,
    ) -> Result<(), FunctionError> {
        let mode = self.metadata(&path)?.is_none().then_some(mode_if_new);
        self.replace(
            &self.follow(path)?,
            &mut content.as_ref(),
            Permissions { mode, ..Permissions::default() },
        )
    }

    /// Removes a file, a link, or a directory with all that is in it, if it is there.
    pub fn remove(&self, path: impl AsRef<Path>) -> Result<(), FunctionError> {
        // With a slash at its end, a link to a directory would count as the directory.
        let path: PathBuf = path.as_ref().components().collect();
        match self.symlink_metadata(&path)? {
            None => Ok(()),
            Some(found) if found.is_dir() && self.resolve(&path) == Path::new("/") => {
                Err(cannot("remove", path)("it is the root directory"))
            }
            Some(_) => self.at("remove", &path, Place::remove_all),
        }
    }

    /// Makes a directory and those above it.
    pub fn create_dirs(&self, path: impl AsRef<Path>) -> Result<(), FunctionError> {
        self.create_dirs_with(path.as_ref(), Permissions::default())
    }

    /// The same, with `permissions` for each directory that is made.
    pub fn create_dirs_with(
        &self,
        path: &Path,
        permissions: Permissions,
    ) -> Result<(), FunctionError> {
        // `is_dir` would take a refused link for the directory.
        self.follow(path)?;

        let missing: Vec<&Path> = path.ancestors().take_while(|dir| !self.is_dir(dir)).collect();
        for dir in missing.into_iter().rev().filter(|dir| !self.is_dir(dir)) {
            self.at("make the directory", dir, |place| {
                place.create_directory()?;
                let made = place.open(OFlags::PATH | OFlags::DIRECTORY)?;
                let inherited = made.metadata()?.mode() & Mode::SGID.bits();
                permissions.or(Permissions::mode(0o777 & !self.umask() | inherited)).apply(&made)
            })?;
        }
        Ok(())
    }

    /// Puts a file with `content` at `path`, also in the place of a link. What `permissions` leave
    /// open stays as it was.
    pub fn replace(
        &self,
        path: &Path,
        content: &mut dyn Read,
        permissions: Permissions,
    ) -> Result<(), FunctionError> {
        let old = self.symlink_metadata(path)?.filter(|old| !old.is_symlink());
        if old.as_ref().is_some_and(|old| !old.is_file()) {
            return Err(cannot("write", path)("it is no regular file"));
        }

        let permissions = permissions
            .over(old.as_ref().map_or(Permissions::mode(0o666 & !self.umask()), Permissions::of));
        self.at("write", path, |place| {
            if self.root() == Path::new("/")
                && ["/proc", "/sys"].iter().any(|kernels| place.path().starts_with(kernels))
            {
                return overwrite(place, content, Permissions::default());
            }

            let successor = successor(place)?;
            let mut file = successor.place.open(OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;

            // Tells it from what a killed run left. Some file systems have no locks.
            let _ = file.try_lock();
            io::copy(content, &mut file)?;
            Permissions { mode: None, ..permissions }.apply(&file)?;
            if old.is_some() {
                copy_attributes(place, &file);
            }

            permissions.apply(&file)?;
            file.sync_all()?;

            match successor.persist(place) {
                Err(refused) if refused.kind() == ErrorKind::ResourceBusy => {
                    file.rewind()?;
                    overwrite(place, &mut file, permissions)
                }
                other => other,
            }
        })
    }

    /// Puts a symbolic link at `path`, in one step also where a file or another link is.
    pub fn symlink(&self, path: &Path, target: &Path) -> Result<(), FunctionError> {
        self.at("make the link", path, |place| {
            let successor = successor(place)?;
            successor.place.create_symlink(target)?;
            successor.persist(place)
        })
    }

    /// Sets owner and mode of what is at `path`. A link gets the owner itself, and has no mode.
    pub fn set_permissions(
        &self,
        path: &Path,
        permissions: Permissions,
    ) -> Result<(), FunctionError> {
        self.at("set owner and mode of", path, |place| permissions.apply(&place.handle()?))
    }

    /// The same for a path that a walk through `dir` found.
    pub fn set_permissions_below(
        &self,
        dir: &Path,
        path: &Path,
        permissions: Permissions,
    ) -> Result<(), FunctionError> {
        self.below("set owner and mode of", dir, path, |place| permissions.apply(&place.handle()?))
    }

    /// Removes what a walk through `dir` found.
    pub fn remove_below(&self, dir: &Path, path: &Path) -> Result<(), FunctionError> {
        self.below("remove", dir, path, Place::remove_all)
    }

    /// Makes a directory within [`CACHE_DIR`] that only the minion can enter.
    pub fn create_cache_dir(&self, dir: &Path) -> Result<(), FunctionError> {
        self.create_dirs(CACHE_DIR)?;
        self.create_dirs_with(dir, Permissions::mode(0o700))
    }

    /// Does `work` on `path`, reached from `dir` without following a link. The directory's owner
    /// may have put one on the way since the walk, to steer root to `/etc`. What is no longer there
    /// is passed over.
    fn below<'a>(
        &'a self,
        verb: &str,
        dir: &Path,
        path: &Path,
        work: impl FnOnce(&Place<'a>) -> io::Result<()>,
    ) -> Result<(), FunctionError> {
        let reach = || {
            let way = path.strip_prefix(dir).map_err(io::Error::other)?;
            let last = if path == dir { LastLink::Keep } else { LastLink::Follow };
            let mut place = self.resolver().locate(dir, last)?;
            for component in way.components() {
                let Component::Normal(name) = component else {
                    return Err(io::Error::other(format!(
                        "it may lie outside of {}",
                        dir.display()
                    )));
                };
                place = place.child(name)?;
            }
            work(&place)
        };
        self.change(|| present(reach()).map(drop).map_err(cannot(verb, path)))
    }

    /// Does `work` at the place of `path`, where a link at the end is not followed. A failure reads
    /// `Cannot VERB PATH`.
    pub fn at<'a, T>(
        &'a self,
        verb: &str,
        path: &Path,
        work: impl FnOnce(&Place<'a>) -> io::Result<T>,
    ) -> Result<T, FunctionError> {
        self.change(|| {
            let place = self.resolver().locate(path, LastLink::Keep);
            place.and_then(|place| work(&place)).map_err(cannot(verb, path))
        })
    }
}

/// A free name beside `place`, which `run-parts`, `sudo` and `*.conf` pass over. What a killed run
/// left of its own is removed.
fn successor<'a>(place: &Place<'a>) -> io::Result<TemporaryName<'a>> {
    let name = blake3::hash(place.path().file_name().unwrap_or_default().as_bytes()).to_hex();
    let successor = place.sibling(format!(".saltern-{:.16}~", name.as_str()));
    let left = successor.open(OFlags::RDONLY);
    let is_in_use =
        left.is_ok_and(|left| matches!(left.try_lock_shared(), Err(fs::TryLockError::WouldBlock)));
    if is_in_use || present(successor.remove_file()).is_err() {
        // Another job writes the same file, or a user has taken the name.
        return Ok(TemporaryName::new(place.sibling(TemporaryName::random("~")?)));
    }
    Ok(TemporaryName::new(successor))
}

fn overwrite(
    place: &Place<'_>,
    content: &mut dyn Read,
    permissions: Permissions,
) -> io::Result<()> {
    let mut file = place.open(OFlags::WRONLY)?;
    file.set_len(0)?;
    permissions.apply(&file)?;
    io::copy(content, &mut file).map(drop)
}

/// Hands ACLs, the SELinux label and users' attributes on, where the file system has them.
/// Capabilities end with the content.
fn copy_attributes(old: &Place<'_>, new: &File) {
    // What the directory's default ACL gave it, the old file may not have had.
    let _ = rustix::fs::fremovexattr(new, "system.posix_acl_access");
    let Ok(old) = old.open(OFlags::RDONLY) else { return };
    let mut names = vec![0u8; XATTR_BYTES_MAX];
    let mut value = vec![0u8; XATTR_BYTES_MAX];
    let len = rustix::fs::flistxattr(&old, &mut names[..]).unwrap_or(0);
    let is_kept = |name: &&[u8]| {
        name.starts_with(b"user.") || name.starts_with(b"system.") || *name == b"security.selinux"
    };
    for name in names[..len].split(|byte| *byte == 0).filter(is_kept) {
        if let Ok(len) = rustix::fs::fgetxattr(&old, name, &mut value[..]) {
            let _ = rustix::fs::fsetxattr(new, name, &value[..len], XattrFlags::empty());
        }
    }
}
