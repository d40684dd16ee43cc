//! Salvages file revisions on a master that continues the cluster alone after a restore or a
//! recovery. The master must be stopped, and all functions block.
//!
//! The log may list revisions that existed only on disks that are now lost. They are recovered
//! where possible, from copies of other survivors' repositories or from a corrupt local repository.
//! The rest are removed from the replicated state, so that every usable revision is complete again.

use crate::local::{Repositories, spool};
use saltern_model::environment::EnvironmentRecord;
use saltern_repository::{GitRepository, Repository, RepositoryError};
use saltern_store::Tables;
use saltern_store::command::{Command, FilesCommand, Proposal};
use saltern_wire::files::{ObjectId, TreeKind};
use std::collections::BTreeSet;
use std::fmt;
use std::io::Seek;
use std::path::{Path, PathBuf};

/// A set of revisions from both trees.
pub type RevisionSet = BTreeSet<(TreeKind, ObjectId)>;

/// Verifies the repositories in `data_dir` and returns the revisions that they hold. A corrupt
/// repository counts as empty.
///
/// Fails if a repository cannot be read for a reason other than corruption.
pub fn intact_revisions(data_dir: &Path) -> Result<RevisionSet, RepositoryError> {
    let repositories = Repositories::on_disk(data_dir);
    let mut intact = RevisionSet::new();
    for tree in TreeKind::ALL {
        if is_intact(&**repositories.of(tree))? {
            intact.extend(std::iter::repeat(tree).zip(repositories.of(tree).held()?));
        }
    }
    Ok(intact)
}

/// Verifies `repository` and returns whether it is free of corruption. Other errors are passed on.
fn is_intact(repository: &dyn Repository) -> Result<bool, RepositoryError> {
    match repository.verify() {
        Err(RepositoryError::Corrupt(_)) => Ok(false),
        verified => verified.map(|()| true),
    }
}

/// The revisions and environments that the replicated state lists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExpectedRevisions {
    usable: RevisionSet,
    /// All environments of all trees.
    pub environments: Vec<EnvironmentRecord>,
}

impl ExpectedRevisions {
    /// Reads the usable revisions and the environments from `tables`.
    pub fn of(tables: &Tables) -> Self {
        let usable = TreeKind::ALL
            .into_iter()
            .flat_map(|tree| std::iter::repeat(tree).zip(tables.usable_revisions(tree)));
        Self { usable: usable.collect(), environments: tables.environments() }
    }

    /// Copies the Git revisions of files and pillar that `data_dir` is missing from `copies`, and
    /// returns those that are still missing. `self.usable` lists the revisions that the replicated
    /// state refers to. Each of `copies` is a copy of another master's repositories directory.
    ///
    /// Fails on I/O errors, or if a repository cannot be listed. A damaged revision in a copy is
    /// skipped.
    pub fn gather(self, data_dir: &Path, copies: &[PathBuf]) -> Result<Losses, RepositoryError> {
        for tree in TreeKind::ALL {
            let path = Repositories::path(data_dir, tree);
            let own = GitRepository::open(&path);

            // Move a corrupt repository aside. It is still used below, as the last source to copy
            // from.
            let aside = path.with_extension("corrupt");
            if !is_intact(&own)? {
                GitRepository::open(&aside).reset()?;
                #[expect(clippy::disallowed_methods, reason = "this moves a directory")]
                std::fs::rename(&path, &aside)?;
            }

            for source in copies.iter().map(|copy| copy.join(format!("{tree}.git"))).chain([aside])
            {
                let source = GitRepository::open(source);
                let available = &source.held()? - &own.held()?;
                for commit in
                    available.into_iter().filter(|commit| self.usable.contains(&(tree, *commit)))
                {
                    // Only an I/O error is fatal. Any other error means that this copy of the
                    // revision is damaged.
                    if let Err(error @ RepositoryError::Io(_)) =
                        copy(&source, &own, commit, data_dir)
                    {
                        return Err(error);
                    }
                }
            }
        }

        self.find_in(&Repositories::on_disk(data_dir))
    }

    /// Returns the revisions that `repositories` lack. Fails if one of them cannot be listed.
    pub fn find_in(self, repositories: &Repositories) -> Result<Losses, RepositoryError> {
        let mut lost = self.usable.clone();
        for tree in TreeKind::ALL {
            let held = repositories.of(tree).held()?;
            lost.retain(|(lost_tree, commit)| *lost_tree != tree || !held.contains(commit));
        }

        Ok(Losses { wanted: self, lost })
    }
}

/// Copies the revision `commit` from one repository to another through a temporary pack in
/// `data_dir`, and holds it there.
fn copy(
    from: &dyn Repository,
    to: &dyn Repository,
    commit: ObjectId,
    data_dir: &Path,
) -> Result<(), RepositoryError> {
    let copy_omitting = |have: &[ObjectId]| {
        let mut pack = spool(data_dir);
        from.pack(&[commit], have, &mut pack)?;
        pack.rewind()?;
        to.unpack(&mut pack)?;
        to.hold(commit)
    };

    // First omit the objects that `to` already has. That makes `from` read those revisions, which
    // may be the damaged ones, so fall back to a full pack.
    copy_omitting(&Vec::from_iter(to.held()?)).or_else(|_| copy_omitting(&[]))
}

/// The revisions that the replicated state lists but that could not be salvaged. `Display` prints a
/// report for the operator, which is empty if the cluster has no files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Losses {
    wanted: ExpectedRevisions,
    lost: RevisionSet,
}

impl Losses {
    /// Returns the log entries with which the recovered cluster continues: one that removes the
    /// lost revisions, if there are any, and then `force_new_cluster`.
    ///
    /// The order matters, because the master starts serving as soon as `force_new_cluster` is
    /// applied.
    pub fn entries(&self, force_new_cluster: Proposal) -> Vec<Proposal> {
        if self.lost.is_empty() {
            return vec![force_new_cluster];
        }

        let command =
            Command::Files(FilesCommand::Forget { lost: self.lost.iter().copied().collect() });
        vec![
            Proposal {
                request: None,
                by: force_new_cluster.by,
                stamp: force_new_cluster.stamp,
                command,
                actor: None,
                api_response: None,
            },
            force_new_cluster,
        ]
    }
}

impl fmt::Display for Losses {
    /// Writes the report for the operator: how many Git revisions of files and pillar are intact,
    /// and one line for each environment that lost its current revision.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let usable = self.wanted.usable.len();
        if usable > 0 {
            writeln!(
                f,
                "files, pillar   revisions intact: {} of {usable}",
                usable - self.lost.len()
            )?;
        }

        // An environment falls back to its newest revision that is neither lost nor staged.
        for record in &self.wanted.environments {
            let EnvironmentRecord { tree, name, current, .. } = record;
            let loss_text =
                format!("{tree}/{name} lost its current revision {}", current.commit.short());
            let mut candidates = record.revisions().filter(|revision| !revision.is_staged);
            match candidates.find(|revision| !self.lost.contains(&(*tree, revision.commit))) {
                Some(intact) if intact == current => {}
                Some(intact) => {
                    writeln!(
                        f,
                        "falls back      {loss_text} and reverts to revision {} from {}; push the \
                         files again",
                        intact.commit.short(),
                        intact.time
                    )?;
                }
                None => writeln!(
                    f,
                    "removed         {loss_text} and all earlier ones; push the files again"
                )?,
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;
    use saltern_wire::{LogicalTime, MasterId};

    const TREE: TreeKind = TreeKind::Files;

    fn losses(cluster: &TestCluster, lost: &[ObjectId]) -> Losses {
        let lost = lost.iter().map(|commit| (TREE, *commit)).collect();
        Losses { wanted: ExpectedRevisions::of(cluster.master.consensus.tables()), lost }
    }

    #[tokio::test(start_paused = true)]
    async fn the_report_says_which_environments_fall_back_and_which_are_removed() {
        let cluster = TestCluster::start().await;
        let intact = cluster.push(TREE, "base", &[("motd", "intact")]).await;
        let base = cluster.push(TREE, "base", &[("motd", "base")]).await;
        let dev = cluster.push(TREE, "dev", &[("motd", "dev")]).await;

        let report = losses(&cluster, &[base, dev]).to_string();

        let fallback = format!(
            "lost its current revision {} and reverts to revision {}",
            base.short(),
            intact.short()
        );
        let removal =
            format!("files/dev lost its current revision {} and all earlier ones", dev.short());
        assert!(report.contains("revisions intact: 1 of 3"), "{report}");
        assert!(report.contains(&fallback), "{report}");
        assert!(report.contains(&removal), "{report}");
    }

    #[test]
    fn lost_revisions_are_forgotten_before_the_cluster_is_bootstrapped_again() {
        let lost = (TREE, ObjectId([1; 20]));
        let losses = Losses { wanted: ExpectedRevisions::default(), lost: [lost].into() };

        let force_new_cluster = Proposal {
            request: None,
            by: MasterId(1),
            stamp: LogicalTime::ZERO,
            command: Command::Tick,
            actor: None,
            api_response: None,
        };

        let entries = losses.entries(force_new_cluster);

        let commands: Vec<_> = entries.into_iter().map(|entry| entry.command).collect();
        let forget = Command::Files(FilesCommand::Forget { lost: vec![lost] });
        assert_eq!(commands, [forget, Command::Tick]);
    }
}
