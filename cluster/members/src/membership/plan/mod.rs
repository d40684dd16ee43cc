//! Works out the effects of a membership change before anything is changed. The module is pure. The
//! same plan is shown to the operator and decides whether the master refuses the change.

use super::{LAG_MAX, minion_count};
use saltern_api_types::member::{MemberChange, MemberPlan};
use saltern_wire::MasterId;
use saltern_wire::master::{MasterList, MasterRecord, MasterState, Role, VOTERS_MAX, majority};
use std::collections::{BTreeMap, BTreeSet};

/// The current state of the cluster, as the input for planning a membership change.
#[derive(Debug, Clone)]
pub struct ClusterSituation<'a> {
    /// The current master list, which describes the desired membership.
    pub master_list: &'a MasterList,
    /// The current voters of the Raft group.
    pub voters: BTreeSet<MasterId>,
    /// The masters that responded to their last probe, including the master that plans.
    pub reachable: BTreeSet<MasterId>,
    /// The number of log entries by which each member lags, if known.
    pub lag: BTreeMap<MasterId, u64>,
    /// The reachable masters that lack a revision of files or pillar that another master has.
    pub missing_files: BTreeSet<MasterId>,
    /// The reachable voters that have less than their disk reserve free.
    pub short_of_space: BTreeSet<MasterId>,
    /// The current leader, if there is one.
    pub leader: Option<MasterId>,
    /// The number of minions attached to each reachable master.
    pub minions: BTreeMap<MasterId, u64>,
}

/// The result of planning a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembershipPlan {
    /// The description of the change for the operator.
    pub view: MemberPlan,
    /// The unsigned master list to commit. It is `None` if the change is refused or the master list
    /// needs no change.
    pub next: Option<MasterList>,
}

/// The error for a name or id that matches no master in the master list.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("master {wanted:?} not found; the masters are {known}")]
pub struct NoSuchMaster {
    wanted: String,
    known: String,
}

impl ClusterSituation<'_> {
    /// Returns the master with the given name, or else with the given id.
    ///
    /// Fails if the master list contains neither.
    pub fn find(&self, name_or_id: &str) -> Result<&MasterRecord, NoSuchMaster> {
        let named = self.master_list.masters.iter().find(|master| master.name == name_or_id);
        let numbered =
            || self.master_list.masters.iter().find(|master| master.id.to_string() == name_or_id);
        named.or_else(numbered).ok_or_else(|| NoSuchMaster {
            wanted: name_or_id.into(),
            known: self.names(self.master_list.masters.iter().map(|master| master.id)).join(", "),
        })
    }

    /// Plans `change` for the master with the given name or id. An unsafe change yields a plan that
    /// is marked as refused.
    ///
    /// Fails if there is no such master. Removing an unknown master succeeds with an empty plan, so
    /// that a removal can be repeated.
    pub fn plan(
        &self,
        change: MemberChange,
        name_or_id: &str,
    ) -> Result<MembershipPlan, NoSuchMaster> {
        let subject = match self.find(name_or_id) {
            Ok(subject) => subject,
            Err(_) if change == MemberChange::Remove => return Ok(self.already_removed(name_or_id)),
            Err(error) => return Err(error),
        };

        let mut builder = PlanBuilder::new(self, change, subject);
        match change {
            MemberChange::Promote => builder.promote(),
            MemberChange::Demote => builder.demote(),
            MemberChange::Remove => builder.remove(),
            MemberChange::Drain => builder.drain(),
            MemberChange::Undrain => builder.undrain(),
        }

        Ok(builder.finish())
    }

    /// Returns the current voters without those that the master list has already demoted or
    /// removed.
    fn remaining_voters(&self) -> BTreeSet<MasterId> {
        let stays = |id: &&MasterId| {
            self.master_list.master(**id).is_some_and(|record| record.role == Role::Voter)
        };
        self.voters.iter().filter(stays).copied().collect()
    }

    /// Returns those of `voters` that are reachable and have their disk reserve free.
    fn writers(&self, voters: &BTreeSet<MasterId>) -> BTreeSet<MasterId> {
        let reachable = voters.intersection(&self.reachable).copied();
        reachable.filter(|id| !self.short_of_space.contains(id)).collect()
    }

    /// Returns how many more of `voters` can fail before those that can write are no longer a
    /// majority.
    fn tolerance(&self, voters: &BTreeSet<MasterId>) -> u32 {
        let spare = self.writers(voters).len().saturating_sub(majority(voters.len()));
        u32::try_from(spare).unwrap_or(0)
    }

    /// Returns the names of the masters `ids`. A master that is not in the master list is called
    /// `master <id>`.
    fn names(&self, ids: impl IntoIterator<Item = MasterId>) -> Vec<String> {
        let name = |id| {
            self.master_list
                .master(id)
                .map_or_else(|| format!("master {id}"), |record| record.name.clone())
        };
        ids.into_iter().map(name).collect()
    }

    /// Returns the empty plan for removing a master that is not in the master list. Repeating a
    /// removal thus succeeds and changes nothing.
    fn already_removed(&self, name_or_id: &str) -> MembershipPlan {
        let voters = self.remaining_voters();
        let names = self.names(voters.iter().copied());
        let tolerance = self.tolerance(&voters);
        let known = self.names(self.master_list.masters.iter().map(|master| master.id)).join(", ");
        let view = MemberPlan {
            change: MemberChange::Remove,
            master: MasterId(0),
            name: name_or_id.into(),
            master_list: (self.master_list.generation, self.master_list.version),
            steps: Vec::new(),
            warnings: vec![format!(
                "master {name_or_id:?} not found, so there is nothing to remove; the masters are \
                 {known}"
            )],
            refused: None,
            voters: (names.clone(), names),
            tolerance: (tolerance, tolerance),
        };

        MembershipPlan { view, next: None }
    }
}

/// A builder that collects the steps, warnings and resulting master list of one membership change.
struct PlanBuilder<'a> {
    situation: &'a ClusterSituation<'a>,
    /// The master that the change applies to.
    subject: &'a MasterRecord,
    change: MemberChange,
    /// The voters after the change.
    voters_after: BTreeSet<MasterId>,
    next: Option<MasterList>,
    steps: Vec<String>,
    warnings: Vec<String>,
    refused: Option<String>,
}

impl<'a> PlanBuilder<'a> {
    fn new(
        situation: &'a ClusterSituation<'a>,
        change: MemberChange,
        subject: &'a MasterRecord,
    ) -> Self {
        let after = situation.remaining_voters();
        let steps = Vec::new();
        let warnings = Vec::new();
        Self {
            situation,
            subject,
            change,
            voters_after: after,
            next: None,
            steps,
            warnings,
            refused: None,
        }
    }

    /// Plans to make the master `self.subject` a voter. Refuses if the voter limit is reached or
    /// the master is unreachable. The plan's steps and warnings are shown to the operator.
    fn promote(&mut self) {
        let subject = self.subject;
        let name = &self.subject.name;
        let is_voter = self.situation.voters.contains(&subject.id);
        if subject.role == Role::Voter && is_voter {
            return;
        }

        let desired_voters =
            self.situation.master_list.masters.iter().filter(|master| master.role == Role::Voter);
        let other_voters = desired_voters.filter(|master| master.id != subject.id).count();
        if other_voters >= VOTERS_MAX {
            let reason = format!(
                "the cluster already has {other_voters} current or planned voters, and the limit \
                 is {VOTERS_MAX}; demote one first with `saltern cluster demote`"
            );
            self.refuse(reason);
            return;
        }

        if !self.situation.reachable.contains(&subject.id) {
            let before = self.tolerance_before();
            let reason = format!(
                "{name} is unreachable, and an unreachable voter raises the number needed for a \
                 quorum without helping to reach it (voters now: {}, of which {before} can fail); \
                 start it, then try again",
                self.voters_after.len()
            );
            self.refuse(reason);
            return;
        }

        // The promotion is allowed. List what has to happen before the master votes.
        self.voters_after.insert(subject.id);
        match self.situation.lag.get(&subject.id) {
            Some(lag) if *lag <= LAG_MAX => {}
            Some(lag) => self.steps.push(format!(
                "{name} catches up with the leader (it is {lag} log entries behind)"
            )),
            None => self
                .steps
                .push(format!("{name} catches up with the leader (its progress is not known yet)")),
        }

        if self.situation.missing_files.contains(&subject.id) {
            self.steps.push(format!("{name} fetches the file revisions that it is missing"));
        }

        self.steps.push(format!("{name} becomes a voter"));
        if self.voters_after.len().is_multiple_of(2) {
            let even = self.voters_after.len();
            let odd = self.voters_after.len() - 1;
            self.warnings.push(format!(
                "{even} voters tolerate no more failures than {odd}; an odd number of voters is \
                 better"
            ));
        }

        // If an earlier request has set the role and the learner is still catching up, the master
        // list needs no change.
        if subject.role != Role::Voter {
            self.update_record(|record| record.role = Role::Voter);
        }
    }

    /// Plans to turn a voter into a learner. Refuses if the remaining voters could not work without
    /// it.
    fn demote(&mut self) {
        let subject = self.subject;
        let name = &self.subject.name;
        if subject.role == Role::Learner && !self.situation.voters.contains(&subject.id) {
            return;
        }

        self.voters_after.remove(&subject.id);
        if !self.check_remaining_voters("demoted") {
            return;
        }

        self.add_hand_over_step();
        self.steps.push(format!(
            "{name} stops voting and becomes a learner, which still publishes jobs, accepts \
             minions and serves reads"
        ));
        if subject.role != Role::Learner {
            self.update_record(|record| record.role = Role::Learner);
        }
    }

    /// Plans to remove the master `self.subject` from the cluster. Refuses if it is the only
    /// master, or if the remaining voters could not work without it.
    fn remove(&mut self) {
        let subject = self.subject;
        let name = &self.subject.name;
        self.voters_after.remove(&subject.id);

        if self.situation.master_list.masters.len() == 1 {
            self.refuse(format!(
                "{name} is the only master, so removing it would destroy the cluster; join \
                 another master first"
            ));
            return;
        }

        if !self.check_remaining_voters("removed") {
            return;
        }

        // The removal is allowed. Describe its steps for the operator.
        self.add_hand_over_step();
        self.steps
            .push(format!("{name} is removed from the master list, so minions no longer trust it"));
        if self.situation.voters.contains(&subject.id) {
            self.steps.push(format!("{name} stops being a voter"));
        }

        if self.situation.reachable.contains(&subject.id) {
            let minions = self.situation.minions.get(&subject.id).copied().unwrap_or(0);
            self.steps.push(format!(
                "{name} shuts down automatically, disconnecting {}; minions reconnect to other \
                 masters",
                minion_count(minions)
            ));

            if minions > 0 && subject.state != MasterState::Draining {
                self.warnings.push(format!(
                    "{name} still has {}; run `saltern cluster drain {name}` first to move \
                     minions gradually",
                    minion_count(minions)
                ));
            }
        } else {
            self.steps.push(format!(
                "{name} is unreachable; if it comes back, the cluster refuses it and it shuts \
                 down"
            ));
        }

        // The removed master knows the state secret, the key that encrypts secrets in the
        // replicated state and from which join tokens are derived.
        self.steps.push(
            "the remaining masters get a new cluster encryption key, and unused join tokens \
             become invalid"
                .into(),
        );

        let mut next = self.next_master_list();
        next.retire(subject.id);
        self.next = Some(next);
    }

    /// Plans to move the master's minions to other masters. Refuses if the master is still joining,
    /// or if no other master can take the minions.
    fn drain(&mut self) {
        let subject = self.subject;
        let name = &self.subject.name;

        // A master that is draining already is about to be stopped too.
        if let Some(full) = self.full_disks_in_the_way() {
            self.warnings.push(format!(
                "stopping {name} now would stop writes; free up disk space on {full} first"
            ));
        }

        match subject.state {
            MasterState::Draining => return,
            MasterState::Joining => {
                self.refuse(format!(
                    "{name} is still joining, so it has no minions to move; wait until it has \
                     joined, or remove it"
                ));
                return;
            }
            MasterState::Active => {}
        }

        let can_take_minions = |record: &&MasterRecord| {
            record.id != subject.id
                && record.state == MasterState::Active
                && self.situation.reachable.contains(&record.id)
        };

        if !self.situation.master_list.masters.iter().any(|record| can_take_minions(&record)) {
            let reason = format!(
                "no other master is active and reachable, so the minions of {name} would have \
                 nowhere to go; start or undrain another master first"
            );
            self.refuse(reason);
            return;
        }

        // The drain is allowed. Describe its steps for the operator, and mark the master in the
        // master list.
        self.add_hand_over_step();
        let minions = self.situation.minions.get(&subject.id).copied().unwrap_or(0);
        self.steps.push(format!(
            "{name} gradually moves its {} to other masters; new minions prefer other masters",
            minion_count(minions)
        ));
        self.steps.push(format!(
            "{name} remains a member; you can then stop it, or return it to service with `saltern \
             cluster undrain {name}`"
        ));
        self.update_record(|record| record.state = MasterState::Draining);
    }

    /// Plans to let a draining master accept minions again.
    fn undrain(&mut self) {
        let name = &self.subject.name;
        match self.subject.state {
            MasterState::Active | MasterState::Joining => {}
            MasterState::Draining => {
                self.steps.push(format!("{name} accepts minions again"));
                self.update_record(|record| record.state = MasterState::Active);
            }
        }
    }

    /// Checks that the voters which remain after the change can keep the cluster working. A
    /// majority of them must be reachable and have disk space, and enough of them must have all
    /// revisions of files.
    ///
    /// Returns `false` and marks the plan as refused if not. Adds a warning if the fault tolerance
    /// drops. `action` is the word for the change in messages, such as "removed".
    fn check_remaining_voters(&mut self, action: &str) -> bool {
        let name = &self.subject.name;
        let total = self.voters_after.len();
        let needed = majority(self.voters_after.len());
        let reachable_count = self.voters_after.intersection(&self.situation.reachable).count();

        if total == 0 {
            self.refuse(format!(
                "{name} is the only voter, and the cluster cannot accept writes without one; \
                 promote or join another master first"
            ));
            return false;
        }

        if reachable_count < needed {
            let dead = self.voters_after.difference(&self.situation.reachable).copied();
            let dead_names = self.situation.names(dead).join(", ");
            let remedy =
                if self.change == MemberChange::Remove { "remove" } else { "remove or demote" };
            self.refuse(format!(
                "with {name} {action}, only {reachable_count} of {total} voters would be \
                 reachable and a quorum needs {needed}, so writes would stop; bring {dead_names} \
                 back online first, or {remedy} {dead_names} instead"
            ));
            return false;
        }

        if let Some(full) = self.full_disks_in_the_way() {
            self.refuse(format!(
                "with {name} {action}, every majority would depend on a full disk, so writes \
                 would stop; free up disk space on {full} first"
            ));
            return false;
        }

        let lagging = self
            .situation
            .names(self.voters_after.intersection(&self.situation.missing_files).copied());

        // Normally a majority must have every revision of files. If the leaving master lacks files
        // itself, one such voter is enough, because that master may be unable to catch up.
        let up_to_date_needed =
            if self.situation.missing_files.contains(&self.subject.id) { 1 } else { needed };
        if reachable_count - lagging.len() < up_to_date_needed {
            self.refuse(format!(
                "with {name} {action}, only {} of {total} voters would have every file revision, \
                 and a majority is {needed}; wait until `saltern cluster status` shows that {} \
                 caught up",
                reachable_count - lagging.len(),
                lagging.join(", ")
            ));
            return false;
        }

        // The tolerance is the number of further voters that may fail without losing the quorum.
        if self.tolerance_after() < self.tolerance_before() {
            let before = self.tolerance_before();
            let after = self.tolerance_after();
            self.warnings.push(format!(
                "the number of voters that can fail without losing the quorum drops from {before} \
                 to {after}"
            ));
        }

        true
    }

    /// Returns the names of the voters with a full disk, if a majority of the voters after the
    /// change can write only with the affected master. A master that cannot write may always leave.
    fn full_disks_in_the_way(&self) -> Option<String> {
        let situation = self.situation;
        let mut writers = situation.writers(&situation.remaining_voters());
        let was_writer = writers.remove(&self.subject.id);
        let is_needed = was_writer && writers.len() < majority(self.voters_after.len());

        let full = situation.names(situation.short_of_space.iter().copied());
        (is_needed && !full.is_empty()).then(|| full.join(", "))
    }

    /// Adds a step for the leadership transfer if the affected master is the leader.
    fn add_hand_over_step(&mut self) {
        if self.situation.leader == Some(self.subject.id) {
            self.steps.push(format!(
                "{} is the leader, so it transfers leadership first",
                self.subject.name
            ));
        }
    }

    /// Returns a copy of the master list with the next version number.
    fn next_master_list(&self) -> MasterList {
        let mut next = self.situation.master_list.clone();
        next.version += 1;
        next
    }

    /// Plans the next master list, in which `change` is applied to the affected master's record.
    fn update_record(&mut self, change: impl Fn(&mut MasterRecord)) {
        let mut next = self.next_master_list();
        next.masters.iter_mut().filter(|record| record.id == self.subject.id).for_each(change);
        self.next = Some(next);
    }

    fn refuse(&mut self, reason: String) {
        self.refused = Some(reason);
    }

    fn tolerance_before(&self) -> u32 {
        self.situation.tolerance(&self.situation.remaining_voters())
    }

    fn tolerance_after(&self) -> u32 {
        self.situation.tolerance(&self.voters_after)
    }

    /// Builds the plan. A refused plan has no steps and no new master list.
    fn finish(self) -> MembershipPlan {
        let before = self.situation.names(self.situation.remaining_voters());
        let tolerance = (self.tolerance_before(), self.tolerance_after());
        let (steps, next) =
            if self.refused.is_some() { (Vec::new(), None) } else { (self.steps, self.next) };
        let view = MemberPlan {
            change: self.change,
            master: self.subject.id,
            name: self.subject.name.clone(),
            master_list: (
                self.situation.master_list.generation,
                self.situation.master_list.version,
            ),
            steps,
            warnings: self.warnings,
            refused: self.refused,
            voters: (before, self.situation.names(self.voters_after)),
            tolerance,
        };

        MembershipPlan { view, next }
    }
}

#[cfg(test)]
mod tests;
