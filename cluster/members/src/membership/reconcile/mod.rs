//! Decides the leader's next step towards making the Raft group match the master list. The module
//! is pure; the sweep executes the steps.

use super::LAG_MAX;
use saltern_consensus::raft::LeaderState;
use saltern_wire::MasterId;
use saltern_wire::crypto::threshold::Holders;
use saltern_wire::master::{MasterList, MasterRecord, MasterState, Role, VOTERS_MAX, majority};
use std::collections::BTreeSet;

/// One action of the leader that brings the Raft group closer to the master list. Every step is
/// safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReconcileStep {
    /// Finishes a change of voters that a previous leader left in joint consensus.
    LeaveJointConsensus,
    /// Transfers leadership, because the current leader is removed, demoted or draining.
    HandOver {
        /// The voter that should become the leader.
        successor: MasterId,
        /// The reason for the transfer, for the log.
        why: &'static str,
    },
    /// Removes a member from the Raft group that is no longer in the master list.
    Remove(MasterId),
    /// Replaces the set of voters. Former voters stay in the group as learners.
    SetVoters {
        /// The complete new set of voters.
        voters: BTreeSet<MasterId>,
        /// The reason for the change, for the log.
        why: String,
    },
    /// Adds a master from the master list to the Raft group as a learner, so that it receives the
    /// log.
    AddLearner(MasterId),
    /// Marks a joining master that has caught up as `Active` in the master list.
    Activate(MasterId),
}

impl ReconcileStep {
    /// Returns the voters after this step, given the current `voters`. Returns `None` if the step
    /// neither adds nor removes a voter.
    pub fn voters_after(&self, voters: &BTreeSet<MasterId>) -> Option<BTreeSet<MasterId>> {
        match self {
            Self::SetVoters { voters: after, .. } => Some(after.clone()),
            Self::Remove(gone) if voters.contains(gone) => {
                Some(voters.iter().copied().filter(|id| id != gone).collect())
            }
            Self::LeaveJointConsensus
            | Self::HandOver { .. }
            | Self::Remove(_)
            | Self::AddLearner(_)
            | Self::Activate(_) => None,
        }
    }
}

/// Checks that a majority of `voters` is in `reachable`.
///
/// Fails with a message that gives the numbers if it is not, or if there are no voters.
pub(crate) fn require_reachable_majority(
    voters: &BTreeSet<MasterId>,
    reachable: &BTreeSet<MasterId>,
) -> Result<(), String> {
    let reachable_count = voters.intersection(reachable).count();
    let needed = majority(voters.len());
    if !voters.is_empty() && reachable_count >= needed {
        return Ok(());
    }

    Err(format!(
        "only {reachable_count} of the resulting voters would be reachable (total: {}), and a \
         quorum needs {needed}",
        voters.len()
    ))
}

/// Returns whether the CA's key is split again only after `new_voters` have become the voters.
///
/// A split that raises the number of shares needed for a signature waits, so that any majority of
/// the voters can sign at all times. It cannot wait if too few of the current `holders` stay to
/// sign, because the key would leave the cluster with the others.
pub fn reshares_after_change(holders: &Holders, new_voters: &BTreeSet<MasterId>) -> bool {
    let threshold = usize::from(holders.threshold);
    let staying_holders = new_voters.iter().filter(|id| holders.contains(**id)).count();
    majority(new_voters.len()) > threshold && staying_holders >= threshold
}

/// The leader's view of the desired and the actual membership, from which it decides the next step.
#[derive(Debug, Clone)]
pub struct MembershipView<'a> {
    /// The id of this master, which is the leader.
    pub own: MasterId,
    /// The desired membership.
    pub master_list: &'a MasterList,
    /// The actual state of the Raft group.
    pub group: &'a LeaderState,
    /// The members that responded to their last probe, including this master.
    pub reachable: &'a BTreeSet<MasterId>,
    /// The learners that must not be promoted, because their latency is too high for the group's
    /// timing or they lack revisions of files.
    pub ineligible: &'a BTreeSet<MasterId>,
}

/// Returns the next step that brings the Raft group closer to the master list, or `None` if there
/// is nothing to do now.
///
/// Fails with the reason if a step is due but must wait, because too few voters are reachable.
pub(crate) fn next_step(view: &MembershipView<'_>) -> Result<Option<ReconcileStep>, String> {
    if view.group.joint {
        return Ok(Some(ReconcileStep::LeaveJointConsensus));
    }

    // Removals come first. A voter that is gone for good only enlarges the majority, so removing it
    // never lowers the group's fault tolerance.
    if let Some(step) = view.removal_step()? {
        return Ok(Some(step));
    }
    if let Some(step) = view.hand_over_step() {
        return Ok(Some(step));
    }
    if let Some(step) = view.voter_change_step()? {
        return Ok(Some(step));
    }

    Ok(view.admission_step())
}

/// Chooses the voter that should take over leadership from this master. A candidate must be
/// reachable, caught up, meant to remain a voter, and not draining. The longest log wins, and then
/// the lowest id. Returns `None` if there is no candidate.
pub fn best_successor(view: &MembershipView<'_>) -> Option<MasterId> {
    let is_candidate = |id: &&MasterId| {
        **id != view.own
            && view.reachable.contains(id)
            && view.is_caught_up(**id)
            && view.master_list.master(**id).is_some_and(can_lead)
    };

    view.group
        .voters
        .iter()
        .filter(is_candidate)
        .max_by_key(|id| (view.matched(**id), std::cmp::Reverse(**id)))
        .copied()
}

/// Returns whether the master is meant to be a voter and is not draining.
fn can_lead(record: &MasterRecord) -> bool {
    record.role == Role::Voter && record.state != MasterState::Draining
}

impl MembershipView<'_> {
    /// Returns the highest log index that the member `id` has acknowledged, if any.
    fn matched(&self, id: MasterId) -> Option<u64> {
        self.group.matched.get(&id).copied().flatten()
    }

    /// Returns whether the member `id` lags behind the leader by at most `LAG_MAX` entries.
    fn is_caught_up(&self, id: MasterId) -> bool {
        self.matched(id).is_some_and(|index| index + LAG_MAX >= self.group.last_log)
    }

    /// Returns the step that removes the first group member that is not in the master list, if
    /// there is one. If that member is the leader itself, the step is a leadership transfer.
    ///
    /// Fails if too few other voters are reachable.
    fn removal_step(&self) -> Result<Option<ReconcileStep>, String> {
        let members = self.group.voters.iter().chain(&self.group.learners);
        let Some(removed) = members.copied().find(|id| self.master_list.master(*id).is_none())
        else {
            return Ok(None);
        };

        if removed == self.own {
            // If there is no ideal successor, any reachable voter is a better leader than one that
            // was removed.
            let fallback =
                self.group.voters.iter().find(|id| **id != removed && self.reachable.contains(id));
            let successor = best_successor(self).or(fallback.copied()).ok_or(
                "the leader was removed from the master list, but no other voter is reachable to \
                 take over",
            )?;
            return Ok(Some(ReconcileStep::HandOver {
                successor,
                why: "it was removed from the master list",
            }));
        }

        if self.group.voters.contains(&removed) {
            let mut after = self.group.voters.clone();
            after.remove(&removed);
            require_reachable_majority(&after, self.reachable).map_err(|reason| {
                format!("cannot remove master {removed} from Raft yet: {reason}")
            })?;
        }

        Ok(Some(ReconcileStep::Remove(removed)))
    }

    /// Returns a leadership transfer if the leader is draining or is meant to become a learner, and
    /// a suitable successor exists.
    fn hand_over_step(&self) -> Option<ReconcileStep> {
        let own = self.master_list.master(self.own)?;
        let why = match (own.role, own.state) {
            (Role::Learner, _) => "it is being demoted to a learner",
            (Role::Voter, MasterState::Draining) => "it is draining",
            (Role::Voter, MasterState::Joining | MasterState::Active) => return None,
        };
        best_successor(self).map(|successor| ReconcileStep::HandOver { successor, why })
    }

    /// Returns the step that demotes one voter, promotes one caught-up learner, or does both at
    /// once, as the master list requires. Returns `None` if no such change is possible.
    ///
    /// Fails if no majority of the resulting voters is reachable.
    fn voter_change_step(&self) -> Result<Option<ReconcileStep>, String> {
        let role = |id: &MasterId| self.master_list.master(*id).map(|record| record.role);
        let demoted = self
            .group
            .voters
            .iter()
            .copied()
            .find(|id| *id != self.own && role(id) == Some(Role::Learner));

        // A demotion frees a slot, which a learner can take in the same step.
        let has_free_slot = self.group.voters.len() - usize::from(demoted.is_some()) < VOTERS_MAX;
        let is_promotable = |id: &MasterId| {
            role(id) == Some(Role::Voter) && self.is_caught_up(*id) && !self.ineligible.contains(id)
        };
        let promoted =
            self.group.learners.iter().copied().find(|id| has_free_slot && is_promotable(id));
        let mut voters = self.group.voters.clone();

        let name = |id: MasterId| self.name(id);
        let why = match (demoted, promoted) {
            (None, None) => return Ok(None),
            (None, Some(new)) => format!("{} has caught up and becomes a voter", name(new)),
            (Some(old), None) => format!("{} is demoted to a learner", name(old)),
            (Some(old), Some(new)) => {
                format!("{} becomes a voter in place of {}", name(new), name(old))
            }
        };

        if let Some(old) = demoted {
            voters.remove(&old);
        }
        voters.extend(promoted);
        require_reachable_majority(&voters, self.reachable)
            .map_err(|reason| format!("cannot change the voters yet ({why}): {reason}"))?;
        Ok(Some(ReconcileStep::SetVoters { voters, why }))
    }

    /// Returns the next step for the first master that is still joining: either adding it as a
    /// learner, or activating it once it has caught up.
    fn admission_step(&self) -> Option<ReconcileStep> {
        for master in &self.master_list.masters {
            let votes = self.group.voters.contains(&master.id);
            if !votes && !self.group.learners.contains(&master.id) {
                return Some(ReconcileStep::AddLearner(master.id));
            }
            if master.state == MasterState::Joining && (votes || self.is_caught_up(master.id)) {
                return Some(ReconcileStep::Activate(master.id));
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
