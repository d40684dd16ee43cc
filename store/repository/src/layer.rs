//! Layers: what one source gives to an environment, in the shape of a revision.

use crate::boundary::LINKS_MAX;
use crate::budget::Budget;
use crate::draft::Draft;
use crate::engine::{Repository, RepositoryError};
use crate::view::{Listing, View, join, read_commit, read_modes};
use saltern_wire::files::{
    Entry, EntryKind, FormatError, Modes, Object, ObjectId, ObjectKind, Root, Tree, split_path,
};
use saltern_wire::limits::PATH_BYTES_MAX;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The sizes of so many files are asked for between two checks of the deadline.
const SIZES_AT_ONCE: usize = 80;

/// How a commit that people made becomes a layer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Import<'a> {
    /// The directory of the commit that is served: Salt's `root`.
    pub root: &'a str,
    /// Where it appears: Salt's `mountpoint`.
    pub mountpoint: &'a str,
    /// Whether the commit becomes the layer's parent, and is so kept with its history.
    pub keeps_history: bool,
}

/// A commit that was stored as a layer.
#[derive(Debug)]
pub struct Imported {
    /// The layer.
    pub layer: ObjectId,
    /// A note for each thing that was left out.
    pub notes: Vec<String>,
    /// The size of the objects that were added to the repository, in bytes.
    pub stored_bytes: u64,
}

/// Stores the layer of `commit`, with its links followed. One budget covers the whole walk, also
/// what is read behind links.
pub fn from_commit(
    repository: &Arc<dyn Repository>,
    commit: ObjectId,
    import: Import<'_>,
) -> Result<Imported, RepositoryError> {
    let root = Root { files: read_commit(&**repository, commit)?.tree, modes: None };
    let view = View::of(Arc::clone(repository), root);
    let budget = Budget::for_repository(&**repository)?;
    let mut walk =
        Walk { view, draft: Draft::default(), budget, open: Vec::new(), notes: Vec::new() };
    let mut top = match walk.resolve(import.root)? {
        Some((real, entry)) if entry.kind == EntryKind::Directory => walk.dir("", &real, entry)?,
        _ => {
            return Err(RepositoryError::Refused(format!(
                "there is no directory {:?}: correct `root`",
                import.root
            )));
        }
    };

    for name in split_path(import.mountpoint)?.into_iter().rev() {
        top = walk.draft.dir(&Tree { entries: [(name.to_owned(), top)].into() })?;
    }

    let layer = walk.draft.commit(
        top.id,
        &Modes::default(),
        Vec::from_iter(import.keeps_history.then_some(commit)),
    )?;
    let stored_bytes = walk.draft.store(&**repository)?;
    Ok(Imported { layer, notes: walk.notes, stored_bytes })
}

/// Stores the layer of a tree and a list of modes that are stored already. [`check`] says whether
/// it is sound.
pub fn from_root(repository: &dyn Repository, root: Root) -> Result<ObjectId, RepositoryError> {
    // No object is ever stored that gives another one a wrong kind.
    Budget::default().read_tree(repository, root.files)?;
    let mut draft = Draft::default();
    let layer = draft.commit(root.files, &read_modes(repository, root)?, Vec::new())?;
    draft.store(repository)?;
    Ok(layer)
}

/// Stores the layer of `files`, given as path and content.
pub fn from_files(
    repository: &dyn Repository,
    files: &[(&str, &[u8])],
) -> Result<ObjectId, RepositoryError> {
    let mut draft = Draft::default();
    let top = dir_of(&mut draft, files)?;
    let layer = draft.commit(top.id, &Modes::default(), Vec::new())?;
    draft.store(repository)?;
    Ok(layer)
}

fn dir_of(draft: &mut Draft, files: &[(&str, &[u8])]) -> Result<Entry, RepositoryError> {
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
        tree.entries.insert(name.to_owned(), dir_of(draft, &files)?);
    }

    draft.dir(&tree)
}

/// A layer or revision that is whole, has only files and directories, and keeps the limits.
pub struct Checked {
    /// All that is in it.
    pub listing: Listing,
    /// The size of each blob, in bytes.
    pub sizes: BTreeMap<ObjectId, u64>,
}

/// Looks at every entry of a layer or revision.
pub fn check(view: &View) -> Result<Checked, RepositoryError> {
    let mut budget = Budget::for_repository(view.repository())?;
    let listing = view.list_within(&mut budget)?;
    let files = || listing.iter().filter(|(_, entry)| entry.kind != EntryKind::Directory);

    let mut infos = Vec::new();
    for ids in files().map(|(_, entry)| entry.id).collect::<Vec<_>>().chunks(SIZES_AT_ONCE) {
        budget.step()?;
        infos.extend(view.repository().infos(ids)?);
    }

    let mut sizes = BTreeMap::new();
    for ((path, entry), info) in files().zip(infos) {
        let info = info.ok_or(RepositoryError::Missing(entry.id))?;
        if !entry.kind.is_file() || info.kind != ObjectKind::Blob {
            return Err(RepositoryError::from(FormatError::Malformed("file")).at(path));
        }
        budget.add_bytes(path, info.size)?;
        sizes.insert(entry.id, info.size);
    }

    Ok(Checked { listing, sizes })
}

/// A walk through a commit that puts the target of each link in its place.
struct Walk {
    view: View,
    draft: Draft,
    budget: Budget,
    /// The real paths of the directories that are being walked.
    open: Vec<String>,
    notes: Vec<String>,
}

impl Walk {
    /// The directory that appears at `path` and stands at `real` in the commit.
    fn dir(&mut self, path: &str, real: &str, dir: Entry) -> Result<Entry, RepositoryError> {
        if self.open.iter().any(|open| open == real) {
            return Err(circle(path));
        }

        self.open.push(real.to_owned());
        let mut tree = Tree::default();
        for (name, entry) in
            &self.view.dir(dir.id, &mut self.budget).map_err(|error| error.at(real))?.entries
        {
            let followed = self.entry(&join(path, name), &join(real, name), *entry)?;
            tree.entries.extend(followed.map(|entry| (name.clone(), entry)));
        }

        self.open.pop();
        self.draft.dir(&tree)
    }

    fn entry(
        &mut self,
        path: &str,
        real: &str,
        entry: Entry,
    ) -> Result<Option<Entry>, RepositoryError> {
        // A link is counted as its target.
        if entry.kind != EntryKind::Link {
            self.budget.count(path, entry.kind == EntryKind::Directory)?;
        }

        match entry.kind {
            EntryKind::File | EntryKind::Executable => Ok(Some(entry)),
            EntryKind::Directory => self.dir(path, real, entry).map(Some),
            EntryKind::Submodule => Err(RepositoryError::Refused(format!(
                "{real} is a submodule: name its repository as a remote with a mountpoint, \
                 or push a checkout with `saltern files push`"
            ))),
            EntryKind::Link => match self.resolve(real)? {
                Some((real, target)) => self.entry(path, &real, target),
                None => {
                    self.budget.count(path, false)?;
                    self.notes.push(dangling(path));
                    Ok(None)
                }
            },
        }
    }

    /// The real path of `path` and what stands there, which is no link.
    fn resolve(&mut self, path: &str) -> Result<Option<(String, Entry)>, RepositoryError> {
        let outside = || {
            RepositoryError::Refused(format!(
                "{path} links out of the repository: commit its target"
            ))
        };
        let mut ahead: Vec<String> = path.rsplit('/').map(Into::into).collect();
        let top = Entry { kind: EntryKind::Directory, id: self.view.root().files };
        let mut real: Vec<(String, Entry)> = Vec::new();
        let mut links = 0;

        while let Some(name) = ahead.pop() {
            self.budget.step()?;
            match name.as_str() {
                "" | "." => continue,
                ".." => {
                    real.pop().ok_or_else(outside)?;
                    continue;
                }
                _ => {}
            }

            let parent = real.last().map_or(top, |(_, entry)| *entry);
            if parent.kind != EntryKind::Directory {
                return Ok(None);
            }
            let Some(entry) =
                self.view.dir(parent.id, &mut self.budget)?.entries.get(&name).copied()
            else {
                return Ok(None);
            };
            if entry.kind != EntryKind::Link {
                real.push((name, entry));
                continue;
            }

            links += 1;
            if links > LINKS_MAX {
                return Err(circle(path));
            }

            let target = self.budget.read(self.view.repository(), entry.id, ObjectKind::Blob)?;
            if target.starts_with(b"/") || target.len() > PATH_BYTES_MAX {
                return Err(outside());
            }

            ahead.extend(String::from_utf8_lossy(&target).rsplit('/').map(String::from));
        }

        let entry = real.last().map_or(top, |(_, entry)| *entry);
        let real = real.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join("/");
        split_path(&real)?;
        Ok(Some((real, entry)))
    }
}

pub(crate) fn circle(path: &str) -> RepositoryError {
    RepositoryError::Refused(format!("{path} is a link that leads in a circle: remove it"))
}

pub(crate) fn dangling(path: &str) -> String {
    format!("{path} is left out: it is a link to nothing")
}
