//! Temporary files in a directory chosen by a job. They are created and removed through the
//! directory's descriptor, so that links cannot redirect them.
//!
//! Files that need no particular place go into a [`private_directory`].

use super::{LastLink, ResolvedPath, Resolver, is_writable_by_others};
use rustix::fs::OFlags;
use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::TempDir;

/// A guard that removes the file or empty directory at a path when it is dropped.
#[derive(Debug)]
pub(crate) struct TemporaryName<'a> {
    pub(crate) location: ResolvedPath<'a>,
    /// Whether removal on drop has been disabled.
    is_kept: bool,
}

/// A temporary file that a program will open by name, and that no other user can replace in the
/// meantime. The file is removed on drop.
#[derive(Debug)]
pub struct TemporaryFile {
    name: TemporaryName<'static>,
    /// The directory that was created just for this file, if any. It is declared after `name`, so
    /// that it is empty by the time it is dropped.
    own_directory: Option<TemporaryName<'static>>,
}

impl<'a> TemporaryName<'a> {
    pub(crate) fn new(location: ResolvedPath<'a>) -> Self {
        Self { location, is_kept: false }
    }

    /// Returns an unguessable name that begins with `.saltern-` and ends with `suffix`. Fails if
    /// `suffix` contains a slash.
    pub(crate) fn random(suffix: &str) -> io::Result<OsString> {
        // Only use `tempfile` to generate the name. The closure creates no file.
        let mut builder = tempfile::Builder::new();
        let (_, path) = builder
            .prefix(".saltern-")
            .rand_bytes(16)
            .suffix(suffix)
            .make_in("/", |_| Ok(()))?
            .keep()?;
        match path.strip_prefix("/") {
            Ok(name) if !suffix.contains('/') => Ok(name.into()),
            _ => Err(io::Error::other(format!(
                "invalid suffix {suffix:?} for a temporary file: it must not contain a slash"
            ))),
        }
    }

    /// Renames the file to `destination` and disables its removal.
    pub(crate) fn persist(mut self, destination: &ResolvedPath<'_>) -> io::Result<()> {
        self.location.rename(destination)?;
        self.is_kept = true;
        Ok(())
    }
}

impl Drop for TemporaryName<'_> {
    fn drop(&mut self) {
        if !self.is_kept {
            let _ = self.location.remove_file().or_else(|_| self.location.remove_directory());
        }
    }
}

impl TemporaryFile {
    /// Creates an empty temporary file in `directory`, a real path on this machine. Returns its
    /// guard and a descriptor for writing.
    ///
    /// `reader` is the UID of the program that will open the file, and `owner` is the UID to which
    /// the caller will give the file. `None` means the minion's user.
    ///
    /// Fails with an [`UnsafePathError`](super::UnsafePathError) if the minion is root and any
    /// other user can write to the directory or one of its parents. Also fails if the file cannot
    /// be created.
    pub fn create(
        directory: &Path,
        suffix: &str,
        reader: Option<u32>,
        owner: Option<u32>,
    ) -> io::Result<(Self, File)> {
        let for_reader = Resolver::machine().trusting(reader);
        for_reader.require_private(
            directory,
            "That is unsafe for a temporary file; choose another directory, or set runas to that \
             user",
        )?;
        let mut parent = Resolver::machine().locate(directory, LastLink::Follow)?;

        // In a sticky directory, the owner of a file can replace it. If that owner will be
        // untrusted, put the file into a subdirectory that only the minion can write.
        let mut own_directory = None;
        if owner.is_some_and(|uid| !for_reader.trusts(uid))
            && is_writable_by_others(&parent.metadata()?)
        {
            parent = parent.child(&TemporaryName::random("")?)?;
            parent.create_directory()?;
            own_directory = Some(TemporaryName::new(parent.clone()));
            parent.open(OFlags::DIRECTORY)?.set_permissions(Permissions::from_mode(0o711))?;
        }

        let location = parent.child(&TemporaryName::random(suffix)?)?;
        let file = location.open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        Ok((Self { name: TemporaryName::new(location), own_directory }, file))
    }

    /// Returns the absolute path of the file.
    pub fn path(&self) -> &Path {
        self.name.location.path()
    }

    /// Returns whether the file is known to be on a file system that is mounted with `noexec`.
    pub fn is_on_noexec_mount(&self) -> bool {
        rustix::fs::statvfs(self.path())
            .is_ok_and(|mount| mount.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC))
    }

    /// Disables the removal on drop, so that the file stays permanently.
    pub fn keep(mut self) {
        self.name.is_kept = true;
        if let Some(directory) = &mut self.own_directory {
            directory.is_kept = true;
        }
    }
}

/// Creates a temporary directory that only the minion's user can enter. With `tempfile::tempdir`,
/// that would depend on the umask of the operator who runs `salt-call`.
///
/// Fails if the directory cannot be created.
pub fn private_directory() -> io::Result<TempDir> {
    tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_users_cannot_enter_a_private_directory() {
        let directory = private_directory().unwrap();

        assert_eq!(directory.path().metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }
}
