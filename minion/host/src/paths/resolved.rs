//! A resolved path and the file operations on it. No operation follows a symbolic link.

use super::{HANDLE_FLAGS, Resolver, UnsafePathError, is_writable_by_others};
use rustix::fs::{AtFlags, Dir, Mode, OFlags, Timestamps, openat, unlinkat};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A path that has been resolved to an open directory and a name in that directory. The name need
/// not exist.
///
/// Operations go through the directory's descriptor and never follow a symbolic link, so another
/// user cannot redirect them.
#[derive(Debug, Clone)]
pub struct ResolvedPath<'a> {
    resolver: Resolver<'a>,
    directory: Arc<File>,
    name: OsString,
    path: PathBuf,
}

impl<'a> ResolvedPath<'a> {
    pub(super) fn new(
        resolver: Resolver<'a>,
        directory: File,
        name: OsString,
        path: PathBuf,
    ) -> Self {
        Self { resolver, directory: Arc::new(directory), name, path }
    }

    /// Returns the absolute path, without links, as it was at the time of resolution.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of `name` in the same directory.
    pub fn sibling(&self, name: impl AsRef<OsStr>) -> Self {
        let name = name.as_ref();
        Self { name: name.into(), path: self.path.with_file_name(name), ..self.clone() }
    }

    /// Returns the path of `name` inside the directory at this path.
    ///
    /// Fails if this path is not a directory. A link to a directory does not count.
    pub fn child(&self, name: &OsStr) -> io::Result<Self> {
        let directory =
            openat(&self.directory, &self.name, HANDLE_FLAGS | OFlags::DIRECTORY, Mode::empty())?;
        Ok(Self::new(self.resolver, directory.into(), name.into(), self.path.join(name)))
    }

    /// Returns the metadata of the file at this path, without following a symbolic link.
    ///
    /// Fails if the file does not exist or cannot be accessed.
    pub fn metadata(&self) -> io::Result<Metadata> {
        File::from(openat(&self.directory, &self.name, HANDLE_FLAGS, Mode::empty())?).metadata()
    }

    /// Returns the target of the symbolic link at this path.
    ///
    /// Fails if there is no symbolic link.
    pub fn read_link(&self) -> io::Result<PathBuf> {
        let target = rustix::fs::readlinkat(&self.directory, &self.name, Vec::new())?;
        Ok(OsString::from_vec(target.into_bytes()).into())
    }

    /// Returns the names in the directory at this path, unsorted.
    ///
    /// Fails if this path is not a readable directory.
    pub fn list(&self) -> io::Result<Vec<OsString>> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut names = Vec::new();
        for entry in Dir::new(openat(&self.directory, &self.name, flags, Mode::empty())?)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                names.push(name.to_owned());
            }
        }
        Ok(names)
    }

    /// Opens the file at this path without blocking. With `O_CREAT`, a new file is readable only by
    /// the minion.
    ///
    /// Fails on a symbolic link, and with an [`UnsafePathError`] on a hard link that another user
    /// could have created. `flags` must not contain `O_TRUNC`, which would take effect before that
    /// check.
    pub fn open(&self, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = File::from(openat(&self.directory, &self.name, flags, Mode::RUSR | Mode::WUSR)?);
        if !flags.contains(OFlags::EXCL) {
            self.check_hard_links(&file)?;
        }
        Ok(file)
    }

    /// Returns an `O_PATH` descriptor of the file at this path, which may be a symbolic link.
    ///
    /// Fails if the file does not exist, or is a hard link that another user could have created.
    pub fn handle(&self) -> io::Result<File> {
        self.open(OFlags::PATH)
    }

    /// Creates a directory that only the minion can enter.
    ///
    /// Fails if the name exists or the parent directory is not writable.
    pub fn create_directory(&self) -> io::Result<()> {
        Ok(rustix::fs::mkdirat(&self.directory, &self.name, Mode::RWXU)?)
    }

    /// Creates a symbolic link to `target`.
    ///
    /// Fails if the name exists or the parent directory is not writable.
    pub fn create_symlink(&self, target: &Path) -> io::Result<()> {
        Ok(rustix::fs::symlinkat(target, &self.directory, &self.name)?)
    }

    /// Creates a hard link to the file at `source`.
    ///
    /// Fails if `source` is itself a hard link that another user could have created, or if
    /// linkat(2) fails.
    pub fn create_hard_link(&self, source: &ResolvedPath<'_>) -> io::Result<()> {
        source.handle()?;
        Ok(rustix::fs::linkat(
            &source.directory,
            &source.name,
            &self.directory,
            &self.name,
            AtFlags::empty(),
        )?)
    }

    /// Moves the file at this path to `destination`.
    ///
    /// Fails in the same cases as rename(2).
    #[expect(
        clippy::disallowed_methods,
        reason = "a path that a job has chosen is renamed through the descriptors of directories, \
                  so that links cannot redirect it"
    )]
    pub fn rename(&self, destination: &ResolvedPath<'_>) -> io::Result<()> {
        Ok(rustix::fs::renameat(
            &self.directory,
            &self.name,
            &destination.directory,
            &destination.name,
        )?)
    }

    /// Sets the access and modification times of the file at this path.
    ///
    /// Fails if the file is a hard link that another user could have created, or if utimensat(2)
    /// fails.
    pub fn set_times(&self, times: &Timestamps) -> io::Result<()> {
        self.handle()?;
        Ok(rustix::fs::utimensat(&self.directory, &self.name, times, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Removes the file or link at this path.
    ///
    /// Fails if it is a directory, does not exist or cannot be removed.
    pub fn remove_file(&self) -> io::Result<()> {
        Ok(unlinkat(&self.directory, &self.name, AtFlags::empty())?)
    }

    /// Removes the empty directory at this path.
    ///
    /// Fails if there is no empty directory, or it cannot be removed.
    pub fn remove_directory(&self) -> io::Result<()> {
        Ok(unlinkat(&self.directory, &self.name, AtFlags::REMOVEDIR)?)
    }

    /// Removes a file, a link, or a directory with all its content.
    ///
    /// Fails if this path does not exist or an entry cannot be removed.
    pub fn remove_all(&self) -> io::Result<()> {
        if !self.metadata()?.is_dir() {
            return self.remove_file();
        }

        // Use an explicit stack instead of recursion, because a user controls how deep the tree is.
        let mut levels = vec![(self.clone(), self.children()?)];
        while let Some((directory, children)) = levels.last_mut() {
            let Some(child) = children.pop() else {
                directory.remove_directory()?;
                levels.pop();
                continue;
            };

            if super::none_if_missing(child.metadata())?.is_some_and(|metadata| metadata.is_dir()) {
                let grandchildren = child.children()?;
                levels.push((child, grandchildren));
            } else {
                super::none_if_missing(child.remove_file())?;
            }
        }

        Ok(())
    }

    /// Returns a path under `/proc` that reaches this file through the directory's descriptor. The
    /// path is valid until `self` is dropped.
    ///
    /// Use this for system calls and programs that do not accept a descriptor. They must not follow
    /// a link in the last component.
    pub fn pinned_path(&self) -> PathBuf {
        pinned_path(&self.directory).join(&self.name)
    }

    /// Returns whether this path is certainly not a symbolic link, because it is another kind of
    /// file or does not exist.
    pub(super) fn is_not_symlink(&self) -> bool {
        matches!(
            rustix::fs::readlinkat(&self.directory, &self.name, Vec::new()),
            Err(Errno::INVAL | Errno::NOENT)
        )
    }

    /// Returns the resolved path of each entry of the directory at this path.
    ///
    /// Fails if this path is not a readable directory.
    pub fn children(&self) -> io::Result<Vec<Self>> {
        let inside = self.child(OsStr::new("."))?;
        let child = |name: OsString| Self { path: self.path.join(&name), name, ..inside.clone() };
        Ok(inside.list()?.into_iter().map(child).collect())
    }

    /// Fails if `file` may be a hard link that another user created in this directory without
    /// having access to the file.
    ///
    /// A hard link does not record who created it, so the check relies on the directory's owner and
    /// mode. With `fs.protected_hardlinks`, the kernel has already prevented such links.
    fn check_hard_links(&self, file: &File) -> io::Result<()> {
        // No untrusted user can create a link in a private directory of a trusted user.
        let directory = self.directory.metadata()?;
        let is_shared = is_writable_by_others(&directory);
        if !is_shared && self.resolver.trusts(directory.uid()) {
            return Ok(());
        }

        // Directories have no hard links, and a user may link their own files in their own
        // directory.
        let opened = file.metadata()?;
        if opened.is_dir()
            || (!is_shared && opened.uid() == directory.uid())
            || self.resolver.protects_hard_links()
        {
            return Ok(());
        }

        // Accept a file with a single link. Look the name up again for that, because the user could
        // have removed the link after the open to lower the count.
        let named = self.metadata()?;
        if named.nlink() == 1 && (named.dev(), named.ino()) == (opened.dev(), opened.ino()) {
            return Ok(());
        }

        Err(UnsafePathError::error(format!(
            "{:?} is a hard link to a file of {}, in a directory that another user can write to. \
             Remove the link, or set the sysctl fs.protected_hardlinks to 1",
            self.path,
            self.resolver.describe_user(opened.uid()),
        )))
    }
}

/// Returns the path under `/proc` through which this process, or a program running as the same
/// user, can reach the open `file`.
pub(crate) fn pinned_path(file: impl AsFd) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_fd().as_raw_fd()).into()
}
