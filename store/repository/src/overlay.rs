//! Merges the layers of an environment into one revision. As in Salt, the first layer that has a
//! path wins.

use crate::budget::Budget;
use crate::draft::Draft;
use crate::engine::{Repository, RepositoryError};
use crate::view::{join, read_modes, read_root};
use saltern_wire::files::{Entry, EntryKind, Modes, ObjectId, Tree};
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
            for (name, entry) in self.budget.read_tree(self.repository, dir.id)?.entries {
                by_name.entry(name).or_default().push((layer, entry));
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
        let modes = &self.layer_modes[layer].0;
        let inside = format!("{path}/");
        let below = modes.range(inside.clone()..).take_while(|(path, _)| path.starts_with(&inside));
        self.modes.0.extend(
            below.chain(modes.get_key_value(path)).map(|(path, mode)| (path.clone(), *mode)),
        );
        Ok(first)
    }
}
