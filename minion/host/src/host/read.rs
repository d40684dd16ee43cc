//! Reading the host's files. A file that is not there is `None`; one that cannot be read is a
//! failure, never an empty file.

use super::Host;
use crate::FunctionError;
use crate::paths::{LastLink, Place, Resolver, UnsafePathError, present};
use crate::process::PATH;
use rustix::fs::OFlags;
use saltern_wire::target::Glob;
use std::fmt::Display;
use std::fs::{File, FileType, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Bytes of a file that is read as a whole, to be edited or rendered. Copies and hashes stream, and
/// have no limit.
const WHOLE_BYTES_MAX: u64 = 256 << 20;

/// Turns an error into `Cannot VERB PATH: error`.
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

    /// Returns the name of `path` for a program, which is not confined to the root directory. A
    /// link at its end is not followed.
    ///
    /// The result is not checked: declare it with [`Program::uses`](crate::Program::uses) or
    /// `Program::path_arg`.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        match path.parent().zip(path.file_name()) {
            Some((parent, name)) if self.root != Path::new("/") => self.followed(parent).join(name),
            Some(_) | None => self.followed(path),
        }
    }

    /// Does the same as [`Host::path`] for a program that follows a link at the end.
    pub fn followed(&self, path: &Path) -> PathBuf {
        if self.root == Path::new("/") {
            return self.root.join(path);
        }
        // A refused link stays in the path, where the check of the program finds it.
        let path = self.follow(path).unwrap_or_else(|_| path.into());
        self.root.join(path.strip_prefix("/").unwrap_or(&path))
    }

    /// Returns `path` without links, `.` and `..`, as far as it exists. Fails on a link that the
    /// rule refuses.
    pub fn follow(&self, path: impl AsRef<Path>) -> Result<PathBuf, FunctionError> {
        self.resolver().follow(path.as_ref()).map_err(cannot("follow", path))
    }

    /// Does the same through the links of all users. The result is for comparing and showing: never
    /// read or change it.
    pub fn resolve(&self, path: impl AsRef<Path>) -> PathBuf {
        self.resolver().follow_unchecked(path.as_ref())
    }

    /// What is at `path`, behind links.
    pub fn metadata(&self, path: impl AsRef<Path>) -> Result<Option<Metadata>, FunctionError> {
        let found =
            self.inspect(path.as_ref(), LastLink::Follow).map_err(cannot("look at", &path))?;
        Ok(found.filter(|found| found.is_dir() || !names_directory(path.as_ref())))
    }

    /// What is at `path`, which may be a link.
    pub fn symlink_metadata(
        &self,
        path: impl AsRef<Path>,
    ) -> Result<Option<Metadata>, FunctionError> {
        self.inspect(path.as_ref(), LastLink::Keep).map_err(cannot("look at", path))
    }

    /// Returns the type of what `path` leads to, or `None` if there is nothing.
    ///
    /// A link at the end is followed whichever user controls it. This reveals only the type, and
    /// tests for a user's `venv/bin/python` need it. Whatever then reads or changes the file
    /// applies the rule in full.
    pub fn file_type(&self, path: impl AsRef<Path>) -> Result<Option<FileType>, FunctionError> {
        let found = match self.symlink_metadata(&path)? {
            Some(link) if link.is_symlink() => self.symlink_metadata(self.resolve(&path))?,
            other => other,
        };
        let found = found.map(|found| found.file_type()).filter(|found| !found.is_symlink());
        Ok(found.filter(|found| found.is_dir() || !names_directory(path.as_ref())))
    }

    /// Whether `path` leads to a directory, as [`Host::file_type`] tells it.
    pub fn is_dir(&self, path: impl AsRef<Path>) -> bool {
        matches!(self.file_type(path), Ok(Some(found)) if found.is_dir())
    }

    /// Whether `path` leads to a regular file, as [`Host::file_type`] tells it.
    pub fn is_file(&self, path: impl AsRef<Path>) -> bool {
        matches!(self.file_type(path), Ok(Some(found)) if found.is_file())
    }

    /// Fails if a link before the last name of `path` is refused, which `is_file`, `is_dir` and
    /// `link` answer with "no".
    pub fn check_parents(&self, path: impl AsRef<Path>) -> Result<(), FunctionError> {
        match self.resolver().handle(path.as_ref(), LastLink::Keep) {
            Err(error) if UnsafePathError::caused(&error) => Err(cannot("look at", path)(error)),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// The target of the link at `path`, if there is one.
    pub fn link(&self, path: impl AsRef<Path>) -> Option<PathBuf> {
        self.resolver()
            .locate(path.as_ref(), LastLink::Keep)
            .and_then(|place| place.read_link())
            .ok()
    }

    /// Opens a regular file for reading. A pipe or a device, which might never end, is refused.
    pub fn open(&self, path: impl AsRef<Path>) -> Result<Option<File>, FunctionError> {
        let place = self.resolver().locate(path.as_ref(), LastLink::Follow);
        let file =
            present(place.and_then(|place| open_regular(&place))).map_err(cannot("read", &path))?;
        Ok(file.filter(|_| !names_directory(path.as_ref())))
    }

    /// The same for a file that has to be there.
    pub fn open_existing(&self, path: impl AsRef<Path>) -> Result<File, FunctionError> {
        self.open(&path)?.ok_or("there is no such file").map_err(cannot("read", path))
    }

    /// The content of a file.
    pub fn read(&self, path: impl AsRef<Path>) -> Result<Option<Vec<u8>>, FunctionError> {
        self.open(&path)?.map(whole).transpose().map_err(cannot("read", path))
    }

    /// The content of a file as text. Bytes that are no UTF-8 become replacement characters: do not
    /// write it back.
    pub fn read_text(&self, path: impl AsRef<Path>) -> Result<Option<String>, FunctionError> {
        Ok(self.read(path)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// The paths of what is in a directory, sorted; none if it is not there.
    pub fn children(&self, dir: impl AsRef<Path>) -> Result<Vec<PathBuf>, FunctionError> {
        let dir = dir.as_ref();
        let names = self.resolver().locate(dir, LastLink::Follow).and_then(|place| place.list());
        let names = present(names).map_err(cannot("list", dir))?.unwrap_or_default();
        let mut children: Vec<PathBuf> = names.iter().map(|name| dir.join(name)).collect();
        children.sort();
        Ok(children)
    }

    /// Everything down to `depth` levels below a directory, each directory before its content.
    /// Links in it are not followed.
    pub fn walk(
        &self,
        dir: impl AsRef<Path>,
        depth: usize,
    ) -> Result<Vec<(PathBuf, Metadata)>, FunctionError> {
        let mut found = Vec::new();
        let mut open = vec![(dir.as_ref().to_owned(), depth)];
        while let Some((dir, depth)) = open.pop() {
            let Some(below) = depth.checked_sub(1) else { continue };
            for path in self.children(dir)? {
                let Some(metadata) = self.symlink_metadata(&path)? else { continue };
                open.extend(metadata.is_dir().then(|| (path.clone(), below)));
                found.push((path, metadata));
            }
        }

        found.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(found)
    }

    /// The existing paths that a pattern of the shell matches, sorted.
    pub fn glob(&self, pattern: &str) -> Result<Vec<PathBuf>, FunctionError> {
        let mut paths = Vec::from_iter((!pattern.is_empty()).then(|| PathBuf::from("/")));
        for part in pattern.split('/').filter(|part| !part.is_empty()) {
            if !part.contains(['*', '?', '[']) {
                paths.iter_mut().for_each(|path| path.push(part));
                continue;
            }

            let glob = Glob::new(part);
            let fits = |name: &str| {
                glob.matches(name) && (part.starts_with('.') || !name.starts_with('.'))
            };
            paths =
                paths.iter().map(|dir| self.children(dir)).collect::<Result<Vec<_>, _>>()?.concat();
            paths.retain(|path| fits(&path.file_name().unwrap_or_default().to_string_lossy()));
        }

        let mut existing = Vec::new();
        for path in paths {
            match self.resolver().handle(&path, LastLink::Keep) {
                Ok(_) => existing.push(path),
                Err(error) if UnsafePathError::caused(&error) => {
                    return Err(cannot("look at", path)(error));
                }
                Err(_) => {}
            }
        }

        Ok(existing)
    }

    /// The path of the program that this name would run.
    pub fn which(&self, name: &str) -> Option<String> {
        let runs = |path: &PathBuf| {
            path.metadata().is_ok_and(|found| found.is_file() && found.mode() & 0o111 != 0)
        };
        PATH.split(':')
            .map(|dir| Path::new(dir).join(name))
            .find(runs)
            .map(|path| path.display().to_string())
    }

    fn inspect(&self, path: &Path, last: LastLink) -> io::Result<Option<Metadata>> {
        present(self.resolver().handle(path, last).and_then(|handle| handle.metadata()))
    }
}

/// Returns whether `path` ends in `/` or `/.`, so that only a directory can be meant.
fn names_directory(path: &Path) -> bool {
    matches!(path.as_os_str().as_encoded_bytes(), [.., b'/'] | [.., b'/', b'.'])
}

/// Opens the file at `place` for reading, if it is a regular one.
pub(super) fn open_regular(place: &Place<'_>) -> io::Result<File> {
    let file = place.open(OFlags::RDONLY)?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other("it is no regular file"))
    }
}

/// All bytes of a file.
pub(super) fn whole(file: File) -> io::Result<Vec<u8>> {
    if file.metadata()?.len() > WHOLE_BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {} MiB", WHOLE_BYTES_MAX >> 20)));
    }
    let mut bytes = Vec::new();
    (&file).read_to_end(&mut bytes)?;
    Ok(bytes)
}
