//! Reads a directory of the host into git objects, without git.
//!
//! ```text
//!   Directory::scan ─▶ Scan ── hash ─▶ Hashed ── write_objects ─▶ a stream for Repository::write
//!                   metadata        ids                        what the repository lacks
//! ```
//!
//! As Salt's `roots` does, it takes ignored files, nested clones and empty directories. It follows
//! links as far as [`crate::boundary`] allows. It leaves out `.git`, and with a note dangling
//! links, sockets, pipes and devices.

use crate::boundary::{Boundary, Links, open_in, open_real};
use crate::budget::Budget;
use crate::draft::Draft;
use crate::engine::{Info, Repository, RepositoryError};
use crate::layer::{circle, dangling, from_root};
use crate::stream::{copy_hashed, write_object};
use crate::view::join;
use rustix::fs::{AtFlags, Dir, FileType, OFlags, Stat};
use saltern_wire::files::{Entry, EntryKind, Modes, ObjectId, ObjectKind, Root, Tree, check_name};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A directory to read.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    /// Where it is.
    pub path: PathBuf,
    /// Globs of paths inside it that are left out.
    pub ignored: Vec<String>,
    /// Where its links may lead.
    pub links: Links,
    /// Real paths that are not read even if they lie inside a named directory: a master's own keys
    /// and data.
    pub private: Vec<PathBuf>,
}

/// The metadata of all that is in a directory. Two are equal if nothing changed between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    top: Arc<Nodes>,
    /// What was left out, and why.
    pub notes: Vec<String>,
}

/// The objects of a directory. The content of files stays on disk.
pub struct Hashed {
    /// Its tree and its list of modes.
    pub root: Root,
    objects: Objects,
}

/// Sorted by name.
type Nodes = Vec<(String, Node)>;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Node {
    File(Stamp),
    Directory(Nodes),
}

/// What changes when a file does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Stamp {
    inode: (u64, u64),
    changed: (i64, i64),
    size: u64,
    mode: u32,
}

#[derive(Default)]
struct Objects {
    draft: Draft,
    modes: Modes,
    blobs: BTreeMap<ObjectId, (String, Stamp)>,
    ids: BTreeMap<Stamp, ObjectId>,
}

impl Stamp {
    /// The types of these fields differ between architectures.
    fn of(file: &Stat) -> Self {
        Self {
            inode: (file.st_dev as _, file.st_ino as _),
            changed: (file.st_ctime as _, file.st_ctime_nsec as _),
            size: file.st_size as _,
            mode: file.st_mode & 0o7777,
        }
    }
}

impl Scan {
    /// Whether it found neither a file nor a directory.
    pub fn is_empty(&self) -> bool {
        self.top.is_empty()
    }
}

impl Hashed {
    /// The size of the files among the objects `ids`.
    pub fn bytes_of(&self, ids: &[ObjectId]) -> u64 {
        ids.iter().filter_map(|id| self.objects.blobs.get(id)).map(|(_, stamp)| stamp.size).sum()
    }

    /// The ids of all of its objects.
    pub fn ids(&self) -> Vec<ObjectId> {
        let Objects { draft, blobs, .. } = &self.objects;
        draft
            .objects
            .keys()
            .filter(|id| !blobs.contains_key(id))
            .chain(blobs.keys())
            .copied()
            .collect()
    }
}

impl Directory {
    /// Reads names and metadata, and holds them to the limits.
    pub fn scan(&self) -> Result<Scan, RepositoryError> {
        let boundary = self.boundary()?;
        let directory = boundary.open("").map_err(|error| unreadable(&self.path, "", &error))?;
        let budget = Budget::for_host()?;

        let mut walk =
            Walk { root: &self.path, boundary, budget, open: Vec::new(), notes: Vec::new() };
        let top = walk.dir("", &directory.into())?;
        walk.notes.sort();
        Ok(Scan { top: Arc::new(top), notes: walk.notes })
    }

    /// Computes the ids of what `scan` found. Files that are as they were `before` are not read.
    pub fn hash(&self, scan: &Scan, before: Option<&Hashed>) -> Result<Hashed, RepositoryError> {
        let mut objects = Objects::default();
        let files = self.hash_dir(&self.boundary()?, "", &scan.top, before, &mut objects)?.id;
        let modes = if objects.modes.0.is_empty() {
            None
        } else {
            Some(objects.draft.add(objects.modes.to_object())?)
        };
        Ok(Hashed { root: Root { files, modes }, objects })
    }

    /// Writes the objects `ids` as [`Repository::write`] reads them.
    pub fn write_objects(
        &self,
        hashed: &Hashed,
        ids: &[ObjectId],
        out: &mut dyn Write,
    ) -> Result<(), RepositoryError> {
        let boundary = self.boundary()?;
        for id in ids {
            if let Some(object) = hashed.objects.draft.objects.get(id) {
                write_object(object, out)?;
                continue;
            }

            let (path, stamp) =
                hashed.objects.blobs.get(id).ok_or(RepositoryError::Missing(*id))?;
            out.write_all(ObjectKind::Blob.header(stamp.size).as_bytes())?;
            self.read(&boundary, path, *stamp, |file| {
                Ok(Some(io::copy(&mut file.take(stamp.size), out)?))
            })?;
        }

        Ok(out.flush()?)
    }

    /// Stores the objects of `hashed` that are `missing` in `repository`, and gives its layer.
    pub fn store(
        &self,
        hashed: &Hashed,
        missing: &[ObjectId],
        repository: &dyn Repository,
    ) -> Result<ObjectId, RepositoryError> {
        let (mut reader, writer) = io::pipe()?;
        std::thread::scope(|scope| {
            let sender =
                scope.spawn(|| self.write_objects(hashed, missing, &mut BufWriter::new(writer)));
            let stored = repository.write(missing.len() as u32, &mut reader);
            drop(reader);
            match sender.join() {
                Ok(Err(refused @ RepositoryError::Refused(_))) => Err(refused),
                _ => stored,
            }
        })?;
        from_root(repository, hashed.root)
    }

    fn boundary(&self) -> Result<Boundary<'_>, RepositoryError> {
        Boundary::new(&self.path, &self.links, &self.ignored)
            .map_err(|error| unreadable(&self.path, "", &error))
    }

    fn hash_dir(
        &self,
        boundary: &Boundary<'_>,
        dir: &str,
        nodes: &Nodes,
        before: Option<&Hashed>,
        objects: &mut Objects,
    ) -> Result<Entry, RepositoryError> {
        let mut tree = Tree::default();
        for (name, node) in nodes {
            let path = join(dir, name);
            let entry = match node {
                Node::Directory(nodes) => self.hash_dir(boundary, &path, nodes, before, objects)?,
                Node::File(stamp) => self.hash_file(boundary, path, *stamp, before, objects)?,
            };
            tree.entries.insert(name.clone(), entry);
        }
        objects.draft.dir(&tree)
    }

    fn hash_file(
        &self,
        boundary: &Boundary<'_>,
        path: String,
        stamp: Stamp,
        before: Option<&Hashed>,
        objects: &mut Objects,
    ) -> Result<Entry, RepositoryError> {
        let info = Info { kind: ObjectKind::Blob, size: stamp.size };
        let id = match before.and_then(|before| before.objects.ids.get(&stamp)) {
            Some(id) => *id,
            None => {
                self.read(boundary, &path, stamp, |file| copy_hashed(info, file, &mut io::sink()))?
            }
        };

        let kind = if stamp.mode & 0o100 == 0 { EntryKind::File } else { EntryKind::Executable };
        if stamp.mode != kind.default_mode() {
            objects.modes.0.insert(path.clone(), stamp.mode);
        }

        objects.ids.insert(stamp, id);
        objects.blobs.insert(id, (path, stamp));
        Ok(Entry { kind, id })
    }

    /// Has `read` read the file that was scanned. Its path is judged again, because links can
    /// change.
    fn read<T>(
        &self,
        boundary: &Boundary<'_>,
        path: &str,
        stamp: Stamp,
        read: impl FnOnce(&mut File) -> Result<Option<T>, RepositoryError>,
    ) -> Result<T, RepositoryError> {
        let failed = |error: io::Error| unreadable(&self.path, path, &error);
        let real = boundary.resolve(path).map_err(failed)?;
        if self.private.iter().any(|private| real.starts_with(private)) {
            return Err(RepositoryError::Refused(format!(
                "{path} is {}, which is private to the master: remove it, \
                 or name it in file_ignore_glob",
                real.display()
            )));
        }

        let mut file = open_real(&real).map_err(failed)?;
        let is_unchanged =
            |file: &File| rustix::fs::fstat(file).is_ok_and(|found| Stamp::of(&found) == stamp);
        let value = if is_unchanged(&file) {
            read(&mut file).map_err(|error| error.at(path))?
        } else {
            None
        };

        match value {
            Some(value) if is_unchanged(&file) => Ok(value),
            _ => Err(RepositoryError::Refused(format!(
                "{path} changed while it was read: try again"
            ))),
        }
    }
}

/// A scan. It lists directories through descriptors, so that a swapped link cannot show it the
/// names in another one.
struct Walk<'a> {
    root: &'a Path,
    boundary: Boundary<'a>,
    budget: Budget,
    /// The inodes of the directories that are being walked.
    open: Vec<(u64, u64)>,
    notes: Vec<String>,
}

impl Walk<'_> {
    fn dir(&mut self, path: &str, directory: &OwnedFd) -> Result<Nodes, RepositoryError> {
        let root = self.root;
        let failed = |error: rustix::io::Errno| unreadable(root, path, &error.into());
        let inode = Stamp::of(&rustix::fs::fstat(directory).map_err(failed)?).inode;
        if self.open.contains(&inode) {
            return Err(circle(path));
        }

        self.open.push(inode);
        let mut nodes = Nodes::new();
        for entry in Dir::read_from(directory).map_err(failed)? {
            self.budget.step()?;
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_bytes();
            let inner = join(path, &String::from_utf8_lossy(name));
            if matches!(name, b"." | b".." | b".git") || self.boundary.ignores(&inner) {
                continue;
            }

            let name = check_name(name).map_err(|error| RepositoryError::from(error).at(path))?;
            nodes.extend(self.node(&inner, directory, name)?.map(|node| (name.to_owned(), node)));
        }

        self.open.pop();

        nodes.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
        nodes.shrink_to_fit();
        Ok(nodes)
    }

    fn node(
        &mut self,
        path: &str,
        directory: &OwnedFd,
        name: &str,
    ) -> Result<Option<Node>, RepositoryError> {
        let found = self.find(path, directory, name);
        self.budget.count(path, matches!(found, Ok(Found::Directory(_))))?;

        match found {
            Ok(Found::Directory(inner)) => {
                return Ok(Some(Node::Directory(self.dir(path, &inner)?)));
            }
            Ok(Found::File(stamp)) => {
                self.budget.add_bytes(path, stamp.size)?;
                return Ok(Some(Node::File(stamp)));
            }
            Ok(Found::Other) => {
                self.notes.push(format!("{path} is left out: it is neither a file nor a directory"))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.notes.push(dangling(path))
            }
            Err(error) => return Err(unreadable(self.root, path, &error)),
        }

        Ok(None)
    }

    /// Examines `name` in `directory`, which appears at `path`. A link is followed if the boundary
    /// allows it.
    fn find(&self, path: &str, directory: &OwnedFd, name: &str) -> io::Result<Found> {
        let mut found = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let mut target = None;
        if FileType::from_raw_mode(found.st_mode) == FileType::Symlink {
            let real = self.boundary.resolve(path)?;
            found = rustix::fs::lstat(&real)?;
            target = Some(real);
        }

        Ok(match (FileType::from_raw_mode(found.st_mode), target) {
            (FileType::RegularFile, _) => Found::File(Stamp::of(&found)),
            (FileType::Directory, Some(real)) => Found::Directory(open_real(&real)?.into()),
            (FileType::Directory, None) => {
                Found::Directory(open_in(directory, Path::new(name), OFlags::DIRECTORY)?)
            }
            _ => Found::Other,
        })
    }
}

enum Found {
    File(Stamp),
    Directory(OwnedFd),
    Other,
}

fn unreadable(root: &Path, path: &str, error: &io::Error) -> RepositoryError {
    if error.kind() == io::ErrorKind::Other {
        // The boundary has named the link and the remedy.
        return RepositoryError::Refused(error.to_string());
    }

    let remedy = if error.kind() == io::ErrorKind::PermissionDenied {
        let user = rustix::process::geteuid().as_raw();
        format!("allow it with `setfacl -R -m u:{user}:rX,d:u:{user}:rX {}`", root.display())
    } else {
        "check the path".to_owned()
    };

    RepositoryError::Refused(format!(
        "cannot read {}: {error}; {remedy}",
        root.join(path).display()
    ))
}
