//! The methods that change the host's files.
//!
//! **Invariants.** A file is replaced atomically. The new content goes to a temporary file in the
//! same directory, which only the minion can read. That file gets its owner and mode, is synced,
//! and is then renamed over the old file. Owner and mode are set through a file descriptor, never
//! through a link.
//!
//! **Caveat.** Some files cannot be replaced and are overwritten in place: mount points, such as
//! `/etc/hosts` in a container, and the kernel's files in `/proc` and `/sys`.

use super::read::open_regular;
use super::{HostMut, cannot};
use crate::FunctionError;
use crate::paths::{LastLink, ResolvedPath, Resolver, TemporaryName, none_if_missing};
use crate::undo::{Extent, Intent};
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Uid, XattrFlags};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

/// The default of [`cache_dir`].
pub const CACHE_DIR: &str = "/var/cache/saltern-minion";

/// The directory that replaces [`CACHE_DIR`] in this process.
static OWN_CACHE_DIR: OnceLock<String> = OnceLock::new();

/// Returns the directory for cached files, file backups and information about archives.
pub fn cache_dir() -> &'static str {
    OWN_CACHE_DIR.get().map_or(CACHE_DIR, String::as_str)
}

/// Sets the directory that [`cache_dir`] returns, for a process that serves an SSH login or one of
/// that login's jobs. Only the first call has an effect.
pub fn set_cache_dir(dir: &Path) {
    OWN_CACHE_DIR.get_or_init(|| dir.to_string_lossy().into_owned());
}

/// Linux's maximum size, in bytes, of an extended attribute's value and of the list of attribute
/// names.
const XATTR_BYTES_MAX: usize = 64 * 1024;

/// The name of the extended attribute that holds a file's POSIX ACL.
pub const ACCESS_ACL: &str = "system.posix_acl_access";

/// The owner, group and mode to give a file. A field that is `None` stays unchanged, or gets the
/// default for a new file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Permissions {
    /// The owner's UID.
    pub uid: Option<u32>,
    /// The group's GID.
    pub gid: Option<u32>,
    /// The permission, set-id and sticky bits.
    pub mode: Option<u32>,
}

impl Permissions {
    /// Returns the owner, group and mode in a file's metadata.
    pub fn of(metadata: &fs::Metadata) -> Self {
        Self {
            uid: Some(metadata.uid()),
            gid: Some(metadata.gid()),
            mode: Some(metadata.mode() & 0o7777),
        }
    }

    /// Returns permissions that set only the mode.
    pub fn mode(mode: u32) -> Self {
        Self { mode: Some(mode), ..Self::default() }
    }

    /// Fills each unset field from `other`.
    pub fn or(self, other: Self) -> Self {
        Self {
            uid: self.uid.or(other.uid),
            gid: self.gid.or(other.gid),
            mode: self.mode.or(other.mode),
        }
    }

    /// Returns permissions with the minion's effective user and group, and no mode.
    pub fn own() -> Self {
        Self {
            uid: Some(rustix::process::geteuid().as_raw()),
            gid: Some(rustix::process::getegid().as_raw()),
            mode: None,
        }
    }

    /// Returns the permissions for a replacement or copy of a file that had `old`. Unset fields are
    /// filled from `old`.
    ///
    /// As with chown(2), the set-id bits of `old` are not inherited if the owner or group changes.
    pub fn inherit_from(self, old: Self) -> Self {
        let new = self.or(old);
        let dropped_bits = if (new.uid, new.gid) == (old.uid, old.gid) {
            Mode::empty()
        } else {
            Mode::SUID | Mode::SGID
        };
        self.or(Self { mode: old.mode.map(|mode| mode & !dropped_bits.bits()), ..old })
    }

    /// Sets the owner, group and mode of `file`. A symbolic link only gets the owner and group.
    ///
    /// The owner is set first, because changing it clears the set-id bits.
    ///
    /// Fails if the operating system rejects a change.
    pub fn apply(self, file: &File) -> io::Result<()> {
        let metadata = file.metadata()?;
        let uid = self.uid.filter(|uid| *uid != metadata.uid()).map(Uid::from_raw);
        let gid = self.gid.filter(|gid| *gid != metadata.gid()).map(Gid::from_raw);
        if uid.is_some() || gid.is_some() {
            rustix::fs::chownat(file, "", uid, gid, AtFlags::EMPTY_PATH)?;
        }

        let Some(mode) =
            self.mode.filter(|_| !metadata.is_symlink()).map(fs::Permissions::from_mode)
        else {
            return Ok(());
        };

        // fchmod(2) rejects an `O_PATH` descriptor, so fall back to its path in `/proc`.
        file.set_permissions(mode.clone())
            .or_else(|_| fs::set_permissions(format!("/proc/self/fd/{}", file.as_raw_fd()), mode))
    }
}

impl HostMut {
    /// Atomically replaces the content of the file that `path` leads to, following symbolic links.
    /// An existing file retains its owner and mode, and a new file gets `mode_if_new`.
    ///
    /// Fails if the file cannot be written or is not a regular file, or if another user's link
    /// leads to a file that this user does not own.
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

    /// Removes a file, a link, or a directory with all its content. Does nothing if `path` does not
    /// exist.
    ///
    /// Fails if `path` is the root directory or cannot be removed.
    pub fn remove(&self, path: impl AsRef<Path>) -> Result<(), FunctionError> {
        // Strip a trailing slash, which would make a link to a directory count as the directory.
        let path: PathBuf = path.as_ref().components().collect();
        match self.symlink_metadata(&path)? {
            None => Ok(()),
            Some(metadata) if metadata.is_dir() && self.resolve(&path) == Path::new("/") => {
                Err(cannot("remove", path)("removing the root directory is not allowed"))
            }
            Some(_) => self.change_path("remove", &path, Extent::Tree, ResolvedPath::remove_all),
        }
    }

    /// Creates a directory and any missing parents.
    ///
    /// Fails if a directory cannot be created, or if another user's symbolic link leads to a
    /// directory that this user does not own.
    pub fn create_dirs(&self, path: impl AsRef<Path>) -> Result<(), FunctionError> {
        self.create_dirs_with(path.as_ref(), Permissions::default())
    }

    /// Creates a directory and any missing parents, and applies `permissions` to each new
    /// directory.
    ///
    /// Fails if a directory cannot be created or given the permissions, or if another user's
    /// symbolic link leads to a directory that this user does not own.
    pub fn create_dirs_with(
        &self,
        path: &Path,
        permissions: Permissions,
    ) -> Result<(), FunctionError> {
        // Reject unsafe links first, because `is_dir` would accept one as the directory.
        self.follow(path)?;

        let missing: Vec<&Path> = path.ancestors().take_while(|dir| !self.is_dir(dir)).collect();
        for dir in missing.into_iter().rev().filter(|dir| !self.is_dir(dir)) {
            self.change_at("create directory", dir, |location| {
                let open = || location.open(OFlags::PATH | OFlags::DIRECTORY);
                if let Err(error) = location.create_directory() {
                    // Another run or program may have created it since the check.
                    return open().map(drop).or(Err(error));
                }
                let created = open()?;

                // By default, apply the umask and retain a set-gid bit inherited from the parent.
                let inherited = created.metadata()?.mode() & Mode::SGID.bits();
                permissions.or(Permissions::mode(0o777 & !self.umask() | inherited)).apply(&created)
            })?;
        }
        Ok(())
    }

    /// Atomically puts a file with `content` at `path`. A symbolic link at `path` is replaced
    /// rather than followed. Fields that `permissions` leaves unset are taken from the old file.
    ///
    /// Fails if `path` exists and is neither a regular file nor a link, or if the file cannot be
    /// written.
    pub fn replace(
        &self,
        path: &Path,
        content: &mut dyn Read,
        permissions: Permissions,
    ) -> Result<(), FunctionError> {
        self.replace_with_attributes(path, content, permissions, |old, new| {
            if let Some(old) = old {
                copy_attributes(self.resolver(), old, new);
            }
            Ok(())
        })
    }

    /// Acts and fails like [`Self::replace`], but copies no extended attributes from the old file.
    /// Instead, `set_attributes` gets the old file, if there is one, and the new one while that is
    /// still private.
    pub fn replace_with_attributes(
        &self,
        path: &Path,
        content: &mut dyn Read,
        permissions: Permissions,
        set_attributes: impl FnOnce(Option<&ResolvedPath<'_>>, &File) -> io::Result<()>,
    ) -> Result<(), FunctionError> {
        let old = self.symlink_metadata(path)?.filter(|old| !old.is_symlink());
        if old.as_ref().is_some_and(|old| !old.is_file()) {
            return Err(cannot("write", path)("not a regular file"));
        }

        let inherits_mode = permissions.mode.is_none();
        let mut permissions = permissions.inherit_from(
            old.as_ref().map_or(Permissions::mode(0o666 & !self.umask()), Permissions::of),
        );
        self.change_at("write", path, |location| {
            // The kernel's files cannot be replaced, only overwritten.
            if self.is_kernel_file(location) {
                return overwrite(location, content, Permissions::default());
            }

            // The group must not inherit the mask of an ACL that is dropped.
            let drops_acl = old.as_ref().is_some_and(|old| {
                is_taken_from_user(self.resolver(), old.uid(), permissions.uid.unwrap_or(old.uid()))
            });
            if inherits_mode && drops_acl {
                let withheld = withheld_from_group(&open_regular(location)?);
                permissions.mode = permissions.mode.map(|mode| mode & !withheld);
            }

            // Write the content to a temporary file in the same directory.
            let temporary = temporary_sibling(location)?;
            let mut file = temporary.location.open(OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;

            // The lock distinguishes this temporary file from one left behind by a killed run.
            // Ignore errors, because some file systems have no locks.
            let _ = file.try_lock();
            io::copy(content, &mut file)?;

            // Set the mode last, so that the file stays private until its owner and ACL are in
            // place.
            Permissions { mode: None, ..permissions }.apply(&file)?;
            set_attributes(old.is_some().then_some(location), &file)?;

            permissions.apply(&file)?;
            file.sync_all()?;

            // Renaming fails with EBUSY if the destination is a mount point. Overwrite it instead.
            match temporary.persist(location) {
                Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                    file.rewind()?;
                    overwrite(location, &mut file, permissions)
                }
                other => other,
            }
        })
    }

    /// Creates a symbolic link to `target` at `path`. An existing file or link is replaced
    /// atomically.
    ///
    /// Fails if the link cannot be created.
    pub fn symlink(&self, path: &Path, target: &Path) -> Result<(), FunctionError> {
        self.change_at("create symbolic link", path, |location| {
            let temporary = temporary_sibling(location)?;
            temporary.location.create_symlink(target)?;
            temporary.persist(location)
        })
    }

    /// Sets the owner and mode of `path`. A symbolic link is not followed: it gets the owner
    /// itself, and has no mode.
    ///
    /// Pass the `expected` type if a check has chosen `permissions` for it. The owner of the parent
    /// directory can swap the file at any time, and the mode of a directory would make a set-gid
    /// program of a regular file.
    ///
    /// Fails if `path` does not exist, has another type or cannot be changed, or if another user's
    /// link in it leads to a directory that this user does not own.
    pub fn set_permissions(
        &self,
        path: &Path,
        expected: Option<FileType>,
        permissions: Permissions,
    ) -> Result<(), FunctionError> {
        self.change_attributes_at("set the owner and mode of", path, |location| {
            permissions.apply(&handle_of_type(location, expected)?)
        })
    }

    /// Sets the owner and mode of the regular file at `path`, whose content the minion manages. As
    /// with [`Self::replace`], a file that is taken from an untrusted user loses its ACL.
    ///
    /// Fails like [`Self::set_permissions`].
    pub fn take_over(&self, path: &Path, permissions: Permissions) -> Result<(), FunctionError> {
        self.change_attributes_at("set the owner and mode of", path, |location| {
            let file = open_regular(location)?;
            let old_uid = file.metadata()?.uid();
            if is_taken_from_user(self.resolver(), old_uid, permissions.uid.unwrap_or(old_uid)) {
                // The user can add an ACL until the owner has changed.
                Permissions { mode: None, ..permissions }.apply(&file)?;

                // Without the ACL, its mask becomes the permissions of the group.
                let mode = file.metadata()?.mode() & 0o7777 & !withheld_from_group(&file);
                Permissions::mode(mode).apply(&file)?;
                let _ = rustix::fs::fremovexattr(&file, ACCESS_ACL);
            }
            permissions.apply(&file)
        })
    }

    /// Sets the owner and mode of `path`, which was found by walking `dir`. No link between `dir`
    /// and `path` is followed, and a file that has since disappeared is skipped.
    ///
    /// Fails if `path` is not inside `dir`, lacks the `expected` type, or cannot be changed.
    pub fn set_permissions_below(
        &self,
        dir: &Path,
        path: &Path,
        expected: Option<FileType>,
        permissions: Permissions,
    ) -> Result<(), FunctionError> {
        self.change_below("set the owner and mode of", dir, path, Extent::Attributes, |location| {
            permissions.apply(&handle_of_type(location, expected)?)
        })
    }

    /// Recursively removes `path`, which was found by walking `dir`. No link between `dir` and
    /// `path` is followed, and a file that has since disappeared is skipped.
    ///
    /// Fails if `path` is not inside `dir` or cannot be removed.
    pub fn remove_below(&self, dir: &Path, path: &Path) -> Result<(), FunctionError> {
        self.change_below("remove", dir, path, Extent::Tree, ResolvedPath::remove_all)
    }

    /// Creates `dir`, a directory within [`cache_dir`], so that only the minion can enter it.
    ///
    /// Fails if a directory cannot be created.
    pub fn create_cache_dir(&self, dir: &Path) -> Result<(), FunctionError> {
        self.create_dirs(cache_dir())?;
        self.create_dirs_with(dir, Permissions::mode(0o700))
    }

    /// Runs `work` on `path`, which is reached from `dir` without following any symbolic link. Does
    /// nothing if `path` no longer exists. Errors read `Cannot VERB PATH: …`.
    ///
    /// Links are not followed because the owner of `dir` may have added one since the directory was
    /// walked, in order to redirect root to a directory such as `/etc`.
    fn change_below<'a>(
        &'a self,
        verb: &str,
        dir: &Path,
        path: &Path,
        extent: Extent,
        work: impl FnOnce(&ResolvedPath<'a>) -> io::Result<()>,
    ) -> Result<(), FunctionError> {
        let locate = || {
            let relative = path.strip_prefix(dir).map_err(io::Error::other)?;
            let last = if path == dir { LastLink::Keep } else { LastLink::Follow };
            let mut location = self.resolver().locate(dir, last)?;
            for component in relative.components() {
                let Component::Normal(name) = component else {
                    return Err(io::Error::other(format!(
                        "the path could lead outside {}",
                        dir.display()
                    )));
                };
                location = location.child(name)?;
            }
            Ok(location)
        };
        let Some(location) = none_if_missing(locate()).map_err(cannot(verb, path))? else {
            return Ok(());
        };
        self.change_as(self.intent_for(&location, extent), || {
            none_if_missing(work(&location)).map(drop).map_err(cannot(verb, path))
        })
    }

    /// Resolves `path` and runs `work` on it as a change to the host. A symbolic link in the last
    /// component is not followed. `work` must change no other path, because only this one is
    /// journaled.
    ///
    /// Fails if the run was stopped. Also fails, with `Cannot VERB PATH: …`, if the path cannot be
    /// resolved or `work` fails.
    pub fn change_at<'a, T>(
        &'a self,
        verb: &str,
        path: &Path,
        work: impl FnOnce(&ResolvedPath<'a>) -> io::Result<T>,
    ) -> Result<T, FunctionError> {
        self.change_path(verb, path, Extent::Content, work)
    }

    /// Acts and fails like [`Self::change_at`], for `work` that changes only the owner, the mode or
    /// the extended attributes.
    pub fn change_attributes_at<'a, T>(
        &'a self,
        verb: &str,
        path: &Path,
        work: impl FnOnce(&ResolvedPath<'a>) -> io::Result<T>,
    ) -> Result<T, FunctionError> {
        self.change_path(verb, path, Extent::Attributes, work)
    }

    /// Acts and fails like [`Self::change_at`], for `work` that renames `from` to `to`.
    pub fn rename_at<'a, T>(
        &'a self,
        verb: &str,
        from: &Path,
        to: &Path,
        work: impl FnOnce(&ResolvedPath<'a>, &ResolvedPath<'a>) -> io::Result<T>,
    ) -> Result<T, FunctionError> {
        let source = self.resolver().locate(from, LastLink::Keep).map_err(cannot(verb, from))?;
        let target = self.resolver().locate(to, LastLink::Keep).map_err(cannot(verb, from))?;

        // A directory that is replaced takes its files with it.
        if target.metadata().is_ok_and(|metadata| metadata.is_dir()) {
            self.change_as(self.intent_for(&target, Extent::Tree), || Ok(()))?;
        }

        self.change_as(Intent::Rename { from: &source, to: &target }, || {
            work(&source, &target).map_err(cannot(verb, from))
        })
    }

    /// Resolves `path`, and runs `work` as a change to this `extent` of it.
    fn change_path<'a, T>(
        &'a self,
        verb: &str,
        path: &Path,
        extent: Extent,
        work: impl FnOnce(&ResolvedPath<'a>) -> io::Result<T>,
    ) -> Result<T, FunctionError> {
        let location = self.resolver().locate(path, LastLink::Keep).map_err(cannot(verb, path))?;
        self.change_as(self.intent_for(&location, extent), || {
            work(&location).map_err(cannot(verb, path))
        })
    }

    /// Describes a change to `location`. The minion's own cache needs no undo.
    fn intent_for<'a>(&self, location: &'a ResolvedPath<'a>, extent: Extent) -> Intent<'a> {
        if self.is_kernel_file(location) {
            Intent::Unknown
        } else if location.path().starts_with(cache_dir()) {
            Intent::Reversible(&[])
        } else {
            Intent::Path(location, extent)
        }
    }

    fn is_kernel_file(&self, location: &ResolvedPath<'_>) -> bool {
        self.root() == Path::new("/")
            && ["/proc", "/sys"].iter().any(|kernel_dir| location.path().starts_with(kernel_dir))
    }
}

/// Returns an `O_PATH` descriptor of the file at `location`. Fails if a type is `expected`, and the
/// file has another one.
fn handle_of_type(location: &ResolvedPath<'_>, expected: Option<FileType>) -> io::Result<File> {
    let handle = location.handle()?;
    let actual = FileType::from_raw_mode(handle.metadata()?.mode());
    if expected.is_some_and(|expected| expected != actual) {
        return Err(io::Error::other("a file of another type has taken its place"));
    }
    Ok(handle)
}

/// Returns an unused temporary name next to `location`, for the file that will replace it.
///
/// The name starts with a dot and ends with `~`, so `run-parts`, `sudo` and `*.conf` globs ignore
/// it. It is derived from the file's name, which lets this function find and remove a temporary
/// file left by a killed run.
fn temporary_sibling<'a>(location: &ResolvedPath<'a>) -> io::Result<TemporaryName<'a>> {
    let name = blake3::hash(location.path().file_name().unwrap_or_default().as_bytes()).to_hex();
    let temporary = location.sibling(format!(".saltern-{:.16}~", name.as_str()));
    let leftover = temporary.open(OFlags::RDONLY);
    let is_in_use = leftover.is_ok_and(|leftover| {
        matches!(leftover.try_lock_shared(), Err(fs::TryLockError::WouldBlock))
    });
    if is_in_use || none_if_missing(temporary.remove_file()).is_err() {
        // Another job is writing the same file, or a user has taken the name. Use a random name.
        return Ok(TemporaryName::new(location.sibling(TemporaryName::random("~")?)));
    }
    Ok(TemporaryName::new(temporary))
}

/// Overwrites the existing file at `location` in place, which is not atomic.
fn overwrite(
    location: &ResolvedPath<'_>,
    content: &mut dyn Read,
    permissions: Permissions,
) -> io::Result<()> {
    let mut file = location.open(OFlags::WRONLY)?;
    file.set_len(0)?;
    permissions.apply(&file)?;
    io::copy(content, &mut file).map(drop)
}

/// Copies ACLs, the SELinux label and `user.*` extended attributes from `old` to `new`, ignoring
/// errors. File capabilities are not copied, because they apply only to the old content.
///
/// `new` must have its owner. It gets no ACL if it is [taken from a user](is_taken_from_user).
fn copy_attributes(resolver: Resolver<'_>, old: &ResolvedPath<'_>, new: &File) {
    // Remove the ACL that the new file inherited from its directory. The old file may not have had
    // one.
    let _ = rustix::fs::fremovexattr(new, ACCESS_ACL);
    let Ok(old) = old.open(OFlags::RDONLY) else { return };
    let (Ok(before), Ok(after)) = (old.metadata(), new.metadata()) else { return };
    let keeps_acl = !is_taken_from_user(resolver, before.uid(), after.uid());

    let mut names = vec![0u8; XATTR_BYTES_MAX];
    let mut value = vec![0u8; XATTR_BYTES_MAX];
    let len = rustix::fs::flistxattr(&old, &mut names[..]).unwrap_or(0);
    let should_copy = |name: &&[u8]| {
        name.starts_with(b"user.")
            || (keeps_acl && name.starts_with(b"system."))
            || *name == b"security.selinux"
    };
    for name in names[..len].split(|byte| *byte == 0).filter(should_copy) {
        if let Ok(len) = rustix::fs::fgetxattr(&old, name, &mut value[..]) {
            if name == ACCESS_ACL.as_bytes() {
                suspend_acl(&mut value[..len]);
            }
            let _ = rustix::fs::fsetxattr(new, name, &value[..len], XattrFlags::empty());
        }
    }
}

/// Returns whether a file passes from an untrusted user to another owner. That user may have put an
/// ACL on it, in order to read what the minion writes there.
fn is_taken_from_user(resolver: Resolver<'_>, old_uid: u32, new_uid: u32) -> bool {
    old_uid != new_uid && !resolver.trusts(old_uid)
}

/// Returns the group bits of a mode that the ACL of `file` withholds from the file's group, or 0 if
/// there is no ACL. [`suspend_acl`] describes the format.
fn withheld_from_group(file: &File) -> u32 {
    const GROUP: u16 = 0x04;

    let mut acl = vec![0u8; XATTR_BYTES_MAX];
    let len = rustix::fs::fgetxattr(file, ACCESS_ACL, &mut acl[..]).unwrap_or(0);
    let mut entries = acl.get(4..len).unwrap_or_default().as_chunks::<8>().0.iter();
    let group = entries.find(|entry| u16::from_le_bytes([entry[0], entry[1]]) == GROUP);
    group.map_or(0, |entry| u32::from(!entry[2] & 0o7) << 3)
}

/// Clears the mask and the entry for others in `acl`, so that it admits only the owner until the
/// mode sets both again. A user could otherwise open a new file that its mode will forbid.
///
/// The format is that of Linux's `posix_acl_xattr.h`: a header of four bytes, and entries with a
/// tag and permissions of two bytes each and an id of four, all little-endian.
fn suspend_acl(acl: &mut [u8]) {
    const MASK: u16 = 0x10;
    const OTHER: u16 = 0x20;

    for entry in acl.get_mut(4..).unwrap_or_default().as_chunks_mut::<8>().0 {
        if matches!(u16::from_le_bytes([entry[0], entry[1]]), MASK | OTHER) {
            entry[2..4].fill(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Context, NoTree};
    use saltern_system::clock::SystemClock;
    use saltern_wire::MinionId;
    use std::rc::Rc;
    use std::sync::Arc;

    /// Creates `/srv` with the mode 0700. Just before that, `rival` is called with its real path.
    fn create_after(rival: fn(&Path)) -> Result<u32, FunctionError> {
        let root = tempfile::tempdir().unwrap();
        let context = Context {
            id: MinionId::new("web-1").unwrap(),
            job: None,
            grains: Arc::default(),
            clock: Arc::new(SystemClock::new()),
            output_bytes_max: 0,
            reference: Default::default(),
        };
        let host = HostMut::new(context, root.path(), Rc::new(NoTree));

        let real_path = root.path().join("srv");
        let hook = Rc::new(move || {
            rival(&real_path);
            Ok(())
        });
        host.with_before_change(hook, || {
            host.create_dirs_with("/srv".as_ref(), Permissions::mode(0o700))
        })?;
        Ok(root.path().join("srv").metadata().unwrap().mode() & 0o777)
    }

    #[test]
    fn a_directory_that_appears_meanwhile_is_accepted_as_it_is() {
        let mode = create_after(|path| {
            fs::create_dir(path).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o751)).unwrap();
        });
        assert_eq!(mode.unwrap(), 0o751);
    }

    #[test]
    fn a_link_that_appears_meanwhile_is_not_taken_for_the_directory() {
        let error = create_after(|path| std::os::unix::fs::symlink(".", path).unwrap());
        assert!(error.unwrap_err().to_string().contains("File exists"));
    }

    #[test]
    fn a_suspended_acl_keeps_a_file_private_until_the_mode_is_set() {
        // The owner, the user 7, the group, the mask and others may all read and write.
        let mut acl = vec![2, 0, 0, 0];
        for tag in [0x01, 0x02, 0x04, 0x10, 0x20] {
            acl.extend([tag, 0, 6, 0]);
            acl.extend(if tag == 0x02 { 7 } else { u32::MAX }.to_le_bytes());
        }
        let mut copy = acl.clone();
        let file = tempfile::tempfile().unwrap();

        suspend_acl(&mut copy);
        rustix::fs::fsetxattr(&file, ACCESS_ACL, &copy, XattrFlags::empty()).unwrap();
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);

        Permissions::mode(0o666).apply(&file).unwrap();
        rustix::fs::fgetxattr(&file, ACCESS_ACL, &mut copy[..]).unwrap();
        assert_eq!(copy, acl);
    }
}
