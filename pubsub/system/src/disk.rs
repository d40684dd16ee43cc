//! Durable storage of small files.
//!
//! Once `replace`, `append` or `remove` has returned, the change survives a power cut, because the
//! file and its directory were synced. A reader never sees a half-replaced file. Files are created
//! with mode 0600 and directories with 0700. Errors include the path.
//!
//! Each file must have only one writer. Two writers that replace the same file at the same time
//! would use the same temporary file.

use crate::atomic_file::{AtomicFile, PRIVATE_MODE, ReplaceError, dir_of};
use saltern_wire::io::Disk;
use saltern_wire::testing::planted::{self, Planted};
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{Error, ErrorKind, Read, Result, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The [`Disk`] implementation that uses the machine's real file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemDisk;

/// The suffix of a temporary file that is still being written. A crash may leave such a file
/// behind. It is never listed, and the next write replaces it.
const TEMPORARY_SUFFIX: &str = ".tmp~";

/// Returns a function that prefixes an I/O error's message with `path`.
fn with_path(path: &Path) -> impl FnOnce(Error) -> Error {
    move |error| Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Syncs `dir`, so that changes to its entries survive a power cut.
fn sync_dir(dir: &Path) -> Result<()> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(with_path(dir))
}

/// Returns the path of the temporary file that is written and then renamed to `path`.
fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TEMPORARY_SUFFIX);
    name.into()
}

impl Disk for SystemDisk {
    fn read(&self, path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>> {
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(with_path(path)(error)),
        };

        // Read one byte more than the limit, to detect a file that is too long.
        let mut bytes = Vec::new();
        file.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes).map_err(with_path(path))?;
        if bytes.len() as u64 > bytes_max {
            let cause = format!(
                "{}: the file exceeds the limit of {bytes_max} bytes and was not read; check that \
                 it is the right file",
                path.display()
            );
            return Err(Error::new(ErrorKind::FileTooLarge, cause));
        }
        Ok(Some(bytes))
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        self.replace_after(path, bytes, &mut || Ok(()))
    }

    /// Atomically replaces `path` with `bytes`, through a temporary file. `before_rename` runs once
    /// that file is synced. If it fails, `path` stays unchanged.
    fn replace_after(
        &self,
        path: &Path,
        bytes: &[u8],
        before_rename: &mut dyn FnMut() -> Result<()>,
    ) -> Result<()> {
        let write = || {
            let mut new = AtomicFile::named(&temporary_path(path), PRIVATE_MODE)?;
            new.write_all(bytes)?;
            new.sync()
        };
        let synced = write().map_err(ReplaceError::with_path)?;

        before_rename()?;
        synced.commit(path).map(drop).map_err(ReplaceError::with_path)
    }

    fn append(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let mut options = OpenOptions::new();
        options.append(true).mode(0o600);

        let (mut file, created) = match options.open(path) {
            Ok(file) => (file, false),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                (options.create(true).open(path).map_err(with_path(path))?, true)
            }
            Err(error) => return Err(with_path(path)(error)),
        };

        file.write_all(bytes).map_err(with_path(path))?;

        // Sync the data, unless a test has enabled the deliberate bug that skips this.
        if !planted::is(Planted::JournalNotFsynced) {
            file.sync_data().map_err(with_path(path))?;
        }

        // A new file is only durable once its directory entry is synced too.
        if created { sync_dir(dir_of(path)) } else { Ok(()) }
    }

    fn remove(&self, path: &Path) -> Result<()> {
        match std::fs::remove_file(path) {
            Ok(()) => sync_dir(dir_of(path)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(with_path(path)(error)),
        }
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        let entries = match std::fs::read_dir(dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(with_path(dir)(error)),
        };

        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(with_path(dir))?;
            if !entry.file_type().map_err(with_path(&entry.path()))?.is_file() {
                continue;
            }
            let Ok(name) = entry.file_name().into_string() else { continue };
            if !name.ends_with(TEMPORARY_SUFFIX) {
                names.push(name);
            }
        }

        names.sort();
        Ok(names)
    }

    fn make_dir(&self, dir: &Path) -> Result<()> {
        if dir.is_dir() {
            return Ok(());
        }

        let parent = dir_of(dir);
        self.make_dir(parent)?;
        match DirBuilder::new().mode(0o700).create(dir) {
            Ok(()) => sync_dir(parent),
            Err(error) if error.kind() == ErrorKind::AlreadyExists && dir.is_dir() => Ok(()),
            Err(error) => Err(with_path(dir)(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).expect("metadata").permissions().mode() & 0o777
    }

    #[test]
    fn files_are_replaced_appended_listed_and_removed() {
        let home = tempfile::tempdir().expect("temporary directory");
        let dir = home.path().join("a/b");
        let disk = SystemDisk;
        let file = dir.join("x");
        assert_eq!(disk.list(&dir).expect("list"), Vec::<String>::new());

        disk.make_dir(&dir).expect("make");
        disk.make_dir(&dir).expect("make again");
        assert_eq!((mode(&dir), mode(dir.parent().expect("parent"))), (0o700, 0o700));
        assert_eq!(disk.read(&file, 10).expect("read"), None);

        disk.replace(&file, b"one").expect("replace");
        disk.replace(&file, b"two").expect("replace");
        disk.append(&file, b" three").expect("append");
        disk.append(&dir.join("log"), b"line\n").expect("append to a new file");
        assert_eq!((mode(&file), mode(&dir.join("log"))), (0o600, 0o600));
        assert_eq!(disk.read(&file, 9).expect("read").as_deref(), Some(b"two three".as_slice()));
        let error = disk.read(&file, 8).expect_err("too long");
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
        assert!(
            error.to_string().contains("bytes and was not read; check that it is the right file"),
            "{error}"
        );

        // A temporary file that a crash left behind is not listed.
        std::fs::write(temporary_path(&file), b"torn").expect("a crash left this");
        assert_eq!(disk.list(&dir).expect("list"), ["log", "x"]);
        disk.remove(&file).expect("remove");
        disk.remove(&file).expect("remove what is gone");
        assert_eq!(disk.read(&file, 10).expect("read"), None);
    }

    #[test]
    fn errors_name_the_path() {
        let home = tempfile::tempdir().expect("temporary directory");
        let error =
            SystemDisk.replace(&home.path().join("missing/x"), b"").expect_err("no directory");
        assert!(error.to_string().contains("missing/x"), "{error}");
        let error = SystemDisk.read(home.path(), 10).expect_err("a directory is no file");
        assert!(error.to_string().contains(&home.path().display().to_string()), "{error}");
    }
}
