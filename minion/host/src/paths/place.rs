//! A name in an open directory, and the operations on it. None of them follows a symbolic link.

use super::{HANDLE, Resolver, UnsafePathError, is_writable_by_others};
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

/// Where a path ends: an open directory, and a name in it that need not exist.
#[derive(Debug, Clone)]
pub struct Place<'a> {
    resolver: Resolver<'a>,
    directory: Arc<File>,
    name: OsString,
    path: PathBuf,
}

impl<'a> Place<'a> {
    pub(super) fn new(
        resolver: Resolver<'a>,
        directory: File,
        name: OsString,
        path: PathBuf,
    ) -> Self {
        Self { resolver, directory: Arc::new(directory), name, path }
    }

    /// Returns the absolute path of this place at the time it was resolved, without links.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the place of `name` in the same directory.
    pub fn sibling(&self, name: impl AsRef<OsStr>) -> Self {
        let name = name.as_ref();
        Self { name: name.into(), path: self.path.with_file_name(name), ..self.clone() }
    }

    /// Returns the place of `name` in the directory that is at this place.
    pub fn child(&self, name: &OsStr) -> io::Result<Self> {
        let directory =
            openat(&self.directory, &self.name, HANDLE | OFlags::DIRECTORY, Mode::empty())?;
        Ok(Self::new(self.resolver, directory.into(), name.into(), self.path.join(name)))
    }

    /// Returns the metadata of what is at this place, which may be a link.
    pub fn metadata(&self) -> io::Result<Metadata> {
        File::from(openat(&self.directory, &self.name, HANDLE, Mode::empty())?).metadata()
    }

    /// Returns the target of the symbolic link at this place.
    pub fn read_link(&self) -> io::Result<PathBuf> {
        let target = rustix::fs::readlinkat(&self.directory, &self.name, Vec::new())?;
        Ok(OsString::from_vec(target.into_bytes()).into())
    }

    /// Returns the names in the directory at this place, in no order.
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

    /// Opens the file at this place without blocking. With `O_CREAT`, a new file is readable by the
    /// minion only.
    ///
    /// Fails on a symbolic link, and with an [`UnsafePathError`] on a hard link that another user
    /// could have made. `flags` must not contain `O_TRUNC`, which would take effect before that
    /// check.
    pub fn open(&self, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = File::from(openat(&self.directory, &self.name, flags, Mode::RUSR | Mode::WUSR)?);
        if !flags.contains(OFlags::EXCL) {
            self.check_hard_links(&file)?;
        }
        Ok(file)
    }

    /// Returns an `O_PATH` descriptor of what is at this place, which may be a symbolic link.
    /// Refuses hard links as `open` does.
    pub fn handle(&self) -> io::Result<File> {
        self.open(OFlags::PATH)
    }

    /// Creates a directory that only the minion can enter.
    pub fn create_directory(&self) -> io::Result<()> {
        Ok(rustix::fs::mkdirat(&self.directory, &self.name, Mode::RWXU)?)
    }

    /// Creates a symbolic link to `target`.
    pub fn create_symlink(&self, target: &Path) -> io::Result<()> {
        Ok(rustix::fs::symlinkat(target, &self.directory, &self.name)?)
    }

    /// Creates a hard link to what is at `source`.
    pub fn create_hard_link(&self, source: &Place<'_>) -> io::Result<()> {
        source.handle()?;
        Ok(rustix::fs::linkat(
            &source.directory,
            &source.name,
            &self.directory,
            &self.name,
            AtFlags::empty(),
        )?)
    }

    /// Moves what is at this place to `destination`, as rename(2) does.
    pub fn rename(&self, destination: &Place<'_>) -> io::Result<()> {
        Ok(rustix::fs::renameat(
            &self.directory,
            &self.name,
            &destination.directory,
            &destination.name,
        )?)
    }

    /// Sets the times of access and modification.
    pub fn set_times(&self, times: &Timestamps) -> io::Result<()> {
        self.handle()?;
        Ok(rustix::fs::utimensat(&self.directory, &self.name, times, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Removes anything but a directory.
    pub fn remove_file(&self) -> io::Result<()> {
        Ok(unlinkat(&self.directory, &self.name, AtFlags::empty())?)
    }

    /// Removes an empty directory.
    pub fn remove_directory(&self) -> io::Result<()> {
        Ok(unlinkat(&self.directory, &self.name, AtFlags::REMOVEDIR)?)
    }

    /// Removes a file, a link, or a directory with all that is in it.
    pub fn remove_all(&self) -> io::Result<()> {
        if !self.metadata()?.is_dir() {
            return self.remove_file();
        }

        // A user decides how deep a tree is, so this is a loop and not a recursion.
        let mut levels = vec![(self.clone(), self.children()?)];
        while let Some((directory, children)) = levels.last_mut() {
            let Some(child) = children.pop() else {
                directory.remove_directory()?;
                levels.pop();
                continue;
            };

            if super::present(child.metadata())?.is_some_and(|found| found.is_dir()) {
                let grandchildren = child.children()?;
                levels.push((child, grandchildren));
            } else {
                super::present(child.remove_file())?;
            }
        }

        Ok(())
    }

    /// Returns a path to this place through the directory's descriptor, valid while this place
    /// lives. It needs `/proc`.
    ///
    /// This is for system calls and programs that take no descriptor. They must not follow a link
    /// at the last name.
    pub fn pinned_path(&self) -> PathBuf {
        pinned_path(&self.directory).join(&self.name)
    }

    /// Returns whether this place is certain to hold something other than a symbolic link, or
    /// nothing.
    pub(super) fn holds_no_link(&self) -> bool {
        matches!(
            rustix::fs::readlinkat(&self.directory, &self.name, Vec::new()),
            Err(Errno::INVAL | Errno::NOENT)
        )
    }

    fn children(&self) -> io::Result<Vec<Self>> {
        let inside = self.child(OsStr::new("."))?;
        let child = |name: OsString| Self { path: self.path.join(&name), name, ..inside.clone() };
        Ok(inside.list()?.into_iter().map(child).collect())
    }

    /// Refuses `file` if another user could have linked it into this directory without having
    /// access to it.
    ///
    /// A hard link does not record who made it. With `fs.protected_hardlinks`, the kernel has
    /// already applied a rule of its own.
    fn check_hard_links(&self, file: &File) -> io::Result<()> {
        let directory = self.directory.metadata()?;
        let is_shared = is_writable_by_others(&directory);
        if !is_shared && self.resolver.trusts(directory.uid()) {
            return Ok(());
        }

        let opened = file.metadata()?;
        if opened.is_dir()
            || (!is_shared && opened.uid() == directory.uid())
            || self.resolver.protects_hard_links()
        {
            return Ok(());
        }

        // The name is looked up again, because the user could have removed the link to lower the
        // count.
        let named = self.metadata()?;
        if named.nlink() == 1 && (named.dev(), named.ino()) == (opened.dev(), opened.ino()) {
            return Ok(());
        }

        Err(UnsafePathError::error(format!(
            "{:?} is a hard link to a file of {}, in a directory that another user can write. \
             Remove the link, or set the sysctl fs.protected_hardlinks to 1",
            self.path,
            self.resolver.describe_user(opened.uid()),
        )))
    }
}

/// Returns the path in `/proc` by which this process, and a program that runs as the same user,
/// reaches `file`.
pub(crate) fn pinned_path(file: impl AsFd) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_fd().as_raw_fd()).into()
}
