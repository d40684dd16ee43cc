//! Reading the host's files. A file that is not there is `None`; one that cannot be read is a failure, never an empty file.

use super::Host;
use crate::Failure;
use crate::process::PATH;
use rustix::fs::{Mode, OFlags};
use saltern_wire::target::Glob;
use std::fmt::Display;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

/// Links that are followed in one path, as in Linux.
const LINKS_MAX: usize = 40;

/// Bytes of a file that is read as a whole, to be edited or rendered. Copies and hashes stream, and have no limit.
const WHOLE_BYTES_MAX: u64 = 256 << 20;

/// Turns an error into `Cannot VERB PATH: error`.
pub fn cannot<E: Display>(verb: &str, path: impl AsRef<Path>) -> impl Fn(E) -> Failure {
    move |error| Failure::Failed(format!("Cannot {verb} {}: {error}", path.as_ref().display()))
}

impl Host {
    /// Where `path` lies on this machine. A link at its end is not followed.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        if self.root == Path::new("/") {
            return self.root.join(path);
        }
        match (path.parent(), path.file_name()) {
            (Some(parent), Some(name)) => self.below_root(&self.resolve(parent)).join(name),
            _ => self.below_root(&self.resolve(path)),
        }
    }

    /// `path` without links, `.` and `..`, as far as it exists.
    pub fn resolve(&self, path: impl AsRef<Path>) -> PathBuf {
        self.trace(path.as_ref()).0
    }

    /// The same, and the links that were followed.
    pub(super) fn trace(&self, path: &Path) -> (PathBuf, Vec<PathBuf>) {
        let (mut resolved, mut links) = (PathBuf::from("/"), Vec::new());
        self.descend(&mut resolved, path, &mut links);
        (resolved, links)
    }

    /// What is at `path`, behind links.
    pub fn metadata(&self, path: impl AsRef<Path>) -> Result<Option<Metadata>, Failure> {
        present(fs::metadata(self.followed(path.as_ref()))).map_err(cannot("look at", path))
    }

    /// What is at `path`, which may be a link.
    pub fn symlink_metadata(&self, path: impl AsRef<Path>) -> Result<Option<Metadata>, Failure> {
        present(fs::symlink_metadata(self.path(&path))).map_err(cannot("look at", path))
    }

    /// Whether `path` leads to a folder.
    pub fn is_folder(&self, path: impl AsRef<Path>) -> bool {
        self.followed(path.as_ref()).is_dir()
    }

    /// Whether `path` leads to a regular file.
    pub fn is_file(&self, path: impl AsRef<Path>) -> bool {
        self.followed(path.as_ref()).is_file()
    }

    /// The target of the link at `path`, if there is one.
    pub fn link(&self, path: impl AsRef<Path>) -> Option<PathBuf> {
        fs::read_link(self.path(path)).ok()
    }

    /// Opens a regular file for reading. A pipe or a device, which might never end, is refused.
    pub fn open(&self, path: impl AsRef<Path>) -> Result<Option<File>, Failure> {
        let open = || {
            let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
            let file = File::from(rustix::fs::open(self.followed(path.as_ref()), flags, Mode::empty())?);
            if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is no regular file")) }
        };
        present(open()).map_err(cannot("read", path))
    }

    /// The same for a file that has to be there.
    pub fn open_existing(&self, path: impl AsRef<Path>) -> Result<File, Failure> {
        self.open(&path)?.ok_or("there is no such file").map_err(cannot("read", path))
    }

    /// The content of a file.
    pub fn read(&self, path: impl AsRef<Path>) -> Result<Option<Vec<u8>>, Failure> {
        self.open(&path)?.map(whole).transpose().map_err(cannot("read", path))
    }

    /// The content of a file as text. Bytes that are no UTF-8 become replacement characters: do not write it back.
    pub fn read_text(&self, path: impl AsRef<Path>) -> Result<Option<String>, Failure> {
        Ok(self.read(path)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// The paths of what is in a folder, sorted; none if it is not there.
    pub fn children(&self, folder: impl AsRef<Path>) -> Result<Vec<PathBuf>, Failure> {
        let folder = folder.as_ref();
        let list = || fs::read_dir(self.followed(folder))?.map(|entry| Ok(folder.join(entry?.file_name()))).collect();
        let mut children: Vec<PathBuf> = present(list()).map_err(cannot("list", folder))?.unwrap_or_default();
        children.sort();
        Ok(children)
    }

    /// Everything down to `depth` levels below a folder, each folder before its content. Links in it are not followed.
    pub fn walk(&self, folder: impl AsRef<Path>, depth: usize) -> Result<Vec<(PathBuf, Metadata)>, Failure> {
        let mut found = Vec::new();
        let mut open = vec![(folder.as_ref().to_owned(), depth)];
        while let Some((folder, depth)) = open.pop() {
            let Some(below) = depth.checked_sub(1) else { continue };
            for path in self.children(folder)? {
                let Some(metadata) = self.symlink_metadata(&path)? else { continue };
                open.extend(metadata.is_dir().then(|| (path.clone(), below)));
                found.push((path, metadata));
            }
        }
        found.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(found)
    }

    /// The existing paths that a pattern of the shell matches, sorted.
    pub fn glob(&self, pattern: &str) -> Result<Vec<PathBuf>, Failure> {
        let mut paths = Vec::from_iter((!pattern.is_empty()).then(|| PathBuf::from("/")));
        for part in pattern.split('/').filter(|part| !part.is_empty()) {
            if !part.contains(['*', '?', '[']) {
                paths.iter_mut().for_each(|path| path.push(part));
                continue;
            }
            let glob = Glob::new(part);
            let fits = |name: &str| glob.matches(name) && (part.starts_with('.') || !name.starts_with('.'));
            paths = paths.iter().map(|folder| self.children(folder)).collect::<Result<Vec<_>, _>>()?.concat();
            paths.retain(|path| fits(&path.file_name().unwrap_or_default().to_string_lossy()));
        }
        paths.retain(|path| self.path(path).symlink_metadata().is_ok());
        Ok(paths)
    }

    /// The path of the program that this name would run.
    pub fn which(&self, name: &str) -> Option<String> {
        let runs = |path: &PathBuf| path.metadata().is_ok_and(|found| found.is_file() && found.mode() & 0o111 != 0);
        PATH.split(':').map(|folder| Path::new(folder).join(name)).find(runs).map(|path| path.display().to_string())
    }

    /// Where `path` leads on this machine.
    pub fn followed(&self, path: &Path) -> PathBuf {
        if self.root == Path::new("/") { self.root.join(path) } else { self.below_root(&self.resolve(path)) }
    }

    fn below_root(&self, path: &Path) -> PathBuf {
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    fn descend(&self, at: &mut PathBuf, path: &Path, links: &mut Vec<PathBuf>) {
        for part in path.components() {
            match part {
                Component::RootDir => *at = "/".into(),
                Component::ParentDir => drop(at.pop()),
                Component::CurDir | Component::Prefix(_) => {}
                Component::Normal(name) => match fs::read_link(self.below_root(&at.join(name))) {
                    Ok(target) if links.len() < LINKS_MAX => {
                        links.push(at.join(name));
                        self.descend(at, &target, links);
                    }
                    Ok(_) | Err(_) => at.push(name),
                },
            }
        }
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

pub(super) fn present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        other => other.map(Some),
    }
}
