//! What the leader does next so that the group becomes what the master list wants. Pure.

use super::LAG_MAX;
use saltern_consensus::raft::LeaderState;
use saltern_wire::MasterId;
use saltern_wire::master::{MasterList, MasterRecord, MasterState, Role, VOTERS_MAX, majority};
use std::collections::BTreeSet;

/// One step. Each is harmless to take twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// A change of the voters was left half done by a leader that died: finish it.
    Settle,
    /// This leader is not to lead any more: another voter is.
    HandOver {
        /// Who is to lead.
        successor: MasterId,
        /// Why this one is not.
        why: &'static str,
    },
    /// A member that the master list does not name leaves the group.
    Remove(MasterId),
    /// Exactly these vote; any other former voter stays as a learner.
    Voters {
        /// Who votes from then on.
        voters: BTreeSet<MasterId>,
        /// What it is for, for people.
        why: String,
    },
    /// A master of the master list begins to receive the log.
    AddLearner(MasterId),
    /// A master that has caught up is active from now on.
    Activate(MasterId),
}

impl Step {
    /// Who votes after it, if it takes a vote away or gives one.
    pub fn voters_after(&self, voters: &BTreeSet<MasterId>) -> Option<BTreeSet<MasterId>> {
        match self {
            Self::Voters { voters: after, .. } => Some(after.clone()),
            Self::Remove(gone) if voters.contains(gone) => {
                Some(voters.iter().copied().filter(|id| id != gone).collect())
            }
            Self::Settle
            | Self::HandOver { .. }
            | Self::Remove(_)
            | Self::AddLearner(_)
            | Self::Activate(_) => None,
        }
    }
}

/// Whether a majority of `voters` is among those who answer.
pub fn bears(voters: &BTreeSet<MasterId>, reachable: &BTreeSet<MasterId>) -> Result<(), String> {
    let answer = voters.intersection(reachable).count();
    let need = majority(voters.len());
    if !voters.is_empty() && answer >= need {
        return Ok(());
    }

    Err(format!(
        "of {} voters that would remain {answer} answer and {need} are needed",
        voters.len()
    ))
}

/// What the leader knows.
#[derive(Debug, Clone)]
pub struct View<'a> {
    /// This master, which leads.
    pub own: MasterId,
    /// What is wanted.
    pub master_list: &'a MasterList,
    /// What is.
    pub group: &'a LeaderState,
    /// Members that answered the last probe; this one included.
    pub reachable: &'a BTreeSet<MasterId>,
    /// Learners that may not vote: too far away for the group's timing, or too far behind in files.
    pub far: &'a BTreeSet<MasterId>,
}

/// The next step, if there is one. An error says why a step that is due has to wait.
pub fn next(view: &View<'_>) -> Result<Option<Step>, String> {
    if view.group.joint {
        return Ok(Some(Step::Settle));
    }

    // Removals come first: a voter that is gone for ever only makes the majority larger, so that
    // the group never bears less for its removal than before.
    if let Some(step) = view.let_go()? {
        return Ok(Some(step));
    }
    if let Some(step) = view.step_aside() {
        return Ok(Some(step));
    }
    if let Some(step) = view.settle_voters()? {
        return Ok(Some(step));
    }

    Ok(view.take_in())
}

/// The best voter to lead in the place of `own`: one that keeps up, answers, stays and has most of
/// the log. `None` if there is none.
pub fn successor(view: &View<'_>) -> Option<MasterId> {
    let fit = |id: &&MasterId| {
        **id != view.own
            && view.reachable.contains(id)
            && view.keeps_up(**id)
            && view.master_list.master(**id).is_some_and(|record| stays(record))
    };

    view.group
        .voters
        .iter()
        .filter(fit)
        .max_by_key(|id| (view.matched(**id), std::cmp::Reverse(**id)))
        .copied()
}

fn stays(record: &MasterRecord) -> bool {
    record.role == Role::Voter && record.state != MasterState::Draining
}

impl View<'_> {
    fn matched(&self, id: MasterId) -> Option<u64> {
        self.group.matched.get(&id).copied().flatten()
    }

    fn keeps_up(&self, id: MasterId) -> bool {
        self.matched(id).is_some_and(|index| index + LAG_MAX >= self.group.last_log)
    }

    /// The first member that the master list does not name.
    fn let_go(&self) -> Result<Option<Step>, String> {
        let members = self.group.voters.iter().chain(&self.group.learners);
        let Some(gone) = members.copied().find(|id| self.master_list.master(*id).is_none()) else {
            return Ok(None);
        };

        if gone == self.own {
            // No master that stays may lead: any other voter is better than one that has left.
            let any =
                self.group.voters.iter().find(|id| **id != gone && self.reachable.contains(id));
            let successor = successor(self).or(any.copied()).ok_or("no other voter answers")?;
            return Ok(Some(Step::HandOver { successor, why: "it left the master list" }));
        }

        if self.group.voters.contains(&gone) {
            let mut after = self.group.voters.clone();
            after.remove(&gone);
            bears(&after, self.reachable)
                .map_err(|cause| format!("master {gone} cannot leave the group yet: {cause}"))?;
        }

        Ok(Some(Step::Remove(gone)))
    }

    /// A leader that gives its minions away, or is to be a learner, hands over first.
    fn step_aside(&self) -> Option<Step> {
        let own = self.master_list.master(self.own)?;
        let why = match (own.role, own.state) {
            (Role::Learner, _) => "it is to vote no more",
            (Role::Voter, MasterState::Draining) => "it is draining",
            (Role::Voter, MasterState::Joining | MasterState::Active) => return None,
        };
        successor(self).map(|successor| Step::HandOver { successor, why })
    }

    /// One voter less that is to be a learner, one more that has caught up, or one in the place of
    /// the other.
    fn settle_voters(&self) -> Result<Option<Step>, String> {
        let role = |id: &MasterId| self.master_list.master(*id).map(|record| record.role);
        let demoted = self
            .group
            .voters
            .iter()
            .copied()
            .find(|id| *id != self.own && role(id) == Some(Role::Learner));
        let room = self.group.voters.len() - usize::from(demoted.is_some()) < VOTERS_MAX;
        let fit = |id: &MasterId| {
            role(id) == Some(Role::Voter) && self.keeps_up(*id) && !self.far.contains(id)
        };
        let promoted = self.group.learners.iter().copied().find(|id| room && fit(id));
        let mut voters = self.group.voters.clone();

        let name = |id: MasterId| self.name(id);
        let why = match (demoted, promoted) {
            (None, None) => return Ok(None),
            (None, Some(new)) => format!("{} has caught up and votes from now on", name(new)),
            (Some(old), None) => format!("{} votes no more and stays as a learner", name(old)),
            (Some(old), Some(new)) => format!("{} votes in the place of {}", name(new), name(old)),
        };

        demoted.iter().for_each(|old| _ = voters.remove(old));
        voters.extend(promoted);
        bears(&voters, self.reachable)
            .map_err(|cause| format!("the voters cannot be changed yet ({why}): {cause}"))?;
        Ok(Some(Step::Voters { voters, why }))
    }

    /// The first master of the master list that comes in.
    fn take_in(&self) -> Option<Step> {
        for master in &self.master_list.masters {
            let votes = self.group.voters.contains(&master.id);
            if !votes && !self.group.learners.contains(&master.id) {
                return Some(Step::AddLearner(master.id));
            }
            if master.state == MasterState::Joining && (votes || self.keeps_up(master.id)) {
                return Some(Step::Activate(master.id));
            }
        }
        None
    }

    fn name(&self, id: MasterId) -> String {
        self.master_list
            .master(id)
            .map_or_else(|| format!("master {id}"), |record| record.name.clone())
    }
}

#[cfg(test)]
mod tests;
