//! Resolves every path that a function or state uses, so that a local user cannot redirect the
//! minion with a link.
//!
//! The kernel is never left to follow a symbolic link that a user could have created. Instead, a
//! [`Resolver`] opens one component at a time, relative to the descriptor of its directory, and
//! applies the *link rule* to each link:
//!
//! > A link that another user controls is followed only to something that this user owns.
//!
//! A user controls a link if the user owns it, or owns its directory and so can rename it. "Another
//! user" excludes root and the minion's own user. If the target does not exist, the rule is applied
//! to the last directory that does exist. A link that breaks the rule is called unsafe.
//!
//! The result is a [`ResolvedPath`]: an open directory and a name in it. Its operations never
//! follow a link, so renaming something after the check cannot redirect them. ADR 52 gives the
//! reasons and the limits.

mod resolved;
mod temporary;
mod walk;

pub use resolved::ResolvedPath;
pub(crate) use resolved::pinned_path;
pub(crate) use temporary::TemporaryName;
pub use temporary::{TemporaryFile, private_directory};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use walk::Walk;

/// The flags for opening a descriptor that only identifies a file, directory or link. Such an open
/// needs no permission on the file and never blocks.
const HANDLE_FLAGS: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// The mode bits that let a group or all users write. An ACL that lets a user write also sets the
/// group's bit.
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// The treatment of a symbolic link in the last component of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastLink {
    /// Follow the link to its target. If another user controls the link, that user must own the
    /// target.
    Follow,
    /// Stop at the link itself.
    Keep,
}

/// A path resolver that rejects unsafe symbolic links. It only follows a link that another user
/// controls if that user also owns the target.
///
/// All paths, including relative ones, start at one root directory. Neither links nor `..` can lead
/// above it.
///
/// For an unsafe link, every method fails with an [`UnsafePathError`] inside an [`io::Error`].
#[derive(Debug, Clone, Copy)]
pub struct Resolver<'a> {
    root: &'a Path,
    /// A UID that is trusted in addition to root and the minion's own user.
    also_trusted: Option<u32>,
}

/// The error for a path that another user could abuse. The message names the unsafe part of the
/// path and suggests a fix.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnsafePathError(String);

/// A resolved path that will be passed to a program, and whether it is safe to pass by name.
pub(crate) struct ExaminedPath<'a> {
    /// The resolved path, or `None` if its parent directory does not exist.
    pub(crate) location: Option<ResolvedPath<'a>>,
    /// Whether another user could make the same path lead elsewhere before the program opens it.
    pub(crate) can_be_redirected: bool,
}

impl UnsafePathError {
    /// Returns whether `error` wraps an `UnsafePathError`, as opposed to an operating system error.
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }

    fn error(message: String) -> io::Error {
        io::Error::other(Self(message))
    }
}

impl<'a> Resolver<'a> {
    /// Creates a resolver that treats `root` as `/`.
    pub fn below(root: &'a Path) -> Self {
        Self { root, also_trusted: None }
    }

    /// Creates a resolver for the real root directory, as the programs of this machine see it.
    pub fn machine() -> Self {
        Self::below(Path::new("/"))
    }

    /// Returns a resolver that also trusts the links of user `uid`. Use this for paths that a
    /// program opens with no more than that user's permissions.
    pub(crate) fn trusting(self, uid: Option<u32>) -> Self {
        Self { also_trusted: uid, ..self }
    }

    /// Resolves `path` to its open parent directory and its last component, which need not exist.
    ///
    /// Fails with [`ErrorKind::NotFound`] or [`ErrorKind::NotADirectory`] if the parent directory
    /// does not exist, and with an [`UnsafePathError`] if another user's link leads to a file that
    /// this user does not own.
    pub fn locate(self, path: &Path, last: LastLink) -> io::Result<ResolvedPath<'a>> {
        // Fast path: if the path contains no link to follow, one system call opens its directory.
        if let Some((parent, name)) = path.parent().zip(path.file_name())
            && let Some(directory) = self.open_without_links(parent, OFlags::DIRECTORY)
        {
            let location = ResolvedPath::new(self, directory?, name.into(), absolute(path));
            if last == LastLink::Keep || location.is_not_symlink() {
                return Ok(location);
            }
        }

        Walk::resolve(self, path, last)?.into_resolved_path()
    }

    /// Returns an `O_PATH` descriptor of the file at `path`, suitable for `fstat` and `fstatfs`.
    ///
    /// Fails if the file does not exist or cannot be reached, or if another user's link leads to a
    /// file that this user does not own.
    pub fn handle(self, path: &Path, last: LastLink) -> io::Result<File> {
        let flags = match last {
            LastLink::Follow => OFlags::empty(),
            LastLink::Keep => OFlags::NOFOLLOW,
        };
        self.open_without_links(path, flags)
            .unwrap_or_else(|| Walk::resolve(self, path, last)?.into_handle())
    }

    /// Returns the absolute path that `path` leads to, without links, `.` and `..`. Components that
    /// do not exist are left as they are.
    ///
    /// Fails if a component cannot be accessed, or if another user's link leads to a file that this
    /// user does not own.
    pub fn follow(self, path: &Path) -> io::Result<PathBuf> {
        if self.open_without_links(path, OFlags::empty()).is_some() {
            return Ok(absolute(path));
        }
        Ok(Walk::resolve(self, path, LastLink::Follow)?.path())
    }

    /// Returns the absolute path that `path` leads to, following even links that another user may
    /// have planted. Only compare or display the result.
    pub(crate) fn follow_unchecked(self, path: &Path) -> PathBuf {
        if self.open_without_links(path, OFlags::empty()).is_some() {
            return absolute(path);
        }
        Walk::resolve_unchecked(self, path).map_or_else(|_| absolute(path), |walk| walk.path())
    }

    /// Checks that `path` and every symbolic link in the tree below it are safe. Use this before
    /// running a program that follows all of them.
    ///
    /// Fails with an [`UnsafePathError`] at the first link of another user that leads to a file
    /// that this user does not own.
    pub(crate) fn check_tree(self, path: &Path) -> io::Result<()> {
        let mut pending = vec![self.follow(path)?];
        let mut visited = BTreeSet::new();

        while let Some(directory) = pending.pop() {
            if !visited.insert(directory.clone()) {
                continue;
            }

            let names = none_if_missing(
                self.locate(&directory, LastLink::Follow).and_then(|location| location.list()),
            )?;
            for name in names.unwrap_or_default() {
                pending.push(self.follow(&directory.join(name))?);
            }
        }

        Ok(())
    }

    /// Resolves `path`, and determines whether another user could redirect it.
    pub(crate) fn examine(self, path: &Path, last: LastLink) -> io::Result<ExaminedPath<'a>> {
        let walk = Walk::resolve(self, path, last)?;
        let can_be_redirected = walk.can_be_redirected();
        Ok(ExaminedPath {
            location: none_if_missing(walk.into_resolved_path())?,
            can_be_redirected,
        })
    }

    /// Checks that no other user can change, replace or create the file at `path`.
    ///
    /// A sticky directory such as `/tmp` passes, because other users cannot touch the files that
    /// the minion creates in it. A minion that is not root only checks the symbolic links in the
    /// path, because its directories are often shared with a group on purpose.
    ///
    /// Fails with an [`UnsafePathError`] whose message ends in `remedy`.
    pub(crate) fn require_private(self, path: &Path, remedy: &str) -> io::Result<()> {
        let walk = Walk::resolve(self, path, LastLink::Follow)?;
        match walk.describe_exposure().filter(|_| rustix::process::geteuid().is_root()) {
            None => Ok(()),
            Some(exposure) => Err(UnsafePathError::error(format!("{exposure}. {remedy}"))),
        }
    }

    /// Opens `path` as an `O_PATH` descriptor in one system call. Most paths contain no link, so
    /// this keeps state runs fast.
    ///
    /// Returns `None` if the path needs a [`Walk`]: it contains a link or `..`, or the kernel has
    /// no `openat2` (before Linux 5.6).
    fn open_without_links(self, path: &Path, flags: OFlags) -> Option<io::Result<File>> {
        if path.components().any(|component| component == Component::ParentDir) {
            return None;
        }

        let mut real = self.root.to_owned();
        real.extend(names(path));

        let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
        match rustix::fs::openat2(CWD, &real, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS) {
            Ok(handle) => Some(Ok(handle.into())),
            // The lookup failed before it met a link, so a walk would fail in the same way. `STALE`
            // and `NOTCONN` come from a mount whose server is gone.
            Err(error @ (Errno::NOENT | Errno::NOTDIR | Errno::STALE | Errno::NOTCONN)) => {
                Some(Err(error.into()))
            }
            Err(_) => None,
        }
    }

    /// Returns whether `uid` is root, the minion's own user, or the additionally trusted user.
    pub(crate) fn trusts(self, uid: u32) -> bool {
        uid == 0 || Some(uid) == self.also_trusted || uid == rustix::process::geteuid().as_raw()
    }

    /// Returns whether the kernel prevents users from creating hard links to files that they cannot
    /// write.
    fn protects_hard_links(self) -> bool {
        fs::read(self.root.join("proc/sys/fs/protected_hardlinks"))
            .is_ok_and(|value| value.starts_with(b"1"))
    }

    /// Returns "user NAME" for a message, or "uid NUMBER" for a user that is not in `/etc/passwd`.
    fn describe_user(self, uid: u32) -> String {
        let users = fs::read_to_string(self.root.join("etc/passwd")).unwrap_or_default();
        let number = uid.to_string();
        let row = users.lines().find(|row| row.split(':').nth(2) == Some(&number));
        row.and_then(|row| row.split(':').next())
            .map_or_else(|| format!("uid {uid}"), |name| format!("user {name}"))
    }
}

/// Converts the errors that mean "no such file" to `None`.
pub fn none_if_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        other => other.map(Some),
    }
}

/// Returns the components of `path` other than `/` and `.`.
fn names(path: &Path) -> impl Iterator<Item = Component<'_>> {
    path.components()
        .filter(|component| !matches!(component, Component::RootDir | Component::CurDir))
}

/// Returns `path` as an absolute path without `.` components. Does not access the file system.
fn absolute(path: &Path) -> PathBuf {
    std::iter::once(Component::RootDir).chain(names(path)).collect()
}

fn is_writable_by_others(metadata: &Metadata) -> bool {
    metadata.mode() & WRITABLE_BY_OTHERS != 0
}

fn is_sticky_directory(metadata: &Metadata) -> bool {
    metadata.is_dir() && metadata.mode() & Mode::SVTX.bits() != 0
}
