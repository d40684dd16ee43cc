//! Temporary files in a directory that a job names. They are created and removed through the
//! directory's descriptor.

use super::{LastLink, Place, Resolver, is_writable_by_others};
use rustix::fs::OFlags;
use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// A place whose file or empty directory is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct TemporaryName<'a> {
    pub(crate) place: Place<'a>,
    is_kept: bool,
}

/// A file that a program will open by name, and that no other user can replace until then. It is
/// removed when this is dropped.
#[derive(Debug)]
pub struct TemporaryFile {
    name: TemporaryName<'static>,
    /// Declared after `name`, so that it is empty when it is dropped.
    own_directory: Option<TemporaryName<'static>>,
}

impl<'a> TemporaryName<'a> {
    pub(crate) fn new(place: Place<'a>) -> Self {
        Self { place, is_kept: false }
    }

    /// Returns a name that begins with `.saltern-`, ends with `suffix`, and cannot be guessed.
    pub(crate) fn random(suffix: &str) -> io::Result<OsString> {
        let mut builder = tempfile::Builder::new();
        let (_, path) = builder
            .prefix(".saltern-")
            .rand_bytes(16)
            .suffix(suffix)
            .make_in("/", |_| Ok(()))?
            .keep()?;
        match path.strip_prefix("/") {
            Ok(name) if !suffix.contains('/') => Ok(name.into()),
            _ => Err(io::Error::other(format!("the suffix {suffix:?} contains a slash"))),
        }
    }

    /// Moves the file to `destination`, where it stays.
    pub(crate) fn persist(mut self, destination: &Place<'_>) -> io::Result<()> {
        self.place.rename(destination)?;
        self.is_kept = true;
        Ok(())
    }
}

impl Drop for TemporaryName<'_> {
    fn drop(&mut self) {
        if !self.is_kept {
            let _ = self.place.remove_file().or_else(|_| self.place.remove_directory());
        }
    }
}

impl TemporaryFile {
    /// Creates an empty file in `directory`, a path of this machine, and returns it with a
    /// descriptor for writing.
    ///
    /// `reader` is the user of the program, and `owner` the user to whom the caller will give the
    /// file. `None` is the minion's user. Fails with an [`UnsafePathError`](super::Refusal) if the
    /// minion is root and any other user can write to the directory or to one above it.
    pub fn create(
        directory: &Path,
        suffix: &str,
        reader: Option<u32>,
        owner: Option<u32>,
    ) -> io::Result<(Self, File)> {
        let for_reader = Resolver::machine().trusting(reader);
        for_reader
            .require_private(directory, "Choose another directory, or set runas to that user")?;
        let mut parent = Resolver::machine().locate(directory, LastLink::Follow)?;

        // In a sticky directory, the owner of a file can replace it.
        let mut own_directory = None;
        if owner.is_some_and(|uid| !for_reader.trusts(uid))
            && is_writable_by_others(&parent.metadata()?)
        {
            parent = parent.child(&TemporaryName::random("")?)?;
            parent.create_directory()?;
            own_directory = Some(TemporaryName::new(parent.clone()));
            parent.open(OFlags::DIRECTORY)?.set_permissions(Permissions::from_mode(0o711))?;
        }

        let place = parent.child(&TemporaryName::random(suffix)?)?;
        let file = place.open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        Ok((Self { name: TemporaryName::new(place), own_directory }, file))
    }

    /// Returns the absolute path of the file.
    pub fn path(&self) -> &Path {
        self.name.place.path()
    }

    /// Leaves the file in place for good.
    pub fn keep(mut self) {
        self.name.is_kept = true;
        if let Some(directory) = &mut self.own_directory {
            directory.is_kept = true;
        }
    }
}
