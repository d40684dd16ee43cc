//! Which revisions of files and pillar survive, for the plan of a recovery. Pure.

use saltern_fileserver::salvage::{RevisionSet, Wanted};
use saltern_wire::files::TreeKind;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The revisions of one survivor, by short ids: an operator carries them in one line.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    /// Those that are whole on its disk.
    whole: BTreeMap<TreeKind, BTreeSet<String>>,
    /// Those that its log names beyond these.
    lacking: Vec<Lacking>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Lacking {
    tree: TreeKind,
    environment: String,
    commit: String,
    current: bool,
}

impl Holdings {
    pub(super) fn new(wanted: &Wanted, whole: &RevisionSet) -> Self {
        let mut holdings = Self::default();
        for (tree, commit) in whole {
            holdings.whole.entry(*tree).or_default().insert(commit.short());
        }

        for record in &wanted.environments {
            let lacking = record
                .revisions()
                .filter(|revision| !whole.contains(&(record.tree, revision.commit)));
            holdings.lacking.extend(lacking.map(|revision| Lacking {
                tree: record.tree,
                environment: record.name.to_string(),
                commit: revision.commit.short(),
                current: revision.commit == record.current.commit,
            }));
        }

        holdings
    }

    /// One line for each revision that this survivor lacks. `others` are the other survivors, by
    /// name.
    pub(super) fn tell(&self, others: &[(&str, &Self)], f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Lacking { tree, environment, commit, current } in &self.lacking {
            let revision = format!(
                "the {} revision {commit} of {tree}/{environment}",
                if *current { "current" } else { "earlier" }
            );

            match others.iter().find(|(_, other)| {
                other.whole.get(tree).is_some_and(|whole| whole.contains(commit))
            }) {
                Some((name, _)) => writeln!(
                    f,
                    "bring       {revision} is on {name}: copy `repositories` from its data \
                     directory, and apply with --repositories COPY"
                )?,
                None if *current => {
                    writeln!(
                        f,
                        "lost        no survivor has {revision}: apply falls back to the newest \
                         whole one"
                    )?;
                }
                None => writeln!(f, "lost        no survivor has {revision}")?,
            }
        }

        Ok(())
    }
}
