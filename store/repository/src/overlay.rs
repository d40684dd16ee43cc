//! One revision out of several layers: as in Salt, the first one that has a path wins.

use crate::budget::Budget;
use crate::draft::Draft;
use crate::engine::{Repository, RepositoryError};
use crate::view::{join, read_modes, read_root};
use saltern_wire::files::{Entry, EntryKind, Modes, ObjectId, Tree};
use std::collections::BTreeMap;

/// Stores the revision made of `layers`. Only directories that several of them have are read.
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
    let files = merge.dirs("", tops.enumerate().collect())?;
    let revision = merge.draft.commit(files.id, &merge.modes, layers.to_vec())?;
    merge.draft.store(repository)?;
    Ok(revision)
}

/// What the layers have at one path, each with the number of its layer.
type Candidates = Vec<(usize, Entry)>;

struct Merge<'a> {
    repository: &'a dyn Repository,
    budget: Budget,
    layer_modes: Vec<Modes>,
    modes: Modes,
    draft: Draft,
}

impl Merge<'_> {
    fn dirs(&mut self, path: &str, dirs: Candidates) -> Result<Entry, RepositoryError> {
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
        self.draft.dir(&tree)
    }

    fn choose(&mut self, path: &str, mut candidates: Candidates) -> Result<Entry, RepositoryError> {
        let (layer, first) = candidates[0];
        candidates.retain(|(_, entry)| entry.kind == EntryKind::Directory);
        if first.kind == EntryKind::Directory && candidates.len() > 1 {
            return self.dirs(path, candidates);
        }

        let modes = &self.layer_modes[layer].0;
        let inside = format!("{path}/");
        let below = modes.range(inside.clone()..).take_while(|(path, _)| path.starts_with(&inside));
        self.modes.0.extend(
            below.chain(modes.get_key_value(path)).map(|(path, mode)| (path.clone(), *mode)),
        );
        Ok(first)
    }
}
