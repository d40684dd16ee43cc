//! Merges the layers of an environment into one revision. As in Salt, the first layer that has a
//! path wins.

use crate::budget::Budget;
use crate::draft::Draft;
use crate::engine::{Repository, RepositoryError};
use crate::view::{join, read_modes, read_root};
use saltern_wire::files::{Entry, EntryKind, Modes, ObjectId, Tree, entries_below};
use std::collections::BTreeMap;

/// Merges the commits `layers`, one for each source of a Salt environment, into one commit. Stores
/// it and returns its id.
///
/// The first layer that has a path wins. Only directories that occur in several layers are read.
///
/// Fails if an object cannot be read or stored, or if the merge exceeds its limits on memory or
/// time.
pub fn overlay(
    repository: &dyn Repository,
    layers: &[ObjectId],
) -> Result<ObjectId, RepositoryError> {
    if let [only] = layers {
        return Ok(*only);
    }

    let roots =
        layers.iter().map(|layer| read_root(repository, *layer)).collect::<Result<Vec<_>, _>>()?;
    let layer_modes =
        roots.iter().map(|root| read_modes(repository, *root)).collect::<Result<_, _>>()?;
    let budget = Budget::for_repository(repository)?;
    let mut merge =
        Merge { repository, budget, layer_modes, modes: Modes::default(), draft: Draft::default() };
    let tops = roots.iter().map(|root| Entry { kind: EntryKind::Directory, id: root.files });
    let files = merge.merge_dirs("", tops.enumerate().collect())?;
    let revision = merge.draft.add_commit(files.id, &merge.modes, layers.to_vec())?;
    merge.draft.store(repository)?;
    Ok(revision)
}

/// The entries that the commits being merged have at one path, each with the index of its commit.
type Candidates = Vec<(usize, Entry)>;

/// A merge in progress of several layers, the commits that an environment's sources contribute.
struct Merge<'a> {
    repository: &'a dyn Repository,
    budget: Budget,
    /// The file modes of each commit that is being merged.
    layer_modes: Vec<Modes>,
    /// The file modes of the merged revision.
    modes: Modes,
    draft: Draft,
}

impl Merge<'_> {
    /// Merges `dirs`, the directories that several commits have at `path`, and returns the entry of
    /// the result.
    fn merge_dirs(&mut self, path: &str, dirs: Candidates) -> Result<Entry, RepositoryError> {
        let mut by_name: BTreeMap<String, Candidates> = BTreeMap::new();
        for (layer, dir) in dirs {
            let entries = self.budget.read_tree(self.repository, dir.id)?.entries;

            // Keep this layer's links in the directory, unless an earlier layer has the name. They
            // are not looked up by entry, because a broken link has none.
            for (link, target) in entries_below(&self.layer_modes[layer].links, path) {
                self.budget.step()?;
                let name = link[path.len()..].trim_start_matches('/');
                if !name.contains('/') && !by_name.contains_key(name) {
                    self.modes.links.entry(link.clone()).or_insert_with(|| target.clone());
                }
            }

            // Skip a path that an earlier layer has left out. Salt would serve that layer's file,
            // so this layer's must not take its place.
            for (name, entry) in entries {
                if !self.modes.left_out.0.contains_key(&join(path, &name)) {
                    by_name.entry(name).or_default().push((layer, entry));
                }
            }

            // The paths that this layer has left out are left out of the result too, unless an
            // earlier layer has a file there, which wins anyway. An earlier directory is not
            // enough, because it would have been merged with this layer's.
            for (left_out, message) in entries_below(&self.layer_modes[layer].left_out.0, path) {
                self.budget.step()?;
                let name = left_out[path.len()..].trim_start_matches('/');
                let is_hidden = by_name.get(name).is_some_and(|found| found[0].1.kind.is_file());
                if !name.contains('/') && !is_hidden {
                    self.modes.left_out.0.insert(left_out.clone(), message.clone());
                }
            }
        }

        let mut tree = Tree::default();
        for (name, candidates) in by_name {
            let entry = self.choose(&join(path, &name), candidates)?;
            tree.entries.insert(name, entry);
        }
        self.draft.add_dir(&tree)
    }

    /// Returns the merged entry at `path`, given the entries that the commits being merged have
    /// there. The first candidate wins, but if it is a directory, the other directories are merged
    /// into it.
    fn choose(&mut self, path: &str, mut candidates: Candidates) -> Result<Entry, RepositoryError> {
        let (layer, first) = candidates[0];
        candidates.retain(|(_, entry)| entry.kind == EntryKind::Directory);
        if first.kind == EntryKind::Directory && candidates.len() > 1 {
            return self.merge_dirs(path, candidates);
        }

        // The entry comes from one layer. Copy that layer's modes for it and for everything below
        // it.
        let Modes { permissions, links, left_out } = &self.layer_modes[layer];
        self.modes.permissions.extend(permissions.get(path).map(|mode| (path.to_owned(), *mode)));
        self.modes.permissions.extend(copy_below(permissions, path));
        self.modes.links.extend(copy_below(links, path));
        self.modes.left_out.0.extend(copy_below(&left_out.0, path));
        Ok(first)
    }
}

/// Returns copies of the entries of `by_path` that lie below the directory `dir`.
fn copy_below<T: Clone>(by_path: &BTreeMap<String, T>, dir: &str) -> Vec<(String, T)> {
    entries_below(by_path, dir).map(|(path, value)| (path.clone(), value.clone())).collect()
}
