//! Serves the caller's `file_roots` and `gitfs_remotes` as revisions, which hosts read and cache as
//! they do a master's.
//!
//! Only the directories and the commits are held in memory. The content of a file is read from its
//! place when a host asks for it, and must still be as it was hashed. The hashes are remembered
//! between commands, so an unchanged tree costs one `stat` for each file. Every function here may
//! block.

use super::git::TreeRemotes;
use saltern_repository::boundary::LinkPolicy;
use saltern_repository::dir::{Directory, Hashed, KnownIds};
use saltern_repository::{
    MemoryRepository, Repository, RepositoryError, ResponseRanges, ServedRevision, View, layer,
    overlay, remote,
};
use saltern_system::atomic_file::AtomicFile;
use saltern_system::clock::SystemClock;
use saltern_system::stdio::print_warning;
use saltern_wire::fetch::{ObjectPart, ObjectReadRequest, Revisions};
use saltern_wire::files::{Environment, ObjectId, ObjectKind};
use saltern_wire::io::Clock;
use saltern_wire::migration::Roots;
use saltern_wire::target::NodeGroups;
use saltern_wire::{Map, decode, encode};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The age in seconds from which the hash of a file is remembered. It exceeds the resolution of the
/// timestamps of every common file system.
const SETTLED_SECONDS: i64 = 3;

/// The directories of the state tree, and the rules for reading them.
#[derive(Clone)]
pub(super) struct FileRoots {
    pub roots: Roots,
    pub link_targets: Vec<PathBuf>,
    /// The globs of the paths that are left out.
    pub ignored: Vec<String>,
    /// The directories of the pillar tree, which are never served.
    pub pillar_dirs: Vec<PathBuf>,
    /// Further paths that are never served.
    pub private: Vec<PathBuf>,
    /// The options for rendering, and the node groups.
    pub options: Map,
    /// The directory in which hashes are remembered, if there is one.
    pub cache_dir: Option<PathBuf>,
    pub remotes: Arc<TreeRemotes>,
    /// Whether the files of `remotes` win over those of `roots`.
    pub remotes_first: bool,
    /// The error with which every file request fails, or `None` if files can be served.
    pub refusal: Option<String>,
}

/// One revision of each environment of the state tree.
pub(super) struct ServedFiles {
    pub revisions: Revisions,
    /// All objects except the contents of files.
    structure: Arc<MemoryRepository>,
    /// The revisions by commit id. The commits of single directories are not among them.
    served: BTreeMap<ObjectId, ServedRevision>,
    directories: Vec<(Directory, Hashed)>,
    /// Placeholder revisions for the environments that lack the files of a remote, each with the
    /// reason. Reading one fails, so that a host cannot mistake the environment for an empty one.
    failed: BTreeMap<ObjectId, String>,
}

impl ServedFiles {
    /// Makes the revisions of `roots`.
    ///
    /// Fails if a file is unreadable, a link leads out of the tree, or the tree exceeds a limit.
    /// Also fails with the `refusal`, or if a remote has no checkout.
    pub(super) fn scan(mut roots: FileRoots) -> Result<Self, RepositoryError> {
        if let Some(reason) = roots.refusal.take() {
            return Err(RepositoryError::Refused(reason));
        }

        let checkouts = roots.remotes.check_out()?;
        roots.roots = remote::overlay(&roots.roots, &checkouts, roots.remotes_first);
        let mut wrappers = roots.roots.values().flatten().map(|dir| dir.join("_wrapper"));
        if let Some(dir) = wrappers.find(|dir| dir.is_dir()) {
            print_warning(format_args!("the modules in {} are not run", dir.display()));
        }

        let mut options = roots.options.clone();
        let nodegroups = options.shift_remove("nodegroups").unwrap_or_default();
        let nodegroups = NodeGroups::from(nodegroups.as_object().cloned().unwrap_or_default());
        let mut files = Self {
            revisions: Revisions { nodegroups, options, ..Revisions::default() },
            structure: Arc::default(),
            served: BTreeMap::new(),
            directories: Vec::new(),
            failed: BTreeMap::new(),
        };

        for (name, paths) in &roots.roots {
            let mut layers = Vec::new();
            for path in paths.iter().filter(|path| !matches!(path.try_exists(), Ok(false))) {
                let directory = roots.directory(path)?;
                let hashed = hash(&directory, roots.cache_dir.as_deref())?;
                layers.push(hashed.store_structure(&*files.structure)?);
                files.directories.push((directory, hashed));
            }
            if layers.is_empty() {
                layers.push(layer::from_files(&*files.structure, &[])?);
            }

            let commit = overlay(&*files.structure, &layers)?;
            let revision = ServedRevision::open(files.structure.clone(), commit, Arc::default())?;
            files.served.insert(commit, revision);
            files.revisions.files.insert(Environment::new(name.as_str())?, commit);
        }

        for (name, error) in checkouts.iter().flat_map(|checkout| &checkout.failed) {
            let revision = ObjectId::of(ObjectKind::Blob, name.as_bytes())?;
            files.failed.insert(revision, error.to_string());
            files.revisions.files.insert(Environment::new(name.as_str())?, revision);
        }
        Ok(files)
    }

    /// Returns one part for each object of `read`, until the requested length is used up. A length
    /// of zero returns the sizes of all objects.
    ///
    /// Fails if the request is invalid, or if a file has changed since the scan.
    pub(super) fn read(
        &self,
        read: &ObjectReadRequest,
    ) -> Result<Vec<ObjectPart>, RepositoryError> {
        if let Some(reason) = self.failed.get(&read.revision) {
            return Err(RepositoryError::Refused(reason.clone()));
        }

        let mut ranges = ResponseRanges::of(read)?;
        let revision = self.served.get(&read.revision).ok_or_else(|| {
            RepositoryError::Refused(format!("{} is not a revision of file_roots", read.revision))
        })?;

        let mut parts = Vec::new();
        for name in &read.objects {
            parts.push(self.part(revision.resolve(name)?, &mut ranges)?);
            if read.length > 0 && ranges.remaining_bytes() == 0 {
                break;
            }
        }
        Ok(parts)
    }

    /// Returns the path and the content of each file in `_modules` and `_utils` of `base`.
    ///
    /// Fails if a file has changed since the scan.
    pub(super) fn custom_modules(&self) -> Result<Vec<(String, Vec<u8>)>, RepositoryError> {
        let base = self.revisions.files.get(&Environment::base());
        let Some(commit) = base.filter(|commit| self.served.contains_key(*commit)) else {
            return Ok(Vec::new());
        };

        let view = View::open(self.structure.clone(), *commit)?;
        let mut files = Vec::new();
        for (path, entry) in view.list("_modules")?.into_iter().chain(view.list("_utils")?) {
            let mut directories = self.directories.iter();
            let found = directories.find_map(|(directory, hashed)| {
                Some(directory.read_range(hashed, entry.id, 0..hashed.file_size(entry.id)?))
            });
            files.extend(found.transpose()?.map(|content| (path, content)));
        }
        Ok(files)
    }

    /// Reads the next of the `ranges` from the object `id`.
    fn part(
        &self,
        id: ObjectId,
        ranges: &mut ResponseRanges,
    ) -> Result<ObjectPart, RepositoryError> {
        for (directory, hashed) in &self.directories {
            let Some(size) = hashed.file_size(id) else { continue };
            let range = ranges.take(size);
            let body = if range.is_empty() {
                Vec::new()
            } else {
                directory.read_range(hashed, id, range)?
            };
            return Ok(ObjectPart { size, body });
        }

        let content = self.structure.read(id)?.content;
        let size = content.len() as u64;
        let range = ranges.take(size);
        Ok(ObjectPart { size, body: content[range.start as usize..range.end as usize].to_vec() })
    }
}

impl FileRoots {
    /// Returns the rules for reading the root `path`. They leave out the private paths inside it,
    /// and refuse links to private paths elsewhere.
    ///
    /// Fails if `path` is also a directory of the pillar tree.
    fn directory(&self, path: &Path) -> Result<Directory, RepositoryError> {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.into());
        let root = real(path);
        if self.pillar_dirs.iter().any(|dir| real(dir) == root) {
            return Err(RepositoryError::Refused(format!(
                "{} is in both file_roots and pillar_roots, so every host could read the pillar of \
                 all hosts; move the pillar into a directory of its own",
                path.display()
            )));
        }

        // A private directory that contains the root does not hide it, because the operator has
        // named the root.
        let private = self.private.iter().chain(&self.pillar_dirs).map(|path| real(path));
        let private: Vec<PathBuf> = private.filter(|path| !root.starts_with(path)).collect();
        let inside = private.iter().filter_map(|path| path.strip_prefix(&root).ok());
        let ignored = self.ignored.iter().cloned().chain(inside.map(literal_glob)).collect();

        let links = LinkPolicy {
            roots: self.roots.values().flatten().cloned().collect(),
            targets: self.link_targets.clone(),
            option: "file_link_targets",
        };
        Ok(Directory { path: path.into(), ignored, links, private })
    }
}

/// Returns the glob that matches only `path`.
fn literal_glob(path: &Path) -> String {
    let escape = |character: char| match character {
        '*' | '?' | '[' => format!("[{character}]"),
        _ => character.to_string(),
    };
    path.to_string_lossy().chars().map(escape).collect()
}

/// Hashes `directory`, with the help of the ids that an earlier command has left in `cache_dir`.
fn hash(directory: &Directory, cache_dir: Option<&Path>) -> Result<Hashed, RepositoryError> {
    // Other rules may forbid a file that was hashed before, so they get a file of their own.
    let rules = format!("{:?}", (&directory.path, &directory.private));
    let name = hex::encode(&Sha256::digest(rules)[..16]);
    let cache_file = cache_dir.map(|dir| dir.join("file-ids").join(name));
    let load = |file: &PathBuf| decode::<KnownIds>(&fs::read(file).ok()?).ok();
    let known = cache_file.as_ref().and_then(load).unwrap_or_default();

    let now_seconds = (SystemClock::new().wall_unix_micros() / 1_000_000).cast_signed();
    let hashed = directory.hash_with(&directory.scan()?, Some(&known))?;

    let settled = hashed.ids_settled_before(now_seconds - SETTLED_SECONDS);
    if let Some(file) = cache_file.filter(|_| settled != known)
        && let Err(error) = replace_file(&file, &encode(&settled))
    {
        tracing::debug!(%error, "cannot remember the hashes of files in {}", file.display());
    }
    Ok(hashed)
}

/// Replaces the file `path` in one step, so that a concurrent command never reads half of it.
fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut new = AtomicFile::random_in(dir)?;
    new.write_all(content)?;
    new.commit_unsynced(path)?;
    Ok(())
}
