//! Reads a directory of the host into git objects, without git.
//!
//! ```text
//!   Directory::scan ─▶ Scan ── hash ─▶ Hashed ── write_objects ─▶ input of Repository::write
//!                   metadata           ids                        the missing objects
//! ```
//!
//! Like Salt's `roots` backend, this includes files that git would ignore, nested clones and empty
//! directories. Symlinks are followed as far as [`crate::boundary`] allows, and are also listed
//! with the file modes. `.git` is left out silently. Sockets, pipes and devices are left out with a
//! note, and a dangling link gets a note, too.
//!
//! Any other path that cannot be published fails [`Directory::scan`], which serves Saltern's own
//! commands. [`Directory::scan_leaving_out`] records it instead (ADR 137).

use crate::boundary::{Boundary, LinkPolicy, open_in, open_real};
use crate::budget::{Budget, check_file_size, check_path};
use crate::draft::Draft;
use crate::engine::{ObjectInfo, Repository, RepositoryError};
use crate::layer::{dangling_link_note, from_root, link_loop_error};
use crate::stream::{copy_hashed, write_object};
use crate::view::join;
use rustix::fs::{AtFlags, Dir, FileType, OFlags, Stat};
use rustix::io::Errno;
use saltern_wire::codec::Encoded;
use saltern_wire::files::{
    Entry, EntryKind, LeftOut, Modes, ObjectId, ObjectKind, Root, Tree, check_name,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A directory of the host that is read as a file tree.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    /// The directory's path.
    pub path: PathBuf,
    /// Globs of the paths inside the directory that are left out.
    pub ignored: Vec<String>,
    /// The locations outside the directory to which its symlinks may lead.
    pub links: LinkPolicy,
    /// Real paths that are never read, even inside an allowed directory: a master's own keys and
    /// data.
    pub private: Vec<PathBuf>,
}

/// The names and metadata of everything in a directory. Two scans are equal if nothing changed
/// between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    top: Arc<Nodes>,
    /// The targets of the symlinks that `keep_symlinks` reproduces, by the link's path.
    links: Arc<BTreeMap<String, String>>,
    left_out: Arc<LeftOut>,
    /// One message for each path that has no content, such as a socket or a dangling link.
    pub notes: Vec<String>,
}

/// The git objects that represent a scanned directory. File contents are not loaded and stay on
/// disk.
pub struct Hashed {
    /// The ids of the directory's git tree and of its list of file modes.
    pub root: Root,
    objects: Objects,
}

/// The blob ids of files, by the metadata that the files had when they were hashed. A process may
/// store them, so that the next one reads only the files that have changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownIds(BTreeMap<FileFingerprint, ObjectId>);

impl Encoded for KnownIds {
    const KIND: u8 = 179;
}

/// The entries of one scanned directory, sorted by name.
type Nodes = Vec<(String, Node)>;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Node {
    File(FileFingerprint),
    Directory(Nodes),
}

/// The metadata by which a change to a file is detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct FileFingerprint {
    /// The device and inode numbers.
    inode: (u64, u64),
    /// The ctime, as seconds and nanoseconds.
    changed: (i64, i64),
    size: u64,
    mode: u32,
}

/// The git objects that are collected while a directory is hashed.
#[derive(Default)]
struct Objects {
    /// The objects that are built in memory: the trees and the list of modes.
    draft: Draft,
    modes: Modes,
    /// The path and fingerprint of a file with each blob's content.
    blobs: BTreeMap<ObjectId, (String, FileFingerprint)>,
    /// The blob id of each file, so that the next hashing can skip unchanged files.
    ids: KnownIds,
}

impl FileFingerprint {
    /// Takes the fingerprint from a `stat` result. The casts are needed because the field types
    /// differ between architectures.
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
    /// Returns whether the scan found no files and no directories.
    pub fn is_empty(&self) -> bool {
        self.top.is_empty() && self.left_out.0.is_empty()
    }

    /// Returns the paths that cannot be published.
    pub fn left_out(&self) -> &LeftOut {
        &self.left_out
    }

    /// Returns the size of each file in bytes, by its path.
    pub(crate) fn file_sizes(&self) -> BTreeMap<String, u64> {
        let mut sizes = BTreeMap::new();
        let mut pending = vec![(String::new(), &*self.top)];
        while let Some((dir, nodes)) = pending.pop() {
            for (name, node) in nodes {
                match node {
                    Node::File(file) => _ = sizes.insert(join(&dir, name), file.size),
                    Node::Directory(inner) => pending.push((join(&dir, name), inner)),
                }
            }
        }
        sizes
    }

    /// Returns whether a file's ctime is a whole second, as on a file system that stores no
    /// fractions. Two edits within one second may then look the same to a scan.
    pub fn has_coarse_timestamps(&self) -> bool {
        self.top.iter().any(|(_, node)| node.has_coarse_timestamp())
    }
}

impl Node {
    fn has_coarse_timestamp(&self) -> bool {
        match self {
            Self::File(fingerprint) => fingerprint.changed.1 == 0,
            Self::Directory(nodes) => nodes.iter().any(|(_, node)| node.has_coarse_timestamp()),
        }
    }
}

impl Hashed {
    /// Returns the ids of the files that last changed before the Unix time `seconds`. A file that
    /// has just changed may change again without getting another timestamp.
    pub fn ids_settled_before(&self, seconds: i64) -> KnownIds {
        let mut known = self.objects.ids.clone();
        known.0.retain(|fingerprint, _| fingerprint.changed.0 < seconds);
        known
    }

    /// Returns the size in bytes of the file with the blob `id`, or `None` if there is none.
    pub fn file_size(&self, id: ObjectId) -> Option<u64> {
        self.objects.blobs.get(&id).map(|(_, fingerprint)| fingerprint.size)
    }

    /// Stores all objects except the contents of files in `repository`, and returns the id of the
    /// commit that represents the directory. [`Directory::read_range`] reads the contents.
    ///
    /// Fails with the repository's error.
    pub fn store_structure(
        &self,
        repository: &dyn Repository,
    ) -> Result<ObjectId, RepositoryError> {
        self.objects.draft.store(repository)?;
        from_root(repository, self.root)
    }

    /// Returns the total size in bytes of the files among the objects `ids`.
    pub fn bytes_of(&self, ids: &[ObjectId]) -> u64 {
        ids.iter()
            .filter_map(|id| self.objects.blobs.get(id))
            .map(|(_, fingerprint)| fingerprint.size)
            .sum()
    }

    /// Returns the ids of all git objects of the directory.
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
    /// Reads the names and metadata of everything in the directory, but no file contents.
    ///
    /// Fails with `Refused` if a path is unreadable or invalid, a symlink is not allowed, or the
    /// tree exceeds a limit.
    pub fn scan(&self) -> Result<Scan, RepositoryError> {
        self.scan_with(None)
    }

    /// Does the same as [`Self::scan`], but leaves out each path that cannot be published.
    ///
    /// Fails with `Refused` if the directory itself is unreadable or private, the whole tree
    /// exceeds a limit, or reading fails for a reason that may pass.
    pub fn scan_leaving_out(&self) -> Result<Scan, RepositoryError> {
        self.scan_with(Some(LeftOut::default()))
    }

    /// Computes the git object ids of everything in `scan`. Files that have not changed since the
    /// earlier result `before` are not read again.
    ///
    /// Fails with `Refused` if a file is unreadable or private to the master, or has changed since
    /// the scan.
    pub fn hash(&self, scan: &Scan, before: Option<&Hashed>) -> Result<Hashed, RepositoryError> {
        self.hash_with(scan, before.map(|before| &before.objects.ids))
    }

    /// Does the work of [`Self::hash`], without reading the files whose ids are in `before`.
    pub fn hash_with(
        &self,
        scan: &Scan,
        before: Option<&KnownIds>,
    ) -> Result<Hashed, RepositoryError> {
        let mut objects = Objects::default();
        let files = self.hash_dir(&self.boundary()?, "", &scan.top, before, &mut objects)?.id;
        objects.modes.links.clone_from(&scan.links);
        objects.modes.left_out.clone_from(&scan.left_out);
        let modes = objects.draft.add_modes(&objects.modes)?;
        Ok(Hashed { root: Root { files, modes }, objects })
    }

    /// Reads the bytes `range` of the file with the blob `id` from the directory.
    ///
    /// Fails with `Missing` if `hashed` has no such file, with `Refused` if the file is unreadable
    /// or has changed, and with `Io` if `range` is not inside the file.
    pub fn read_range(
        &self,
        hashed: &Hashed,
        id: ObjectId,
        range: Range<u64>,
    ) -> Result<Vec<u8>, RepositoryError> {
        let (path, fingerprint) =
            hashed.objects.blobs.get(&id).ok_or(RepositoryError::Missing(id))?;
        self.read(&self.boundary()?, path, *fingerprint, |file| {
            let mut bytes = vec![0; range.end.saturating_sub(range.start) as usize];
            file.read_exact_at(&mut bytes, range.start)?;
            Ok(Some(bytes))
        })
    }

    /// Writes the objects `ids` to `out`, in the format that [`Repository::write`] reads.
    ///
    /// Fails with `Missing` if an id is not in `hashed`, with `Refused` if a file is unreadable or
    /// has changed, and with `Io` if writing fails.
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

            let (path, fingerprint) =
                hashed.objects.blobs.get(id).ok_or(RepositoryError::Missing(*id))?;
            out.write_all(ObjectKind::Blob.header(fingerprint.size).as_bytes())?;
            self.read(&boundary, path, *fingerprint, |file| {
                Ok(Some(io::copy(&mut file.take(fingerprint.size), out)?))
            })?;
        }

        Ok(out.flush()?)
    }

    /// Stores the `missing` git objects of `hashed` in `repository`, and returns the id of the
    /// commit that represents the directory.
    ///
    /// Fails with `Refused` if a file is unreadable or has changed, or with the repository's error.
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

            // A file that could not be sent explains the failure better than the truncated stream
            // does.
            match sender.join() {
                Ok(Err(refused @ RepositoryError::Refused(_))) => Err(refused),
                _ => stored,
            }
        })?;
        from_root(repository, hashed.root)
    }

    /// Reads up to `length` bytes of the file at `path`, which a scan has found.
    pub(crate) fn read_start(&self, path: &str, length: u64) -> Result<Vec<u8>, RepositoryError> {
        let file = self.boundary()?.open(path);
        let file = file.map_err(|error| unreadable(&self.path, path, &error))?;
        let mut content = Vec::new();
        file.take(length).read_to_end(&mut content)?;
        Ok(content)
    }

    /// Scans the directory. Without `left_out`, a path that cannot be published is an error.
    fn scan_with(&self, left_out: Option<LeftOut>) -> Result<Scan, RepositoryError> {
        let boundary = self.boundary()?;
        let read_error = |error| unreadable(&self.path, "", &error);
        let real = boundary.resolve("").map_err(read_error)?;
        if let Some(private) = self.private.iter().find(|private| real.starts_with(private)) {
            return Err(RepositoryError::Refused(format!(
                "cannot publish {}: all of {} is private to the master, because it has pillar, \
                 reaction files or keys; move those into a directory of their own",
                self.path.display(),
                private.display()
            )));
        }

        let directory = open_real(&real).map_err(read_error)?;
        let mut scanner = Scanner {
            root: self,
            boundary,
            budget: Budget::for_host()?,
            ancestors: Vec::new(),
            links: BTreeMap::new(),
            left_out,
            notes: Vec::new(),
        };
        let top = scanner.scan_dir("", &real, &directory.into())?;
        scanner.notes.sort();
        Ok(Scan {
            top: Arc::new(top),
            links: Arc::new(scanner.links),
            left_out: Arc::new(scanner.left_out.unwrap_or_default()),
            notes: scanner.notes,
        })
    }

    /// Fails with the kind `Other` if `real`, the real path of `path`, is private.
    fn require_public(&self, path: &str, real: &Path) -> io::Result<()> {
        if self.private.iter().any(|private| real.starts_with(private)) {
            return Err(io::Error::other(format!(
                "{path} resolves to {}, which is private to the master; move it, or exclude it \
                 with file_ignore_glob",
                real.display()
            )));
        }
        Ok(())
    }

    fn boundary(&self) -> Result<Boundary<'_>, RepositoryError> {
        Boundary::new(&self.path, &self.links, &self.ignored)
            .map_err(|error| unreadable(&self.path, "", &error))
    }

    /// Hashes the scanned directory at `dir` recursively, adds its objects to `objects`, and
    /// returns its tree entry.
    fn hash_dir(
        &self,
        boundary: &Boundary<'_>,
        dir: &str,
        nodes: &Nodes,
        before: Option<&KnownIds>,
        objects: &mut Objects,
    ) -> Result<Entry, RepositoryError> {
        let mut tree = Tree::default();
        for (name, node) in nodes {
            let path = join(dir, name);
            let entry = match node {
                Node::Directory(nodes) => self.hash_dir(boundary, &path, nodes, before, objects)?,
                Node::File(fingerprint) => {
                    self.hash_file(boundary, path, *fingerprint, before, objects)?
                }
            };
            tree.entries.insert(name.clone(), entry);
        }
        objects.draft.add_dir(&tree)
    }

    /// Hashes one file, unless the earlier result `before` has its git object id already. Records
    /// it in `objects` and returns its tree entry.
    fn hash_file(
        &self,
        boundary: &Boundary<'_>,
        path: String,
        fingerprint: FileFingerprint,
        before: Option<&KnownIds>,
        objects: &mut Objects,
    ) -> Result<Entry, RepositoryError> {
        let info = ObjectInfo { kind: ObjectKind::Blob, size: fingerprint.size };
        let id = match before.and_then(|before| before.0.get(&fingerprint)) {
            Some(id) => *id,
            None => self.read(boundary, &path, fingerprint, |file| {
                copy_hashed(info, file, &mut io::sink())
            })?,
        };

        // Git only stores the executable bit, so any other mode goes into the list of modes.
        let kind =
            if fingerprint.mode & 0o100 == 0 { EntryKind::File } else { EntryKind::Executable };
        if fingerprint.mode != kind.default_mode() {
            objects.modes.permissions.insert(path.clone(), fingerprint.mode);
        }

        objects.ids.0.insert(fingerprint, id);
        objects.blobs.insert(id, (path, fingerprint));
        Ok(Entry { kind, id })
    }

    /// Opens the scanned file at `path` and calls `read` on it. Fails if the file's metadata
    /// differs from `fingerprint` before or after the call, or if `read` returns `None`.
    ///
    /// The path is checked against `boundary` again, because symlinks may have changed since the
    /// scan.
    fn read<T>(
        &self,
        boundary: &Boundary<'_>,
        path: &str,
        fingerprint: FileFingerprint,
        read: impl FnOnce(&mut File) -> Result<Option<T>, RepositoryError>,
    ) -> Result<T, RepositoryError> {
        let read_error = |error: io::Error| unreadable(&self.path, path, &error);
        let real = boundary.resolve(path).map_err(read_error)?;
        self.require_public(path, &real).map_err(read_error)?;

        // Compare the metadata before and after reading, so that a half-written file is never used.
        let mut file = open_real(&real).map_err(read_error)?;
        let is_unchanged = |file: &File| {
            rustix::fs::fstat(file).is_ok_and(|stat| FileFingerprint::of(&stat) == fingerprint)
        };
        let value = if is_unchanged(&file) {
            read(&mut file).map_err(|error| error.with_path(path))?
        } else {
            None
        };

        match value {
            Some(value) if is_unchanged(&file) => Ok(value),
            _ => Err(RepositoryError::Refused(format!(
                "{path} changed while it was being read; try again"
            ))),
        }
    }
}

/// A directory scan in progress. It lists directories through file descriptors, so that a swapped
/// symlink cannot make it list a different directory.
struct Scanner<'a> {
    root: &'a Directory,
    boundary: Boundary<'a>,
    budget: Budget,
    /// The inodes of the current directory and its ancestors, for detecting symlink loops.
    ancestors: Vec<(u64, u64)>,
    /// The targets of the symlinks that `keep_symlinks` reproduces, by the link's path.
    links: BTreeMap<String, String>,
    /// The paths that cannot be published, or `None` if the first one fails the scan.
    left_out: Option<LeftOut>,
    notes: Vec<String>,
}

impl Scanner<'_> {
    /// Scans `directory`, which appears at `path` in the tree, recursively. Returns its entries
    /// sorted by name. `real` is its real path.
    fn scan_dir(
        &mut self,
        path: &str,
        real: &Path,
        directory: &OwnedFd,
    ) -> Result<Nodes, RepositoryError> {
        let root = &self.root.path;
        let read_error = |error: Errno| unreadable(root, path, &error.into());
        let inode = FileFingerprint::of(&rustix::fs::fstat(directory).map_err(read_error)?).inode;

        self.ancestors.push(inode);
        let mut nodes = Nodes::new();
        for entry in Dir::read_from(directory).map_err(read_error)? {
            self.budget.step()?;
            let entry = entry.map_err(read_error)?;
            let name = entry.file_name().to_bytes();
            let child_path = join(path, &String::from_utf8_lossy(name));
            if matches!(name, b"." | b".." | b".git") || self.boundary.ignores(&child_path) {
                continue;
            }

            let name =
                check_name(name).map_err(|error| RepositoryError::from(error).with_path(path));
            let name = match check_path(&child_path).and(name) {
                Ok(name) => name,
                Err(error) => {
                    self.leave_out(&child_path, error)?;
                    continue;
                }
            };
            if let Some(node) = self.scan_entry(&child_path, real.join(name), directory, name)? {
                nodes.push((name.to_owned(), node));
            }
        }

        self.ancestors.pop();

        nodes.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
        nodes.shrink_to_fit();
        Ok(nodes)
    }

    /// Scans the entry `name` of `directory`, which appears at `path` in the tree and is at
    /// `location` on the host. Returns `None` if the entry has no content or is left out.
    fn scan_entry(
        &mut self,
        path: &str,
        location: PathBuf,
        directory: &OwnedFd,
        name: &str,
    ) -> Result<Option<Node>, RepositoryError> {
        let examined = self.examine(path, location, directory, name);
        self.budget.charge_entry(path, matches!(examined, Ok(ExaminedEntry::Directory(..))))?;
        if let Some(target) = self.links.get(path) {
            self.budget.charge_path(target)?;
        }

        match examined {
            Ok(ExaminedEntry::Directory(real, inner)) => {
                return Ok(Some(Node::Directory(self.scan_dir(path, &real, &inner)?)));
            }
            Ok(ExaminedEntry::File(fingerprint)) => {
                self.budget.add_bytes(path, fingerprint.size)?;
                return Ok(Some(Node::File(fingerprint)));
            }
            Ok(ExaminedEntry::Other) => {
                self.links.remove(path);
                self.notes.push(format!(
                    "{path} was skipped because it is neither a regular file nor a directory"
                ));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.notes.push(dangling_link_note(path))
            }
            Err(error) if is_lasting(&error) => {
                self.leave_out(path, unreadable(&self.root.path, path, &error))?;
            }
            Err(error) => return Err(unreadable(&self.root.path, path, &error)),
        }

        Ok(None)
    }

    /// Leaves `path` out for `reason`. Fails with that reason if this scan leaves nothing out.
    fn leave_out(&mut self, path: &str, reason: RepositoryError) -> Result<(), RepositoryError> {
        let Some(left_out) = &mut self.left_out else { return Err(reason) };
        self.links.remove(path);
        self.budget.leave_out(left_out, path, &reason)
    }

    /// Examines `name` in `directory`, which appears at `path` in the tree. A symlink is followed
    /// if it leads to an allowed location, and is added to the list of links.
    ///
    /// Fails with the kind `Other` if a rule or a limit forbids the entry.
    fn examine(
        &mut self,
        path: &str,
        location: PathBuf,
        directory: &OwnedFd,
        name: &str,
    ) -> io::Result<ExaminedEntry> {
        let mut stat = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let mut target = None;
        if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink {
            if let Some(kept) = self.boundary.kept_link(path) {
                self.links.insert(path.to_owned(), kept);
            }
            let real = self.boundary.resolve(path)?;
            stat = rustix::fs::lstat(&real)?;
            target = Some(real);
        }

        self.root.require_public(path, target.as_ref().unwrap_or(&location))?;

        let fingerprint = FileFingerprint::of(&stat);
        let open = |flags| match &target {
            Some(real) => open_real(real).map(OwnedFd::from),
            None => open_in(directory, Path::new(name), flags),
        };
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => {
                check_file_size(path, fingerprint.size).map_err(io::Error::other)?;

                // Test that the file can be opened, but only if it is not readable by everyone.
                // Opening every file would make each scan much slower.
                if fingerprint.mode & 0o444 != 0o444 {
                    open(OFlags::NONBLOCK | OFlags::NOCTTY)?;
                }
                Ok(ExaminedEntry::File(fingerprint))
            }
            FileType::Directory => {
                // Looking up `.` also tests the permission to search the directory.
                let inner = open(OFlags::DIRECTORY)?;
                let opened = rustix::fs::statat(&inner, ".", AtFlags::empty())?;
                if self.ancestors.contains(&FileFingerprint::of(&opened).inode) {
                    return Err(io::Error::other(link_loop_error(path)));
                }
                Ok(ExaminedEntry::Directory(target.unwrap_or(location), inner))
            }
            FileType::Symlink
            | FileType::Fifo
            | FileType::Socket
            | FileType::CharacterDevice
            | FileType::BlockDevice
            | FileType::Unknown => Ok(ExaminedEntry::Other),
        }
    }
}

/// The type of a directory entry, after following a symlink.
enum ExaminedEntry {
    File(FileFingerprint),
    /// An open directory, with its real path.
    Directory(PathBuf, OwnedFd),
    Other,
}

/// Returns whether `error` will persist until someone changes the entry, as a denied permission
/// does. Only then may the path be left out. A temporary error, such as a lack of file descriptors,
/// must not take files away from the minions.
fn is_lasting(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::Other | io::ErrorKind::PermissionDenied)
        || matches!(Errno::from_io_error(error), Some(Errno::LOOP | Errno::NOTDIR))
}

/// Converts an `error` from reading `path` below `root` into a `Refused` error that suggests a
/// remedy.
fn unreadable(root: &Path, path: &str, error: &io::Error) -> RepositoryError {
    if error.kind() == io::ErrorKind::Other {
        // The message already names the path and the remedy.
        return RepositoryError::Refused(error.to_string());
    }

    let remedy = if error.kind() == io::ErrorKind::PermissionDenied {
        let user = rustix::process::geteuid().as_raw();
        format!(
            "grant read access with `setfacl -R -m u:{user}:rX,d:u:{user}:rX {}`",
            root.display()
        )
    } else {
        "check the path".to_owned()
    };

    RepositoryError::Refused(format!(
        "cannot read {}: {error}; {remedy}",
        root.join(path).display()
    ))
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "repository-known-ids" => KnownIds);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a scan of one file in a subdirectory, whose ctime has these `nanoseconds`.
    fn scan_with(nanoseconds: i64) -> Scan {
        let file = FileFingerprint { inode: (1, 2), changed: (9, nanoseconds), size: 1, mode: 0 };
        let dir = Node::Directory(vec![("init.sls".into(), Node::File(file))]);
        Scan {
            top: Arc::new(vec![("web".into(), dir)]),
            links: Arc::default(),
            left_out: Arc::default(),
            notes: Vec::new(),
        }
    }

    #[test]
    fn only_timestamps_without_a_fraction_are_coarse() {
        assert!(scan_with(0).has_coarse_timestamps());
        assert!(!scan_with(4_000_000).has_coarse_timestamps());
    }
}
