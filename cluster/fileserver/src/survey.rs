//! Which master has which usable revision, asked at one moment. Like presence, it is never in the
//! log: a disk can be lost.

use crate::local::Local;
use crate::peers;
use futures::future::join_all;
use saltern_wire::MasterId;
use saltern_wire::environment::FilesStatus;
use saltern_wire::files::{ObjectId, TreeKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the masters answered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    usable: BTreeSet<(TreeKind, ObjectId)>,
    /// The current revision of each environment, by `TREE/NAME`.
    current: BTreeMap<String, (TreeKind, ObjectId)>,
    needed: BTreeSet<ObjectId>,
    answers: BTreeMap<MasterId, Answer>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Answer {
    held: BTreeSet<(TreeKind, ObjectId)>,
    trouble: Option<String>,
    problems: Vec<String>,
}

impl Survey {
    /// Asks `masters`, unless no revision is usable and no source of this master has had a problem.
    pub(crate) async fn take(trees: &[Arc<Local>], masters: &BTreeSet<MasterId>) -> Self {
        let of_tree = |local: &Arc<Local>| std::iter::repeat(local.tree).zip(local.usable());
        let usable: BTreeSet<_> = trees.iter().flat_map(of_tree).collect();
        if usable.is_empty() && trees.iter().all(|local| local.state.borrow().problems.is_empty()) {
            return Self::default();
        }

        let mut current = BTreeMap::new();
        for local in trees {
            for (name, commit) in local.consensus.tables().revisions().of(local.tree) {
                current.insert(format!("{}/{name}", local.tree), (local.tree, *commit));
            }
        }

        let needed = trees.iter().flat_map(|local| local.needed()).collect();
        let answers = join_all(masters.iter().map(|master| ask(trees, *master))).await;
        Self { usable, current, needed, answers: answers.into_iter().flatten().collect() }
    }

    /// Whether `master` holds a revision; `None` if it did not answer.
    pub fn holds(&self, master: MasterId, tree: TreeKind, commit: ObjectId) -> Option<bool> {
        self.answers.get(&master).map(|answer| answer.held.contains(&(tree, commit)))
    }

    /// How `master` stands; `None` if it did not answer, or the cluster has no files. An earlier
    /// revision that is lost counts only while an open job names it.
    pub fn status(&self, master: MasterId) -> Option<FilesStatus> {
        let answer = self.answers.get(&master)?;
        let mut lacking = &self.usable - &answer.held;
        lacking.retain(|revision| !self.is_lost(revision) || self.needed.contains(&revision.1));

        let lost = lacking.iter().filter(|revision| self.is_lost(revision));
        let trouble = answer.trouble.clone().filter(|_| !lacking.is_empty());
        let problems = answer.problems.clone();
        Some(FilesStatus {
            missing: lacking.len() as u64,
            lost: lost.count() as u64,
            error: trouble,
            problems,
        })
    }

    /// Whether `master` may lack a revision that another one has. One that all lack does not count:
    /// waiting for it would block every change of the voters.
    pub fn lags(&self, master: MasterId) -> bool {
        !self.usable.is_empty()
            && self.status(master).is_none_or(|status| status.missing > status.lost)
    }

    /// How many usable revisions no answering master has.
    pub fn lost_revisions(&self) -> usize {
        self.usable.iter().filter(|revision| self.is_lost(revision)).count()
    }

    /// The environments whose current revision no answering master has, as `TREE/NAME`.
    pub fn lost_environments(&self) -> Vec<&str> {
        self.current
            .iter()
            .filter(|(_, revision)| self.is_lost(revision))
            .map(|(name, _)| name.as_str())
            .collect()
    }

    fn is_lost(&self, revision: &(TreeKind, ObjectId)) -> bool {
        self.answers.values().all(|answer| !answer.held.contains(revision))
    }
}

async fn ask(trees: &[Arc<Local>], master: MasterId) -> Option<(MasterId, Answer)> {
    let mut answer = Answer::default();
    for local in trees {
        let (_, inventory) = peers::inventory(local, master).await?;
        answer.held.extend(std::iter::repeat(local.tree).zip(inventory.held));
        answer.trouble = answer.trouble.or(inventory.trouble);
        answer.problems.extend(inventory.problems);
    }
    Some((master, answer))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CURRENT: (TreeKind, ObjectId) = (TreeKind::Files, ObjectId([1; 20]));
    const EARLIER: (TreeKind, ObjectId) = (TreeKind::Files, ObjectId([2; 20]));

    /// Returns a survey of two usable revisions, in which masters 1, 2, ... hold these.
    fn survey(held: &[&[(TreeKind, ObjectId)]]) -> Survey {
        let answers = held
            .iter()
            .map(|held| Answer { held: held.iter().copied().collect(), ..Answer::default() });
        Survey {
            usable: [CURRENT, EARLIER].into(),
            current: [("files/base".to_owned(), CURRENT)].into(),
            needed: [CURRENT.1].into(),
            answers: (1..).map(MasterId).zip(answers).collect(),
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
