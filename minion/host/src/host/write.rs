//! Changing the host's files.
//!
//! **Invariants.** A file is replaced as a whole or not at all: its successor is written beside it, readable by the minion alone,
//! gets owner and mode, is synced, and then takes its name. Owner and mode are set through a descriptor, never through a link.
//!
//! **Caveat.** A file that cannot be replaced, because it is a mount point (`/etc/hosts` in a container) or the kernel's, is
//! written in place.

use super::links::pinned;
use super::read::present;
use super::{HostMut, cannot};
use crate::Failure;
use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid, XattrFlags};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tempfile::TempPath;

/// Where states keep backups of files, and what they know of archives.
pub const CACHE_FOLDER: &str = "/var/cache/saltern-minion";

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
        Self { uid: self.uid.or(other.uid), gid: self.gid.or(other.gid), mode: self.mode.or(other.mode) }
    }

    /// The minion's user and group.
    pub fn own() -> Self {
        Self {
            uid: Some(rustix::process::geteuid().as_raw()),
            gid: Some(rustix::process::getegid().as_raw()),
            mode: None,
        }
    }

    /// These for the successor or copy of a file that had `old`. As with chown(2), set-id bits do not pass to another owner.
    pub fn over(self, old: Self) -> Self {
        let new = self.or(old);
        let lost = if (new.uid, new.gid) == (old.uid, old.gid) { Mode::empty() } else { Mode::SUID | Mode::SGID };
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
        let Some(mode) = self.mode.filter(|_| !found.is_symlink()).map(fs::Permissions::from_mode) else {
            return Ok(());
        };
        // fchmod(2) refuses a descriptor that only names its file.
        file.set_permissions(mode.clone())
            .or_else(|_| fs::set_permissions(format!("/proc/self/fd/{}", file.as_raw_fd()), mode))
    }
}

impl HostMut {
    /// Replaces the content of the file that `path` leads to. It keeps its owner and mode; a new one gets `mode_if_new`.
    pub fn write(&self, path: impl AsRef<Path>, content: impl AsRef<[u8]>, mode_if_new: u32) -> Result<(), Failure> {
        let mode = self.metadata(&path)?.is_none().then_some(mode_if_new);
        self.replace(&self.follow(path)?, &mut content.as_ref(), Permissions { mode, ..Permissions::default() })
    }

    /// Removes a file, a link, or a folder with all that is in it, if it is there.
    pub fn remove(&self, path: impl AsRef<Path>) -> Result<(), Failure> {
        // With a slash at its end, a link to a folder would count as the folder.
        let path: PathBuf = path.as_ref().components().collect();
        match self.symlink_metadata(&path)? {
            None => Ok(()),
            Some(found) if !found.is_dir() => self.at("remove", &path, fs::remove_file),
            Some(_) if self.resolve(&path) == Path::new("/") => Err(cannot("remove", path)("it is the root folder")),
            Some(_) => self.at("remove", &path, fs::remove_dir_all),
        }
    }

    /// Makes a folder and those above it.
    pub fn create_folders(&self, path: impl AsRef<Path>) -> Result<(), Failure> {
        self.create_folders_with(path.as_ref(), Permissions::default())
    }

    /// The same, with `permissions` for each folder that is made.
    pub fn create_folders_with(&self, path: &Path, permissions: Permissions) -> Result<(), Failure> {
        let missing: Vec<&Path> = path.ancestors().take_while(|folder| !self.is_folder(folder)).collect();
        for folder in missing.into_iter().rev().filter(|folder| !self.is_folder(folder)) {
            self.at("make the folder", folder, |real| {
                fs::DirBuilder::new().mode(0o700).create(&real)?;
                let made = name_only(&real)?;
                let inherited = made.metadata()?.mode() & Mode::SGID.bits();
                permissions.or(Permissions::mode(0o777 & !self.umask() | inherited)).apply(&made)
            })?;
        }
        Ok(())
    }

    /// Puts a file with `content` at `path`, also in the place of a link. What `permissions` leave open stays as it was.
    pub fn replace(&self, path: &Path, content: &mut dyn Read, permissions: Permissions) -> Result<(), Failure> {
        let old = self.symlink_metadata(path)?.filter(|old| !old.is_symlink());
        if old.as_ref().is_some_and(|old| !old.is_file()) {
            return Err(cannot("write", path)("it is no regular file"));
        }
        let permissions =
            permissions.over(old.as_ref().map_or(Permissions::mode(0o666 & !self.umask()), Permissions::of));
        self.at("write", path, |real| {
            if ["/proc", "/sys"].iter().any(|kernels| self.path(path).starts_with(kernels)) {
                return overwrite(&real, content, Permissions::default());
            }
            let successor = successor(&real)?;
            let mut file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&successor)?;
            // Tells it from what a killed run left. Some file systems have no locks.
            let _ = file.try_lock();
            io::copy(content, &mut file)?;
            Permissions { mode: None, ..permissions }.apply(&file)?;
            if old.is_some() {
                copy_attributes(&real, &file);
            }
            permissions.apply(&file)?;
            file.sync_all()?;
            match successor.persist(&real) {
                Err(refused) if refused.error.kind() == ErrorKind::ResourceBusy => {
                    file.rewind()?;
                    overwrite(&real, &mut file, permissions)
                }
                other => Ok(other?),
            }
        })
    }

    /// Puts a symbolic link at `path`, in one step also where a file or another link is.
    pub fn symlink(&self, path: &Path, target: &Path) -> Result<(), Failure> {
        self.at("make the link", path, |real| {
            let successor = successor(&real)?;
            std::os::unix::fs::symlink(target, &successor)?;
            Ok(successor.persist(real)?)
        })
    }

    /// Sets owner and mode of what is at `path`. A link gets the owner itself, and has no mode.
    pub fn set_permissions(&self, path: &Path, permissions: Permissions) -> Result<(), Failure> {
        self.at("set owner and mode of", path, |real| permissions.apply(&name_only(&real)?))
    }

    /// The same for a path that a walk through `folder` found.
    pub fn set_permissions_below(&self, folder: &Path, path: &Path, permissions: Permissions) -> Result<(), Failure> {
        self.below("set owner and mode of", folder, path, |real| permissions.apply(&name_only(&real)?))
    }

    /// Removes what a walk through `folder` found.
    pub fn remove_below(&self, folder: &Path, path: &Path) -> Result<(), Failure> {
        self.below("remove", folder, path, |real| {
            if real.symlink_metadata()?.is_dir() { fs::remove_dir_all(real) } else { fs::remove_file(real) }
        })
    }

    /// Makes a folder within [`CACHE_FOLDER`] that only the minion can enter.
    pub fn create_cache_folder(&self, folder: &Path) -> Result<(), Failure> {
        self.create_folders(CACHE_FOLDER)?;
        self.create_folders_with(folder, Permissions::mode(0o700))
    }

    /// Does `work` on `path`, reached from `folder` without following a link. The folder's owner may have put one on the way since
    /// the walk, to steer root to `/etc`. What is no longer there is passed over.
    fn below(
        &self,
        verb: &str,
        folder: &Path,
        path: &Path,
        work: impl FnOnce(PathBuf) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let reach = |real| {
            let way = path.strip_prefix(folder).map_err(io::Error::other)?;
            let Some((between, name)) = way.parent().zip(way.file_name()) else { return work(real) };
            pinned(&self.followed(folder), between, name.as_ref(), work)
        };
        self.change(|| present(reach(self.path(path))).map(drop).map_err(cannot(verb, path)))
    }

    /// Does `work` with the place of `path` on this machine. A failure reads `Cannot VERB PATH`.
    pub fn at<T>(&self, verb: &str, path: &Path, work: impl FnOnce(PathBuf) -> io::Result<T>) -> Result<T, Failure> {
        let guarded = path.parent().zip(path.file_name()).filter(|_| self.guard.borrow().is_some());
        self.change(|| {
            let done = match guarded {
                Some((parent, name)) => pinned(self.root(), &self.follow(parent)?, name.as_ref(), work),
                None => work(self.path(path)),
            };
            done.map_err(cannot(verb, path))
        })
    }
}

/// A descriptor that names what is at `path`, without opening it or following a link.
fn name_only(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// A free name beside `path`, which `run-parts`, `sudo` and `*.conf` pass over. What a killed run left of its own is removed.
fn successor(path: &Path) -> io::Result<TempPath> {
    let name = blake3::hash(path.file_name().unwrap_or_default().as_bytes()).to_hex();
    let successor = path.with_file_name(format!(".saltern-{:.16}~", name.as_str()));
    let left = rustix::fs::open(&successor, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty());
    let is_in_use =
        left.is_ok_and(|left| matches!(File::from(left).try_lock_shared(), Err(fs::TryLockError::WouldBlock)));
    if is_in_use || present(fs::remove_file(&successor)).is_err() {
        // Another job writes the same file, or a user has taken the name.
        let random = tempfile::Builder::new()
            .prefix(".saltern-")
            .rand_bytes(16)
            .suffix("~")
            .make_in(path.with_file_name(""), |_| Ok(()));
        return Ok(random?.into_temp_path());
    }
    TempPath::try_from_path(successor)
}

fn overwrite(path: &Path, content: &mut dyn Read, permissions: Permissions) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    permissions.apply(&file)?;
    io::copy(content, &mut file).map(drop)
}

/// Hands ACLs, the SELinux label and users' attributes on, where the file system has them. Capabilities end with the content.
fn copy_attributes(old: &Path, new: &File) {
    // What the folder's default ACL gave it, the old file may not have had.
    let _ = rustix::fs::fremovexattr(new, "system.posix_acl_access");
    let (mut names, mut value) = (vec![0u8; XATTR_BYTES_MAX], vec![0u8; XATTR_BYTES_MAX]);
    let len = rustix::fs::llistxattr(old, &mut names[..]).unwrap_or(0);
    let is_kept =
        |name: &&[u8]| name.starts_with(b"user.") || name.starts_with(b"system.") || *name == b"security.selinux";
    for name in names[..len].split(|byte| *byte == 0).filter(is_kept) {
        if let Ok(len) = rustix::fs::lgetxattr(old, name, &mut value[..]) {
            let _ = rustix::fs::fsetxattr(new, name, &value[..len], XattrFlags::empty());
        }
    }
}
