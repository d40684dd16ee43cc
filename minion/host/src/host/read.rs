//! The methods that read the host's files. A missing file is reported as `None`. An unreadable file
//! is an error, and is never treated as empty.

use super::Host;
use crate::FunctionError;
use crate::paths::{LastLink, ResolvedPath, Resolver, UnsafePathError, none_if_missing};
use rustix::fs::OFlags;
use saltern_wire::target::Glob;
use std::fmt::Display;
use std::fs::{File, FileType, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The maximum size, in bytes, of a file that is read into memory to be edited or rendered. Copying
/// and hashing stream the file and have no limit.
const IN_MEMORY_BYTES_MAX: u64 = 256 << 20;

/// Returns a closure for `map_err` that formats an error as `Cannot VERB PATH: ERROR`.
pub fn cannot<E: Display>(verb: &str, path: impl AsRef<Path>) -> impl Fn(E) -> FunctionError {
    move |error| {
        FunctionError::Failed(format!("Cannot {verb} {}: {error}", path.as_ref().display()))
    }
}

impl Host {
    /// Returns the resolver for the paths of this host.
    pub fn resolver(&self) -> Resolver<'_> {
        Resolver::below(&self.root)
    }

    /// Translates `path` to the real path to pass to a program, since programs are not confined to
    /// the handle's root directory. A symbolic link in the last component is not followed.
    ///
    /// Another user's symbolic link could still redirect the result. Declare the path with
    /// [`Program::uses`](crate::Program::uses) or `Program::path_arg` to have that checked.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        match path.parent().zip(path.file_name()) {
            Some((parent, name)) if self.root != Path::new("/") => {
                self.followed_path(parent).join(name)
            }
            Some(_) | None => self.followed_path(path),
        }
    }

    /// Translates `path` to the real path to pass to a program, since programs are not confined to
    /// the handle's root directory. Unlike [`Host::path`], this also follows a symbolic link in the
    /// last component.
    pub fn followed_path(&self, path: &Path) -> PathBuf {
        if self.root == Path::new("/") {
            return self.root.join(path);
        }
        // If the path has an unsafe link, leave the link in. The check before the program starts
        // will reject it.
        let path = self.follow(path).unwrap_or_else(|_| path.into());
        self.root.join(path.strip_prefix("/").unwrap_or(&path))
    }

    /// Returns `path` with symbolic links, `.` and `..` resolved. Components that do not exist are
    /// left as they are.
    ///
    /// Fails if a component cannot be accessed, or if another user's link leads to a file that this
    /// user does not own (see [`crate::paths`]).
    pub fn follow(&self, path: impl AsRef<Path>) -> Result<PathBuf, FunctionError> {
        self.resolver().follow(path.as_ref()).map_err(cannot("follow", path))
    }

    /// Returns `path` with symbolic links, `.` and `..` resolved. This follows even links that
    /// another user may have planted, so only compare or display the result. Never read or change
    /// the file at that path.
    pub fn resolve(&self, path: impl AsRef<Path>) -> PathBuf {
        self.resolver().follow_unchecked(path.as_ref())
    }

    /// Returns the metadata of the file that `path` leads to, following symbolic links. Returns
    /// `None` if there is no such file.
    ///
    /// Fails if the path cannot be accessed, or if another user's link in it leads to a file that
    /// this user does not own.
    pub fn metadata(&self, path: impl AsRef<Path>) -> Result<Option<Metadata>, FunctionError> {
        let metadata =
            self.inspect(path.as_ref(), LastLink::Follow).map_err(cannot("access", &path))?;
        Ok(metadata.filter(|metadata| metadata.is_dir() || !names_directory(path.as_ref())))
    }

    /// Returns the metadata of `path` without following a symbolic link in the last component.
    /// Returns `None` if there is no such file.
    ///
    /// Fails if the path cannot be accessed, or if another user's link in it leads to a file that
    /// this user does not own.
    pub fn symlink_metadata(
        &self,
        path: impl AsRef<Path>,
    ) -> Result<Option<Metadata>, FunctionError> {
        self.inspect(path.as_ref(), LastLink::Keep).map_err(cannot("access", path))
    }

    /// Returns the type of the file that `path` leads to, or `None` if there is no such file.
    ///
    /// A symbolic link in the last component is followed even if another user controls it. That
    /// reveals only the type, and is needed to test for files such as a user's `venv/bin/python`.
    /// Any later read or write still checks all links.
    ///
    /// Fails if the path cannot be accessed, or if another user's link before the last component
    /// leads to a directory that this user does not own.
    pub fn file_type(&self, path: impl AsRef<Path>) -> Result<Option<FileType>, FunctionError> {
        let metadata = match self.symlink_metadata(&path)? {
            Some(link) if link.is_symlink() => self.symlink_metadata(self.resolve(&path))?,
            other => other,
        };
        let file_type =
            metadata.map(|metadata| metadata.file_type()).filter(|kind| !kind.is_symlink());
        Ok(file_type.filter(|kind| kind.is_dir() || !names_directory(path.as_ref())))
    }

    /// Returns whether `path` leads to a directory, according to [`Host::file_type`]. Returns false
    /// on any error.
    pub fn is_dir(&self, path: impl AsRef<Path>) -> bool {
        matches!(self.file_type(path), Ok(Some(kind)) if kind.is_dir())
    }

    /// Returns whether `path` leads to a regular file, according to [`Host::file_type`]. Returns
    /// false on any error.
    pub fn is_file(&self, path: impl AsRef<Path>) -> bool {
        matches!(self.file_type(path), Ok(Some(kind)) if kind.is_file())
    }

    /// Checks the parent directories of `path` for unsafe symbolic links, which another user
    /// controls and which lead to something that this user does not own. `is_file`, `is_dir` and
    /// `link` cannot report those, and treat such a path as missing.
    ///
    /// Fails only if there is such a link.
    pub fn check_parents(&self, path: impl AsRef<Path>) -> Result<(), FunctionError> {
        match self.resolver().handle(path.as_ref(), LastLink::Keep) {
            Err(error) if UnsafePathError::is_cause_of(&error) => {
                Err(cannot("access", path)(error))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the target of the symbolic link at `path`, or `None` if there is no readable link.
    pub fn link(&self, path: impl AsRef<Path>) -> Option<PathBuf> {
        self.resolver()
            .locate(path.as_ref(), LastLink::Keep)
            .and_then(|location| location.read_link())
            .ok()
    }

    /// Opens a regular file for reading. Returns `None` if there is no such file.
    ///
    /// Fails if the file cannot be opened, or if another user's symbolic link leads to a file that
    /// this user does not own. Also fails if it is not a regular file, because reading a pipe or a
    /// device might never finish.
    pub fn open(&self, path: impl AsRef<Path>) -> Result<Option<File>, FunctionError> {
        let location = self.resolver().locate(path.as_ref(), LastLink::Follow);
        let file = none_if_missing(location.and_then(|location| open_regular(&location)))
            .map_err(cannot("read", &path))?;
        Ok(file.filter(|_| !names_directory(path.as_ref())))
    }

    /// Opens a regular file for reading.
    ///
    /// Fails if the file does not exist, cannot be opened safely, or is not a regular file.
    pub fn open_existing(&self, path: impl AsRef<Path>) -> Result<File, FunctionError> {
        self.open(&path)?.ok_or("file not found").map_err(cannot("read", path))
    }

    /// Returns the content of a file, or `None` if there is no such file.
    ///
    /// Fails if the file cannot be read, is not a regular file, or is larger than 256 MiB.
    pub fn read(&self, path: impl AsRef<Path>) -> Result<Option<Vec<u8>>, FunctionError> {
        self.open(&path)?.map(read_all).transpose().map_err(cannot("read", path))
    }

    /// Returns the content of a file as text, or `None` if there is no such file. Invalid UTF-8
    /// becomes replacement characters, so do not write the text back.
    ///
    /// Fails if the file cannot be read, is not a regular file, or is larger than 256 MiB.
    pub fn read_text(&self, path: impl AsRef<Path>) -> Result<Option<String>, FunctionError> {
        Ok(self.read(path)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Returns the sorted paths of the entries of `dir`. The list is empty if the directory does
    /// not exist.
    ///
    /// Fails if the directory cannot be listed, or if another user's symbolic link leads to a
    /// directory that this user does not own.
    pub fn children(&self, dir: impl AsRef<Path>) -> Result<Vec<PathBuf>, FunctionError> {
        let dir = dir.as_ref();
        let names =
            self.resolver().locate(dir, LastLink::Follow).and_then(|location| location.list());
        let names = none_if_missing(names).map_err(cannot("list", dir))?.unwrap_or_default();
        let mut children: Vec<PathBuf> = names.iter().map(|name| dir.join(name)).collect();
        children.sort();
        Ok(children)
    }

    /// Returns the path and metadata of every entry up to `depth` levels below `dir`, sorted so
    /// that each directory precedes its content. Symbolic links inside `dir` are not followed.
    ///
    /// Fails if a directory cannot be listed or an entry cannot be accessed.
    pub fn walk(
        &self,
        dir: impl AsRef<Path>,
        depth: usize,
    ) -> Result<Vec<(PathBuf, Metadata)>, FunctionError> {
        let mut entries = Vec::new();
        let mut pending = vec![(dir.as_ref().to_owned(), depth)];
        while let Some((dir, depth)) = pending.pop() {
            let Some(remaining_depth) = depth.checked_sub(1) else { continue };
            for path in self.children(dir)? {
                let Some(metadata) = self.symlink_metadata(&path)? else { continue };
                if metadata.is_dir() {
                    pending.push((path.clone(), remaining_depth));
                }
                entries.push((path, metadata));
            }
        }

        entries.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(entries)
    }

    /// Returns the existing paths that match a shell glob, sorted. As in a shell, a name that
    /// starts with a dot only matches a pattern that starts with a dot.
    ///
    /// Fails if a directory cannot be listed, or if another user's symbolic link leads to a
    /// directory that this user does not own.
    pub fn glob(&self, pattern: &str) -> Result<Vec<PathBuf>, FunctionError> {
        // Expand the pattern one component at a time, starting at the root.
        let mut paths = Vec::from_iter((!pattern.is_empty()).then(|| PathBuf::from("/")));
        for part in pattern.split('/').filter(|part| !part.is_empty()) {
            if !part.contains(['*', '?', '[']) {
                paths.iter_mut().for_each(|path| path.push(part));
                continue;
            }

            let glob = Glob::new(part);
            let is_match = |name: &str| {
                glob.matches(name) && (part.starts_with('.') || !name.starts_with('.'))
            };
            paths =
                paths.iter().map(|dir| self.children(dir)).collect::<Result<Vec<_>, _>>()?.concat();
            paths.retain(|path| is_match(&path.file_name().unwrap_or_default().to_string_lossy()));
        }

        // Components without wildcards were appended unchecked, so drop paths that do not exist.
        let mut existing = Vec::new();
        for path in paths {
            match self.resolver().handle(&path, LastLink::Keep) {
                Ok(_) => existing.push(path),
                Err(error) if UnsafePathError::is_cause_of(&error) => {
                    return Err(cannot("access", path)(error));
                }
                Err(_) => {}
            }
        }

        Ok(existing)
    }

    /// Returns the path of the executable `name` in the search path for commands, or `None`
    /// if there is none.
    pub fn which(&self, name: &str) -> Option<String> {
        let is_executable = |path: &PathBuf| {
            path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.mode() & 0o111 != 0)
        };
        self.search_path()
            .split(':')
            .map(|dir| Path::new(dir).join(name))
            .find(is_executable)
            .map(|path| path.display().to_string())
    }

    /// Returns the metadata of `path`, or `None` if there is no such file.
    fn inspect(&self, path: &Path, last: LastLink) -> io::Result<Option<Metadata>> {
        none_if_missing(self.resolver().handle(path, last).and_then(|handle| handle.metadata()))
    }
}

/// Returns whether `path` ends in `/` or `/.`, and so can only refer to a directory.
fn names_directory(path: &Path) -> bool {
    matches!(path.as_os_str().as_encoded_bytes(), [.., b'/'] | [.., b'/', b'.'])
}

/// Opens the file at `location` for reading. Fails if it is not a regular file.
pub(super) fn open_regular(location: &ResolvedPath<'_>) -> io::Result<File> {
    let file = location.open(OFlags::RDONLY)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("not a regular file")) }
}

/// Reads all of `file` into memory. Fails if it is larger than [`IN_MEMORY_BYTES_MAX`].
pub(super) fn read_all(file: File) -> io::Result<Vec<u8>> {
    if file.metadata()?.len() > IN_MEMORY_BYTES_MAX {
        return Err(io::Error::other(format!(
            "the file exceeds the limit of {} MiB",
            IN_MEMORY_BYTES_MAX >> 20
        )));
    }
    let mut bytes = Vec::new();
    (&file).read_to_end(&mut bytes)?;
    Ok(bytes)
}
