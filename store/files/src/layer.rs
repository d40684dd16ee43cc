//! Layers: what one source gives to an environment, in the shape of a revision.

use crate::draft::Draft;
use crate::engine::{Repository, RepositoryError};
use crate::limits::Tally;
use crate::view::{Listing, View, join, read_commit, read_modes, read_tree};
use saltern_wire::files::{Entry, EntryKind, FormatError, Modes, Object, ObjectId, ObjectKind, Root, Tree, split_path};
use saltern_wire::limits::PATH_BYTES_MAX;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Most links along one path, as on Linux.
const LINKS_MAX: usize = 40;

/// Most names in the targets of all links that a walk follows: it bounds the work of a crafted commit.
const LINKED_NAMES_MAX: usize = 1_000_000;

/// How a commit that people made becomes a layer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Import<'a> {
    /// The folder of the commit that is served: Salt's `root`.
    pub root: &'a str,
    /// Where it appears: Salt's `mountpoint`.
    pub mountpoint: &'a str,
    /// Whether the commit becomes the layer's parent, and is so kept with its history.
    pub keeps_history: bool,
}

/// Stores the layer of `commit`, with its links followed. Also gives a note for each thing that was left out.
pub fn from_commit(
    repository: &Arc<dyn Repository>,
    commit: ObjectId,
    import: Import<'_>,
) -> Result<(ObjectId, Vec<String>), RepositoryError> {
    let root = Root { files: read_commit(&**repository, commit)?.tree, modes: None };
    let view = View::of(Arc::clone(repository), root);
    let (draft, tally, open, notes) = Default::default();
    let mut walk = Walk { view, draft, tally, linked_names: 0, open, notes };
    let mut top = match walk.resolve(import.root)? {
        Some((real, entry)) if entry.kind == EntryKind::Folder => walk.folder("", &real, entry)?,
        _ => return Err(RepositoryError::Refused(format!("there is no folder {:?}: correct `root`", import.root))),
    };
    for name in split_path(import.mountpoint)?.into_iter().rev() {
        top = walk.draft.folder(&Tree { entries: [(name.to_owned(), top)].into() })?;
    }
    let layer = walk.draft.commit(top.id, &Modes::default(), Vec::from_iter(import.keeps_history.then_some(commit)))?;
    walk.draft.store(&**repository)?;
    Ok((layer, walk.notes))
}

/// Stores the layer of a tree and a list of modes that are stored already. [`check`] says whether it is sound.
pub fn from_root(repository: &dyn Repository, root: Root) -> Result<ObjectId, RepositoryError> {
    // No object is ever stored that gives another one a wrong kind.
    read_tree(repository, root.files)?;
    let mut draft = Draft::default();
    let layer = draft.commit(root.files, &read_modes(repository, root)?, Vec::new())?;
    draft.store(repository)?;
    Ok(layer)
}

/// Stores the layer of `files`, given as path and content.
pub fn from_files(repository: &dyn Repository, files: &[(&str, &[u8])]) -> Result<ObjectId, RepositoryError> {
    let mut draft = Draft::default();
    let top = folder_of(&mut draft, files)?;
    let layer = draft.commit(top.id, &Modes::default(), Vec::new())?;
    draft.store(repository)?;
    Ok(layer)
}

fn folder_of(draft: &mut Draft, files: &[(&str, &[u8])]) -> Result<Entry, RepositoryError> {
    let (mut tree, mut folders) = (Tree::default(), BTreeMap::<_, Vec<_>>::new());
    for (path, content) in files {
        if let Some((folder, rest)) = path.split_once('/') {
            folders.entry(folder).or_default().push((rest, *content));
        } else {
            let id = draft.add(Object { kind: ObjectKind::Blob, content: content.to_vec() })?;
            tree.entries.insert((*path).to_owned(), Entry { kind: EntryKind::File, id });
        }
    }
    for (name, files) in folders {
        tree.entries.insert(name.to_owned(), folder_of(draft, &files)?);
    }
    draft.folder(&tree)
}

/// A layer or revision that is whole, has only files and folders, and keeps the limits.
pub struct Checked {
    /// All that is in it.
    pub listing: Listing,
    /// The size of each blob, in bytes.
    pub sizes: BTreeMap<ObjectId, u64>,
}

/// Looks at every entry of a layer or revision.
pub fn check(view: &View) -> Result<Checked, RepositoryError> {
    let listing = view.list("")?;
    let files = || listing.iter().filter(|(_, entry)| entry.kind != EntryKind::Folder);
    let infos = view.repository().infos(&files().map(|(_, entry)| entry.id).collect::<Vec<_>>())?;
    let (mut tally, mut sizes) = (Tally::default(), BTreeMap::new());
    for ((path, entry), info) in files().zip(infos) {
        let info = info.ok_or(RepositoryError::Missing(entry.id))?;
        if !entry.kind.is_file() || info.kind != ObjectKind::Blob {
            return Err(RepositoryError::from(FormatError::Malformed("file")).at(path));
        }
        tally.add_bytes(path, info.size)?;
        sizes.insert(entry.id, info.size);
    }
    Ok(Checked { listing, sizes })
}

/// A walk through a commit that puts the target of each link in its place.
struct Walk {
    view: View,
    draft: Draft,
    tally: Tally,
    linked_names: usize,
    /// The real paths of the folders that are being walked.
    open: Vec<String>,
    notes: Vec<String>,
}

impl Walk {
    /// The folder that appears at `path` and stands at `real` in the commit.
    fn folder(&mut self, path: &str, real: &str, folder: Entry) -> Result<Entry, RepositoryError> {
        if self.open.iter().any(|open| open == real) {
            return Err(circle(path));
        }
        self.open.push(real.to_owned());
        let mut tree = Tree::default();
        for (name, entry) in &self.view.folder(folder.id).map_err(|error| error.at(real))?.entries {
            let followed = self.entry(&join(path, name), &join(real, name), *entry)?;
            tree.entries.extend(followed.map(|entry| (name.clone(), entry)));
        }
        self.open.pop();
        self.draft.folder(&tree)
    }

    fn entry(&mut self, path: &str, real: &str, entry: Entry) -> Result<Option<Entry>, RepositoryError> {
        self.tally.count(path, entry.kind == EntryKind::Folder)?;
        match entry.kind {
            EntryKind::File | EntryKind::Executable => Ok(Some(entry)),
            EntryKind::Folder => self.folder(path, real, entry).map(Some),
            EntryKind::Submodule => Err(RepositoryError::Refused(format!(
                "{real} is a submodule: name its repository as a remote with a mountpoint, or push a checkout with \
                 `saltern files push`"
            ))),
            EntryKind::Link => match self.resolve(real)? {
                Some((real, target)) => self.entry(path, &real, target),
                None => {
                    self.notes.push(dangling(path));
                    Ok(None)
                }
            },
        }
    }

    /// The real path of `path` and what stands there, which is no link.
    fn resolve(&mut self, path: &str) -> Result<Option<(String, Entry)>, RepositoryError> {
        let outside = || RepositoryError::Refused(format!("{path} links out of the repository: commit its target"));
        let mut ahead: Vec<String> = path.rsplit('/').map(Into::into).collect();
        let (mut real, mut links) = (Vec::new(), 0);
        while let Some(name) = ahead.pop() {
            match name.as_str() {
                "" | "." => continue,
                ".." => _ = real.pop().ok_or_else(outside)?,
                _ => real.push(name),
            }
            let Some(entry) = self.view.entry(&real.join("/"))? else { return Ok(None) };
            if entry.kind != EntryKind::Link {
                continue;
            }
            links += 1;
            if links > LINKS_MAX {
                return Err(circle(path));
            }
            let target = self.view.repository().read(entry.id)?.content;
            if target.starts_with(b"/") || target.len() > PATH_BYTES_MAX {
                return Err(outside());
            }
            real.pop();
            ahead.extend(String::from_utf8_lossy(&target).rsplit('/').map(String::from));
            self.linked_names += ahead.len();
            if self.linked_names > LINKED_NAMES_MAX {
                return Err(RepositoryError::Refused("the commit has too many links: replace some by files".into()));
            }
        }
        let real = real.join("/");
        Ok(self.view.entry(&real)?.map(|entry| (real, entry)))
    }
}

pub(crate) fn circle(path: &str) -> RepositoryError {
    RepositoryError::Refused(format!("{path} is a link that leads in a circle: remove it"))
}

pub(crate) fn dangling(path: &str) -> String {
    format!("{path} is left out: it is a link to nothing")
}
