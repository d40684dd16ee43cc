//! A snapshot of which master holds which usable revision, collected by querying the masters. Like
//! minion presence, this information is never written to the log, because a master can lose its
//! disk at any time.

use crate::local::LocalTree;
use crate::peers;
use futures::future::join_all;
use saltern_model::environment::FilesStatus;
use saltern_wire::MasterId;
use saltern_wire::files::{ObjectId, TreeKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The file and pillar revisions that each responding master had at one moment, compared with those
/// that the replicated state says masters should have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    usable: BTreeSet<(TreeKind, ObjectId)>,
    /// The current revision of each environment, by `TREE/NAME`.
    current: BTreeMap<String, (TreeKind, ObjectId)>,
    /// The revisions that are current or that an open job refers to.
    needed: BTreeSet<ObjectId>,
    /// The inventories of the masters that responded.
    inventories: BTreeMap<MasterId, MasterInventory>,
}

/// One master's revisions and problems, combined over the file tree and the pillar tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct MasterInventory {
    held: BTreeSet<(TreeKind, ObjectId)>,
    /// The master's last fetch error, or the corruption of its repository.
    error: Option<String>,
    /// The master's problems with its configured file sources.
    problems: Vec<String>,
}

impl Survey {
    /// Queries `masters` for their inventories. Returns an empty survey without querying if no
    /// revision is usable and this master has never had a problem with a file source.
    pub(crate) async fn take(trees: &[Arc<LocalTree>], masters: &BTreeSet<MasterId>) -> Self {
        let of_tree = |local: &Arc<LocalTree>| std::iter::repeat(local.tree).zip(local.usable());
        let usable: BTreeSet<_> = trees.iter().flat_map(of_tree).collect();
        if usable.is_empty() && trees.iter().all(|local| local.state.borrow().problems.is_empty()) {
            return Self::default();
        }

        let mut current = BTreeMap::new();
        for local in trees {
            for (name, commit) in &local.consensus.tables().current_revisions(local.tree) {
                current.insert(format!("{}/{name}", local.tree), (local.tree, *commit));
            }
        }

        let needed = trees.iter().flat_map(|local| local.needed()).collect();
        let inventories = join_all(masters.iter().map(|master| query_master(trees, *master))).await;
        Self { usable, current, needed, inventories: inventories.into_iter().flatten().collect() }
    }

    /// Returns whether `master` holds a revision, or `None` if it did not respond.
    pub fn holds(&self, master: MasterId, tree: TreeKind, commit: ObjectId) -> Option<bool> {
        self.inventories.get(&master).map(|inventory| inventory.held.contains(&(tree, commit)))
    }

    /// Returns how many revisions `master` is missing, with its errors. Returns `None` if it did
    /// not respond or the cluster has no files.
    ///
    /// An old revision that no master has only counts as missing while an open job refers to it.
    pub fn status(&self, master: MasterId) -> Option<FilesStatus> {
        let inventory = self.inventories.get(&master)?;
        let mut missing = &self.usable - &inventory.held;
        missing.retain(|revision| !self.is_lost(revision) || self.needed.contains(&revision.1));

        let lost = missing.iter().filter(|revision| self.is_lost(revision));
        let error = if missing.is_empty() { None } else { inventory.error.clone() };
        let problems = inventory.problems.clone();
        Some(FilesStatus {
            missing: missing.len() as u64,
            lost: lost.count() as u64,
            error,
            problems,
        })
    }

    /// Returns whether `master` may be missing a revision that another master has. A master that
    /// did not respond counts as lagging.
    ///
    /// A revision that all masters are missing does not count, because waiting for it would block
    /// every change of the voters.
    pub fn lags(&self, master: MasterId) -> bool {
        !self.usable.is_empty()
            && self.status(master).is_none_or(|status| status.missing > status.lost)
    }

    /// Returns the number of usable revisions that no responding master has.
    pub fn lost_revisions(&self) -> usize {
        self.usable.iter().filter(|revision| self.is_lost(revision)).count()
    }

    /// Returns the environments whose current revision no responding master has, as `TREE/NAME`.
    pub fn lost_environments(&self) -> Vec<&str> {
        self.current
            .iter()
            .filter(|(_, revision)| self.is_lost(revision))
            .map(|(name, _)| name.as_str())
            .collect()
    }

    fn is_lost(&self, revision: &(TreeKind, ObjectId)) -> bool {
        self.inventories.values().all(|inventory| !inventory.held.contains(revision))
    }
}

/// Queries `master` for its inventory of each tree. Returns `None` if any query fails.
async fn query_master(
    trees: &[Arc<LocalTree>],
    master: MasterId,
) -> Option<(MasterId, MasterInventory)> {
    let mut combined = MasterInventory::default();
    for local in trees {
        let (_, inventory) = peers::inventory(local, master).await?;
        combined.held.extend(std::iter::repeat(local.tree).zip(inventory.held));
        combined.error = combined.error.or(inventory.trouble);
        combined.problems.extend(inventory.problems);
    }
    Some((master, combined))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CURRENT: (TreeKind, ObjectId) = (TreeKind::Files, ObjectId([1; 20]));
    const EARLIER: (TreeKind, ObjectId) = (TreeKind::Files, ObjectId([2; 20]));

    /// Returns a survey of two usable revisions, in which master 1 holds `held[0]`, master 2 holds
    /// `held[1]`, and so on.
    fn survey(held: &[&[(TreeKind, ObjectId)]]) -> Survey {
        let inventories = held.iter().map(|held| MasterInventory {
            held: held.iter().copied().collect(),
            ..MasterInventory::default()
        });
        Survey {
            usable: [CURRENT, EARLIER].into(),
            current: [("files/base".to_owned(), CURRENT)].into(),
            needed: [CURRENT.1].into(),
            inventories: (1..).map(MasterId).zip(inventories).collect(),
        }
    }

    #[test]
    fn a_master_lags_if_it_lacks_what_another_one_holds() {
        let survey = survey(&[&[CURRENT, EARLIER], &[CURRENT]]);

        assert!(!survey.lags(MasterId(1)));
        assert!(survey.lags(MasterId(2)));
    }

    #[test]
    fn a_master_that_did_not_answer_counts_as_lagging() {
        let survey = survey(&[&[CURRENT, EARLIER]]);

        assert_eq!(survey.status(MasterId(2)), None);
        assert!(survey.lags(MasterId(2)));
    }

    #[test]
    fn a_revision_that_all_masters_lack_is_lost_and_makes_none_of_them_lag() {
        let survey = survey(&[&[EARLIER], &[EARLIER]]);

        assert_eq!(survey.lost_environments(), ["files/base"]);
        assert_eq!(survey.status(MasterId(1)).unwrap().lost, 1);
        assert!(!survey.lags(MasterId(1)));
    }

    #[test]
    fn a_lost_earlier_revision_counts_only_while_a_job_needs_it() {
        let unneeded = survey(&[&[CURRENT]]);
        let needed = Survey { needed: [CURRENT.1, EARLIER.1].into(), ..unneeded.clone() };

        assert_eq!(unneeded.status(MasterId(1)).unwrap().missing, 0);
        assert_eq!(needed.status(MasterId(1)).unwrap().missing, 1);
    }
}
