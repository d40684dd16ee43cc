//! Reads a directory tree into memory, with limits on its size and depth.
//!
//! Symbolic links may lead anywhere, so this suits only directories that an administrator controls.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The maximum number of nested directories. It also ends a cycle of symbolic links.
const DEPTH_MAX: usize = 32;

/// The size that each entry counts for besides its content, in bytes. It covers the longest name.
const ENTRY_BYTES: usize = 256;

/// The entries of a directory, by name.
pub type Entries = BTreeMap<String, Entry>;

/// One entry of a directory.
pub enum Entry {
    /// A regular file, with its content.
    File(Vec<u8>),
    /// A subdirectory.
    Directory(Entries),
}

/// The error for a file or directory that cannot be read, or that exceeds a limit.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {cause}", path.display())]
pub struct ReadError {
    path: PathBuf,
    cause: io::Error,
}

/// A reader of directories, with one limit on the size of all that it reads.
pub struct DirectoryReader {
    follows_dir_links: bool,
    bytes_max: usize,
    bytes_read: usize,
}

impl DirectoryReader {
    /// Creates a reader. A link to a directory counts as an empty directory, unless
    /// `follows_dir_links` is set. Links to files are always followed.
    pub fn new(follows_dir_links: bool, bytes_max: usize) -> Self {
        Self { follows_dir_links, bytes_max, bytes_read: 0 }
    }

    /// Returns whether `path` exists. Fails if that cannot be determined, as behind a broken link.
    pub fn exists(&self, path: &Path) -> Result<bool, ReadError> {
        for link in path.ancestors().filter(|part| part.is_symlink()) {
            fs::metadata(link).map_err(at(link))?;
        }
        path.try_exists().map_err(at(path))
    }

    /// Returns everything below `dir`, except for broken links and special files such as pipes.
    ///
    /// Fails if something cannot be read, or if the tree is too large or too deep.
    pub fn read(&mut self, dir: &Path) -> Result<Entries, ReadError> {
        self.read_at_depth(dir, 0)
    }

    fn read_at_depth(&mut self, dir: &Path, depth: usize) -> Result<Entries, ReadError> {
        if depth > DEPTH_MAX {
            let cause = format!("it is more than {DEPTH_MAX} levels deep; look for a link cycle");
            return Err(at(dir)(io::Error::other(cause)));
        }

        let mut entries = Entries::new();
        for child in fs::read_dir(dir).map_err(at(dir))? {
            let child = child.map_err(at(dir))?;
            let path = child.path();
            self.count(ENTRY_BYTES).map_err(at(&path))?;

            let metadata = match fs::metadata(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                other => other.map_err(at(&path))?,
            };
            let entry = if metadata.is_file() {
                Entry::File(self.read_file(&path).map_err(at(&path))?)
            } else if !metadata.is_dir() {
                continue;
            } else if path.is_symlink() && !self.follows_dir_links {
                Entry::Directory(Entries::new())
            } else {
                Entry::Directory(self.read_at_depth(&path, depth + 1)?)
            };
            entries.insert(child.file_name().to_string_lossy().into_owned(), entry);
        }
        Ok(entries)
    }

    fn read_file(&mut self, path: &Path) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        File::open(path)?.take(self.bytes_max as u64).read_to_end(&mut content)?;

        // The entry itself has been counted, so a truncated file exceeds the limit.
        self.count(content.len())?;
        Ok(content)
    }

    fn count(&mut self, bytes: usize) -> io::Result<()> {
        self.bytes_read += bytes;
        if self.bytes_read > self.bytes_max {
            let cause = format!("the files have more than {} bytes in total", self.bytes_max);
            return Err(io::Error::other(cause));
        }
        Ok(())
    }
}

/// Returns a function that adds `path` to an error.
fn at(path: &Path) -> impl Fn(io::Error) -> ReadError {
    move |cause| ReadError { path: path.into(), cause }
}
