//! Reads a folder of the host into git objects, without git.
//!
//! ```text
//!   Folder::scan ─▶ Scan ── hash ─▶ Hashed ── write_objects ─▶ a stream for Repository::write
//!                   metadata        ids                        what the repository lacks
//! ```
//!
//! As Salt's `roots` does, it follows links and takes ignored files, nested clones and empty folders. It leaves out `.git`,
//! and with a note dangling links, sockets, pipes and devices.

use crate::draft::Draft;
use crate::engine::{Info, Repository, RepositoryError};
use crate::layer::{circle, dangling, from_root};
use crate::limits::Tally;
use crate::stream::{copy_hashed, write_object};
use crate::view::join;
use rustix::fs::{Mode, OFlags};
use saltern_wire::files::{Entry, EntryKind, Modes, ObjectId, ObjectKind, Root, Tree, check_name};
use saltern_wire::target::Glob;
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, BufWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A folder to read.
#[derive(Debug, Clone, Default)]
pub struct Folder {
    /// Where it is.
    pub path: PathBuf,
    /// Globs of paths inside it that are left out.
    pub ignored: Vec<String>,
    /// Real paths that must not be read, wherever a link leads: a master's own keys and data.
    pub private: Vec<PathBuf>,
}

/// The metadata of all that is in a folder. Two are equal if nothing changed between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    top: Nodes,
    /// What was left out, and why.
    pub notes: Vec<String>,
}

/// The objects of a folder. The content of files stays on disk.
pub struct Hashed {
    /// Its tree and its list of modes.
    pub root: Root,
    objects: Objects,
}

type Nodes = BTreeMap<String, Node>;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Node {
    File(Stamp),
    Folder(Nodes),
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
    fn of(file: &Metadata) -> Self {
        let changed = (file.ctime(), file.ctime_nsec());
        Self { inode: (file.dev(), file.ino()), changed, size: file.len(), mode: file.mode() & 0o7777 }
    }
}

impl Scan {
    /// Whether it found neither a file nor a folder.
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
        draft.objects.keys().filter(|id| !blobs.contains_key(id)).chain(blobs.keys()).copied().collect()
    }
}

impl Folder {
    /// Reads names and metadata, and holds them to the limits.
    pub fn scan(&self) -> Result<Scan, RepositoryError> {
        let ignored = self.ignored.iter().map(|glob| Glob::new(glob)).collect();
        let mut walk = Walk { root: &self.path, ignored, tally: Tally::default(), open: Vec::new(), notes: Vec::new() };
        let top = walk.folder("")?;
        walk.notes.sort();
        Ok(Scan { top, notes: walk.notes })
    }

    /// Computes the ids of what `scan` found. Files that are as they were `before` are not read.
    pub fn hash(&self, scan: &Scan, before: Option<&Hashed>) -> Result<Hashed, RepositoryError> {
        let mut objects = Objects::default();
        let files = self.hash_folder("", &scan.top, before, &mut objects)?.id;
        let modes = if objects.modes.0.is_empty() { None } else { Some(objects.draft.add(objects.modes.to_object())?) };
        Ok(Hashed { root: Root { files, modes }, objects })
    }

    /// Writes the objects `ids` as [`Repository::write`] reads them.
    pub fn write_objects(&self, hashed: &Hashed, ids: &[ObjectId], out: &mut dyn Write) -> Result<(), RepositoryError> {
        for id in ids {
            if let Some(object) = hashed.objects.draft.objects.get(id) {
                write_object(object, out)?;
                continue;
            }
            let (path, stamp) = hashed.objects.blobs.get(id).ok_or(RepositoryError::Missing(*id))?;
            out.write_all(ObjectKind::Blob.header(stamp.size).as_bytes())?;
            self.read(path, *stamp, |file| Ok(Some(io::copy(&mut file.take(stamp.size), out)?)))?;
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
            let sender = scope.spawn(|| self.write_objects(hashed, missing, &mut BufWriter::new(writer)));
            let stored = repository.write(missing.len() as u32, &mut reader);
            drop(reader);
            match sender.join() {
                Ok(Err(refused @ RepositoryError::Refused(_))) => Err(refused),
                _ => stored,
            }
        })?;
        from_root(repository, hashed.root)
    }

    fn hash_folder(
        &self,
        folder: &str,
        nodes: &Nodes,
        before: Option<&Hashed>,
        objects: &mut Objects,
    ) -> Result<Entry, RepositoryError> {
        let mut tree = Tree::default();
        for (name, node) in nodes {
            let path = join(folder, name);
            let entry = match node {
                Node::Folder(nodes) => self.hash_folder(&path, nodes, before, objects)?,
                Node::File(stamp) => self.hash_file(path, *stamp, before, objects)?,
            };
            tree.entries.insert(name.clone(), entry);
        }
        objects.draft.folder(&tree)
    }

    fn hash_file(
        &self,
        path: String,
        stamp: Stamp,
        before: Option<&Hashed>,
        objects: &mut Objects,
    ) -> Result<Entry, RepositoryError> {
        let info = Info { kind: ObjectKind::Blob, size: stamp.size };
        let id = match before.and_then(|before| before.objects.ids.get(&stamp)) {
            Some(id) => *id,
            None => self.read(&path, stamp, |file| copy_hashed(info, file, &mut io::sink()))?,
        };
        let kind = if stamp.mode & 0o100 == 0 { EntryKind::File } else { EntryKind::Executable };
        if stamp.mode != kind.default_mode() {
            objects.modes.0.insert(path.clone(), stamp.mode);
        }
        objects.ids.insert(stamp, id);
        objects.blobs.insert(id, (path, stamp));
        Ok(Entry { kind, id })
    }

    /// Has `read` read the file that was scanned. The checks are made on the open file, because links can change.
    fn read<T>(
        &self,
        path: &str,
        stamp: Stamp,
        read: impl FnOnce(&mut File) -> Result<Option<T>, RepositoryError>,
    ) -> Result<T, RepositoryError> {
        let opened = rustix::fs::open(self.path.join(path), OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty());
        let mut file = File::from(opened.map_err(|error| unreadable(&self.path, path, &error.into()))?);
        if !self.private.is_empty() {
            let real = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
            if self.private.iter().any(|private| real.starts_with(private)) {
                let message = format!(
                    "{path} is {}, which is private to the master: remove it, or name it in file_ignore_glob",
                    real.display()
                );
                return Err(RepositoryError::Refused(message));
            }
        }
        match read(&mut file).map_err(|error| error.at(path))? {
            Some(value) if Stamp::of(&file.metadata()?) == stamp => Ok(value),
            _ => Err(RepositoryError::Refused(format!("{path} changed while it was read: try again"))),
        }
    }
}

struct Walk<'a> {
    root: &'a Path,
    ignored: Vec<Glob>,
    tally: Tally,
    /// The inodes of the folders that are being walked.
    open: Vec<(u64, u64)>,
    notes: Vec<String>,
}

impl Walk<'_> {
    fn folder(&mut self, path: &str) -> Result<Nodes, RepositoryError> {
        let root = self.root;
        let failed = |error| unreadable(root, path, &error);
        let inode = Stamp::of(&fs::metadata(root.join(path)).map_err(failed)?).inode;
        if self.open.contains(&inode) {
            return Err(circle(path));
        }
        self.open.push(inode);
        let mut nodes = Nodes::new();
        for entry in fs::read_dir(root.join(path)).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            let inner = join(path, &name.to_string_lossy());
            if name == ".git" || self.ignored.iter().any(|glob| glob.matches(&inner)) {
                continue;
            }
            let name = check_name(name.as_bytes()).map_err(|error| RepositoryError::from(error).at(path))?;
            nodes.extend(self.node(&inner)?.map(|node| (name.to_owned(), node)));
        }
        self.open.pop();
        Ok(nodes)
    }

    fn node(&mut self, path: &str) -> Result<Option<Node>, RepositoryError> {
        let found = fs::metadata(self.root.join(path));
        self.tally.count(path, found.as_ref().is_ok_and(Metadata::is_dir))?;
        match found {
            Ok(found) if found.is_dir() => return Ok(Some(Node::Folder(self.folder(path)?))),
            Ok(found) if found.is_file() => {
                self.tally.add_bytes(path, found.len())?;
                return Ok(Some(Node::File(Stamp::of(&found))));
            }
            Ok(_) => self.notes.push(format!("{path} is left out: it is neither a file nor a folder")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.notes.push(dangling(path)),
            Err(error) => return Err(unreadable(self.root, path, &error)),
        }
        Ok(None)
    }
}

fn unreadable(root: &Path, path: &str, error: &io::Error) -> RepositoryError {
    let remedy = if error.kind() == io::ErrorKind::PermissionDenied {
        let user = rustix::process::geteuid().as_raw();
        format!("allow it with `setfacl -R -m u:{user}:rX,d:u:{user}:rX {}`", root.display())
    } else {
        "check the path".to_owned()
    };
    RepositoryError::Refused(format!("cannot read {}: {error}; {remedy}", root.join(path).display()))
}
