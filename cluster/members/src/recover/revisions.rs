//! Works out which revisions of files and pillar survive, for a recovery plan. The module is pure.

use saltern_fileserver::salvage::{ExpectedRevisions, RevisionSet};
use saltern_wire::files::TreeKind;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The revisions of files and pillar that one surviving master has and lacks. Commit ids are
/// abbreviated, because the operator copies the report as a single line.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurvivorRevisions {
    /// The commits that are complete on the survivor's disk, by kind of tree.
    whole: BTreeMap<TreeKind, BTreeSet<String>>,
    /// The revisions that the survivor's log refers to but that are not complete on its disk.
    lacking: Vec<MissingRevision>,
}

/// A revision that a survivor's log refers to but that is not complete on its disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct MissingRevision {
    tree: TreeKind,
    environment: String,
    commit: String,
    /// Whether this is the current revision of its environment.
    current: bool,
}

impl SurvivorRevisions {
    /// Compares the revisions that the log refers to (`required`) with those that are `complete` on
    /// the disk.
    pub(super) fn new(required: &ExpectedRevisions, complete: &RevisionSet) -> Self {
        let mut revisions = Self::default();
        for (tree, commit) in complete {
            revisions.whole.entry(*tree).or_default().insert(commit.short());
        }

        for record in &required.environments {
            let missing = record
                .revisions()
                .filter(|revision| !complete.contains(&(record.tree, revision.commit)));
            revisions.lacking.extend(missing.map(|revision| MissingRevision {
                tree: record.tree,
                environment: record.name.to_string(),
                commit: revision.commit.short(),
                current: revision.commit == record.current.commit,
            }));
        }

        revisions
    }

    /// Writes one line of the recovery plan for each Git revision of files or pillar that this
    /// surviving master lacks. The line states which other survivor has an intact (`whole`) copy,
    /// or that the revision is lost. `others` are the names and revisions of the other survivors.
    pub(super) fn write_missing(
        &self,
        others: &[(&str, &Self)],
        f: &mut fmt::Formatter<'_>,
    ) -> fmt::Result {
        for MissingRevision { tree, environment, commit, current } in &self.lacking {
            let revision = format!(
                "the {} revision {commit} of {tree}/{environment}",
                if *current { "current" } else { "earlier" }
            );

            let holder = others.iter().find(|(_, other)| {
                other.whole.get(tree).is_some_and(|commits| commits.contains(commit))
            });
            match holder {
                Some((name, _)) => writeln!(
                    f,
                    "copy        {revision} is on {name}; copy `repositories` from its data \
                     directory, and pass --repositories COPY to `recover apply`"
                )?,
                None if *current => {
                    writeln!(
                        f,
                        "lost        no survivor has {revision}; `recover apply` falls back to \
                         the newest intact revision"
                    )?;
                }
                None => writeln!(f, "lost        no survivor has {revision}")?,
            }
        }

        Ok(())
    }
}
