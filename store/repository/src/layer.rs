//! Creates and checks layers.
//!
//! A layer is a git commit with the files that one source contributes to an environment. It has the
//! same format as a revision: its tree has no symlinks or submodules, and its list of modes says
//! which paths were symlinks.

use crate::boundary::LINKS_MAX;
use crate::budget::{Budget, check_path};
use crate::draft::Draft;
use crate::engine::{Repository, RepositoryError};
use crate::overlay::overlay;
use crate::view::{Listing, View, join, read_commit, read_modes, read_root};
use saltern_wire::files::{
    Entry, EntryKind, FormatError, Modes, Object, ObjectId, ObjectKind, Root, Tree, entries_below,
    split_path,
};
use saltern_wire::limits::PATH_BYTES_MAX;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of file sizes that are requested from the repository between two checks of a tree
/// walk's deadline.
const SIZES_PER_REQUEST: usize = 80;

/// The options for importing a user's git commit as a layer (one source's files in an environment).
#[derive(Debug, Clone, Copy, Default)]
pub struct ImportOptions<'a> {
    /// The directory of the commit that is served: Salt's `root`.
    pub root: &'a str,
    /// The path at which the files appear in the environment: Salt's `mountpoint`.
    pub mountpoint: &'a str,
    /// Whether the user's commit becomes the parent of the imported commit, so that it is retained
    /// with its history.
    pub keeps_history: bool,
    /// The git tree of each submodule that was fetched, by its path in the commit. The other
    /// submodules are left out. With `None`, a submodule is refused.
    pub submodules: Option<&'a BTreeMap<String, ObjectId>>,
    /// Whether a bad link, name or path is left out, instead of refusing the commit (ADR 137).
    pub is_tolerant: bool,
}

/// A submodule that a layer needs, and whose content was not available.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingSubmodule {
    /// The commit of the submodule's repository.
    pub commit: ObjectId,
    /// The paths in the layer that were left out: the submodule itself, or links into it.
    pub left_out: Vec<String>,
}

/// The result of importing a git commit as a layer (one source's files in an environment).
#[derive(Debug)]
pub struct Imported {
    /// The id of the new commit with the imported files.
    pub layer: ObjectId,
    /// One message for each broken link.
    pub notes: Vec<String>,
    /// The size of the objects that were added to the repository, in bytes.
    pub stored_bytes: u64,
    /// The submodules that were left out, by their paths in the commit.
    pub missing: BTreeMap<String, MissingSubmodule>,
}

/// Stores the files of a user's `commit` as a layer, which is a commit with one source's files in
/// an environment. Each symlink is replaced with its target, and is recorded in the layer's modes.
/// One resource budget covers the whole walk, including the link targets.
///
/// Fails with `Refused` if `import.root` is not a directory, a link loops or leaves the repository,
/// a submodule is not allowed, or a limit is exceeded. Also fails if an object cannot be read or
/// stored.
pub fn from_commit(
    repository: &Arc<dyn Repository>,
    commit: ObjectId,
    import: ImportOptions<'_>,
) -> Result<Imported, RepositoryError> {
    let root = Root { files: read_commit(&**repository, commit)?.tree, modes: None };
    let view = View::from_root(Arc::clone(repository), root);
    let budget = Budget::for_repository(&**repository)?;
    let mut importer = Importer {
        view,
        draft: Draft::default(),
        budget,
        ancestors: Vec::new(),
        mountpoint: split_path(import.mountpoint)?.join("/"),
        modes: Modes::default(),
        notes: Vec::new(),
        submodules: import.submodules,
        is_tolerant: import.is_tolerant,
        missing: BTreeMap::new(),
    };

    // Copy the directory that is served.
    let mut top = match importer.resolve(import.root)? {
        Resolved::Found(real, entry) if entry.kind == EntryKind::Directory => {
            importer.import_dir("", &real, entry)?
        }
        Resolved::Found(real, entry) if entry.kind == EntryKind::Submodule => {
            importer.skip_submodule("", &real, entry.id)?;
            importer.draft.add_dir(&Tree::default())?
        }
        Resolved::Forbidden(error) => return Err(error),
        Resolved::Found(..) | Resolved::Absent => {
            return Err(RepositoryError::Refused(format!(
                "directory {:?} not found in the git repository; correct the remote's `root` \
                 option",
                import.root
            )));
        }
    };

    // Wrap it in the directories of the mountpoint.
    top = nest(&mut importer.draft, import.mountpoint, top)?;

    // The user's commit becomes the layer's parent only if its history is to be kept.
    let layer = importer.draft.add_commit(
        top.id,
        &importer.modes,
        Vec::from_iter(import.keeps_history.then_some(commit)),
    )?;
    let stored_bytes = importer.draft.store(&**repository)?;
    Ok(Imported { layer, notes: importer.notes, stored_bytes, missing: importer.missing })
}

/// Stores a layer that has the files of `layer`, and also what the layer `previous` has at `paths`.
/// Returns its id.
///
/// Fails if a path is invalid, or if an object cannot be read or stored.
pub fn with_previous(
    repository: &Arc<dyn Repository>,
    layer: ObjectId,
    previous: ObjectId,
    paths: &[String],
) -> Result<ObjectId, RepositoryError> {
    let previous = View::open(Arc::clone(repository), previous)?;
    let Modes { links, left_out, .. } = previous.modes()?;

    // Make a layer of each path, and overlay them all.
    let mut draft = Draft::default();
    let mut layers = vec![layer];
    for path in paths {
        let Some(entry) = previous.entry(path)? else { continue };
        let top = nest(&mut draft, path, entry)?;
        let links = entries_below(&links, path).map(|(link, to)| (link.clone(), to.clone()));
        let mut modes = Modes { links: links.collect(), ..Modes::default() };
        for (path, message) in entries_below(&left_out.0, path) {
            modes.left_out.0.insert(path.clone(), message.clone());
        }
        layers.push(draft.add_commit(top.id, &modes, Vec::new())?);
    }
    draft.store(&**repository)?;

    // Drop the parents, so that the same files give the same layer each time.
    let merged = overlay(&**repository, &layers)?;
    from_root(&**repository, read_root(&**repository, merged)?)
}

/// Stores a layer that has the files of the layer `previous`, with `content` as the file at `path`.
/// Returns its id.
///
/// Fails if a directory is at `path` or a file is on the way to it, because the new file would
/// remove them. Also fails if the path is invalid, or if an object cannot be read or stored.
pub fn with_file(
    repository: &Arc<dyn Repository>,
    previous: Option<ObjectId>,
    path: &str,
    content: &[u8],
) -> Result<ObjectId, RepositoryError> {
    let names = split_path(path)?;
    if let Some(previous) = previous {
        let view = View::open(Arc::clone(repository), previous)?;
        for count in 1..=names.len() {
            let prefix = names[..count].join("/");
            let Some(entry) = view.entry(&prefix)? else { break };
            let needs_directory = count < names.len();
            if (entry.kind == EntryKind::Directory) != needs_directory {
                let found = if needs_directory { "file" } else { "directory" };
                return Err(RepositoryError::Refused(format!(
                    "cannot write {path:?}, because {prefix:?} is a {found}; choose another path"
                )));
            }
        }
    }

    let file = from_files(&**repository, &[(names.join("/").as_str(), content)])?;
    let layers = Vec::from_iter(std::iter::once(file).chain(previous));

    // Drop the parents, so that the same files give the same layer each time.
    let merged = overlay(&**repository, &layers)?;
    from_root(&**repository, read_root(&**repository, merged)?)
}

/// Adds to `draft` the directories that lead to `entry` at `path`, and returns the top one.
fn nest(draft: &mut Draft, path: &str, mut entry: Entry) -> Result<Entry, RepositoryError> {
    for name in split_path(path)?.into_iter().rev() {
        entry = draft.add_dir(&Tree { entries: [(name.to_owned(), entry)].into() })?;
    }
    Ok(entry)
}

/// Stores a commit for the git tree and the list of file modes in `root`, which are already stored,
/// and returns its id. Use [`check`] to validate the files in it.
///
/// Fails if either object is missing or malformed, or if storing fails.
pub fn from_root(repository: &dyn Repository, root: Root) -> Result<ObjectId, RepositoryError> {
    // Verify that `files` is a tree, so that no stored object refers to another with the wrong
    // kind.
    Budget::default().read_tree(repository, root.files)?;
    let mut draft = Draft::default();
    let layer = draft.add_commit(root.files, &read_modes(repository, root)?, Vec::new())?;
    draft.store(repository)?;
    Ok(layer)
}

/// Stores `files`, given as pairs of path and content, as a git commit and returns its id.
///
/// Fails if the objects cannot be stored.
pub fn from_files(
    repository: &dyn Repository,
    files: &[(&str, &[u8])],
) -> Result<ObjectId, RepositoryError> {
    let mut draft = Draft::default();
    let top = build_tree(&mut draft, files)?;
    let layer = draft.add_commit(top.id, &Modes::default(), Vec::new())?;
    draft.store(repository)?;
    Ok(layer)
}

/// Adds the blobs and trees for `files` (pairs of path and content) to `draft`, and returns the
/// entry of the top directory.
fn build_tree(draft: &mut Draft, files: &[(&str, &[u8])]) -> Result<Entry, RepositoryError> {
    let mut tree = Tree::default();
    let mut dirs = BTreeMap::<_, Vec<_>>::new();
    for (path, content) in files {
        if let Some((dir, rest)) = path.split_once('/') {
            dirs.entry(dir).or_default().push((rest, *content));
        } else {
            let id = draft.add(Object { kind: ObjectKind::Blob, content: content.to_vec() })?;
            tree.entries.insert((*path).to_owned(), Entry { kind: EntryKind::File, id });
        }
    }

    for (name, files) in dirs {
        tree.entries.insert(name.to_owned(), build_tree(draft, &files)?);
    }

    draft.add_dir(&tree)
}

/// The contents of a validated commit of Salt files. It is complete, has only files and
/// directories, and is within the limits.
pub struct Checked {
    /// All files and directories, by path.
    pub listing: Listing,
    /// The size of each blob, in bytes.
    pub sizes: BTreeMap<ObjectId, u64>,
}

/// Validates every entry of the commit that `view` shows, and returns its listing and file sizes.
///
/// Fails with `Missing` if an object is absent, and with `Refused` if an entry is neither a file
/// nor a directory or the tree exceeds a limit.
pub fn check(view: &View) -> Result<Checked, RepositoryError> {
    let mut budget = Budget::for_repository(view.repository())?;
    let listing = view.list_within(&mut budget)?;
    let files = || listing.iter().filter(|(_, entry)| entry.kind != EntryKind::Directory);

    let mut infos = Vec::new();
    for ids in files().map(|(_, entry)| entry.id).collect::<Vec<_>>().chunks(SIZES_PER_REQUEST) {
        budget.step()?;
        infos.extend(view.repository().infos(ids)?);
    }

    let mut sizes = BTreeMap::new();
    for ((path, entry), info) in files().zip(infos) {
        let info = info.ok_or(RepositoryError::Missing(entry.id))?;
        if !entry.kind.is_file() || info.kind != ObjectKind::Blob {
            return Err(RepositoryError::from(FormatError::Malformed("file")).with_path(path));
        }
        budget.add_bytes(path, info.size)?;
        sizes.insert(entry.id, info.size);
    }

    Ok(Checked { listing, sizes })
}

/// The result of following the symlinks in a path.
enum Resolved {
    /// The path leads to this real path in the commit, which has this entry.
    Found(String, Entry),
    /// The path does not exist, or is a dangling link.
    Absent,
    /// A link loops, leaves the repository or leads to an invalid path. A tolerant import leaves
    /// out only that link.
    Forbidden(RepositoryError),
}

/// A walk through a git commit that copies its trees, replacing each symlink with its target.
struct Importer<'a> {
    view: View,
    draft: Draft,
    budget: Budget,
    /// The real paths of the current directory and its ancestors, for detecting symlink loops.
    ancestors: Vec<String>,
    /// The path at which the copy appears in the environment, without a slash at either end.
    mountpoint: String,
    /// The symlinks that were found, by their paths in the environment.
    modes: Modes,
    notes: Vec<String>,
    /// See [`ImportOptions::submodules`].
    submodules: Option<&'a BTreeMap<String, ObjectId>>,
    /// See [`ImportOptions::is_tolerant`].
    is_tolerant: bool,
    missing: BTreeMap<String, MissingSubmodule>,
}

impl Importer<'_> {
    /// Returns the directory with the content of `entry` if that is a submodule that was fetched,
    /// and otherwise `entry`. `real` is its path in the source commit.
    fn mounted(&self, real: &str, entry: Entry) -> Entry {
        match self.submodules.and_then(|trees| trees.get(real)) {
            Some(tree) if entry.kind == EntryKind::Submodule => {
                Entry { kind: EntryKind::Directory, id: *tree }
            }
            Some(_) | None => entry,
        }
    }

    /// Records that `path` in the copy is left out, because the submodule at `real` was not
    /// fetched. Fails if submodules are not allowed.
    fn skip_submodule(
        &mut self,
        path: &str,
        real: &str,
        commit: ObjectId,
    ) -> Result<(), RepositoryError> {
        if self.submodules.is_none() {
            return Err(RepositoryError::Refused(format!(
                "{real} is a git submodule, whose content a push does not include; configure this \
                 repository as a remote, or push a checkout with `saltern files push`"
            )));
        }

        // The record takes memory, even if the path in the copy is short.
        self.budget.charge_path(real)?;
        let new = MissingSubmodule { commit, left_out: Vec::new() };
        let served = join(&self.mountpoint, path).trim_end_matches('/').to_owned();
        self.missing.entry(real.to_owned()).or_insert(new).left_out.push(served);
        Ok(())
    }

    /// Leaves `path` out of the copy for `reason`. Fails with that reason unless the import is
    /// tolerant.
    fn leave_out(&mut self, path: &str, reason: RepositoryError) -> Result<(), RepositoryError> {
        if !self.is_tolerant {
            return Err(reason);
        }

        let served = join(&self.mountpoint, path);
        self.modes.links.remove(&served);
        self.budget.leave_out(&mut self.modes.left_out, &served, &reason)
    }

    /// Reads the directory `id`. A tolerant import skips the entries with invalid names. It records
    /// them as left out below `path`, the directory's path in the copy. Pass `None` to record
    /// nothing, when the directory is only read to follow a link.
    fn dir(&mut self, id: ObjectId, path: Option<&str>) -> Result<Arc<Tree>, RepositoryError> {
        match self.view.dir(id, &mut self.budget) {
            Err(RepositoryError::Refused(_)) if self.is_tolerant => {}
            read => return read,
        }

        let mut invalid = Vec::new();
        let tree = self.budget.read_tree_with(self.view.repository(), id, |name, error| {
            if path.is_some() {
                invalid.push((String::from_utf8_lossy(name).replace('/', "\u{fffd}"), error));
            }
            Ok(())
        })?;
        for (name, error) in invalid {
            self.leave_out(&join(path.unwrap_or_default(), &name), error.into())?;
        }
        Ok(Arc::new(tree))
    }

    /// Copies the directory `dir` with its symlinks resolved, and returns the copy's entry. `path`
    /// is its path in the copy, and `real` is its path in the source commit.
    fn import_dir(&mut self, path: &str, real: &str, dir: Entry) -> Result<Entry, RepositoryError> {
        self.ancestors.push(real.to_owned());
        let mut tree = Tree::default();
        for (name, entry) in
            &self.dir(dir.id, Some(path)).map_err(|error| error.with_path(real))?.entries
        {
            let followed = self.import_entry(&join(path, name), &join(real, name), *entry)?;
            tree.entries.extend(followed.map(|entry| (name.clone(), entry)));
        }

        self.ancestors.pop();
        self.draft.add_dir(&tree)
    }

    /// Copies one git tree entry, following it if it is a symlink. `path` is its path in the copy,
    /// and `real` is its path in the source commit. Returns `None` if the entry is a dangling link
    /// or is left out.
    fn import_entry(
        &mut self,
        path: &str,
        real: &str,
        entry: Entry,
    ) -> Result<Option<Entry>, RepositoryError> {
        let entry = self.mounted(real, entry);
        if let Err(error) = check_path(&join(&self.mountpoint, path)) {
            return self.leave_out(path, error).map(|()| None);
        }

        // A link is counted as its target.
        if entry.kind != EntryKind::Link {
            self.budget.charge_entry(path, entry.kind == EntryKind::Directory)?;
        }

        match entry.kind {
            EntryKind::File | EntryKind::Executable => Ok(Some(entry)),
            EntryKind::Directory if self.ancestors.iter().any(|ancestor| ancestor == real) => {
                self.leave_out(path, link_loop_error(path)).map(|()| None)
            }
            EntryKind::Directory => self.import_dir(path, real, entry).map(Some),
            EntryKind::Submodule => self.skip_submodule(path, real, entry.id).map(|()| None),
            EntryKind::Link => match self.resolve(real)? {
                Resolved::Found(real, target) => {
                    self.record_link(path, entry)?;
                    self.import_entry(path, &real, target)
                }
                Resolved::Absent => {
                    self.record_link(path, entry)?;
                    self.budget.charge_entry(path, false)?;
                    self.notes.push(dangling_link_note(path));
                    Ok(None)
                }
                Resolved::Forbidden(error) => self.leave_out(path, error).map(|()| None),
            },
        }
    }

    /// Records the target of the symlink `link`, which has `path` in the copy.
    fn record_link(&mut self, path: &str, link: Entry) -> Result<(), RepositoryError> {
        let content = self.budget.read(self.view.repository(), link.id, ObjectKind::Blob)?;
        if let Some(target) = Modes::link_target(&content) {
            self.modes.links.insert(join(&self.mountpoint, path), target.to_owned());
        }
        Ok(())
    }

    /// Follows all symlinks in `path` within the commit. A path that leads into a submodule that
    /// was not fetched resolves to that submodule.
    ///
    /// Fails if an object cannot be read, or the budget is used up.
    fn resolve(&mut self, path: &str) -> Result<Resolved, RepositoryError> {
        let outside_error = || {
            RepositoryError::Refused(format!(
                "{path} is a symbolic link to a path outside the repository; commit the target \
                 file instead of the link"
            ))
        };
        // `remaining` is a stack of the components still to resolve, with the next one on top.
        // `real` holds the components that are resolved, with their entries.
        let mut remaining: Vec<String> = path.rsplit('/').map(Into::into).collect();
        let top = Entry { kind: EntryKind::Directory, id: self.view.root().files };
        let mut real: Vec<(String, Entry)> = Vec::new();
        let mut links_followed = 0;

        while let Some(name) = remaining.pop() {
            self.budget.step()?;
            match name.as_str() {
                "" | "." => continue,
                ".." => {
                    if real.pop().is_none() {
                        return Ok(Resolved::Forbidden(outside_error()));
                    }
                    continue;
                }
                _ => {}
            }

            // Look the name up in the directory that was reached so far.
            let parent = real.last().map_or(top, |(_, entry)| *entry);
            if parent.kind != EntryKind::Directory {
                return Ok(Resolved::Absent);
            }
            let Some(entry) = self.dir(parent.id, None)?.entries.get(&name).copied() else {
                return Ok(Resolved::Absent);
            };
            if entry.kind == EntryKind::Submodule {
                let dirs = real.iter().map(|(dir, _)| dir.as_str());
                let path = dirs.chain([name.as_str()]).collect::<Vec<_>>().join("/");
                let entry = self.mounted(&path, entry);
                real.push((name, entry));
                if entry.kind == EntryKind::Submodule {
                    break;
                }
                continue;
            }
            if entry.kind != EntryKind::Link {
                real.push((name, entry));
                continue;
            }

            // The entry is a symlink: continue with the components of its target.
            links_followed += 1;
            if links_followed > LINKS_MAX {
                return Ok(Resolved::Forbidden(link_loop_error(path)));
            }

            let target = self.budget.read(self.view.repository(), entry.id, ObjectKind::Blob)?;
            if target.starts_with(b"/") || target.len() > PATH_BYTES_MAX {
                return Ok(Resolved::Forbidden(outside_error()));
            }

            remaining.extend(String::from_utf8_lossy(&target).rsplit('/').map(String::from));
        }

        // Join the components, and check that they form a valid path.
        let entry = real.last().map_or(top, |(_, entry)| *entry);
        let real = real.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join("/");
        if let Err(error) = split_path(&real) {
            return Ok(Resolved::Forbidden(error.into()));
        }
        Ok(Resolved::Found(real, entry))
    }
}

pub(crate) fn link_loop_error(path: &str) -> RepositoryError {
    RepositoryError::Refused(format!("{path} is a symbolic link that forms a loop; remove it"))
}

pub(crate) fn dangling_link_note(path: &str) -> String {
    format!("{path} is a broken symbolic link, so only `keep_symlinks` can copy it")
}
