//! Tracks how long voters have been unreachable, and picks a learner to replace one that has been
//! gone for too long. The module is pure: the current time is an argument.
//!
//! Replacement is off unless the setting `auto_replace` is on. A long absence may be intended, for
//! example when an operator takes a machine down for an hour.

use super::LAG_MAX;
use super::reconcile::MembershipView;
use saltern_model::settings::Settings;
use saltern_wire::MasterId;
use saltern_wire::cast;
use saltern_wire::master::{MasterList, MasterRecord, MasterState, Role, majority};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest gap between two observations after which the recorded absences are still trusted. A
/// longer gap means that the leader itself was stalled, so they are discarded.
const OBSERVATION_GAP_MAX: Duration = Duration::from_secs(5);

/// The leader's record of which members are unreachable, and since when. All times are monotonic.
#[derive(Debug, Clone, Default)]
pub struct Absences {
    since: BTreeMap<MasterId, Duration>,
    last_observed: Option<Duration>,
}

impl Absences {
    /// Records an observation at `now`. Of `members`, only those in `reachable` responded to their
    /// last probe.
    pub fn observe(
        &mut self,
        members: &BTreeSet<MasterId>,
        reachable: &BTreeSet<MasterId>,
        now: Duration,
    ) {
        if self.last_observed.is_some_and(|last| now.saturating_sub(last) > OBSERVATION_GAP_MAX) {
            self.since.clear();
        }

        self.last_observed = Some(now);
        self.since.retain(|id, _| members.contains(id) && !reachable.contains(id));
        for id in members.difference(reachable) {
            self.since.entry(*id).or_insert(now);
        }
    }

    /// Discards all recorded absences. Call this when the master is no longer the leader.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns how long the member `id` has been unreachable, or `None` if it is not recorded as
    /// absent.
    pub fn absent_for(&self, id: MasterId, now: Duration) -> Option<Duration> {
        self.since.get(&id).map(|since| now.saturating_sub(*since))
    }
}

/// Plans to replace a voter that has been unreachable for too long with a learner from the same
/// region. Returns the next master list, in which the absent voter is a learner, and a message for
/// the log.
///
/// Returns `None` if `auto_replace` is off, no voter is overdue, no learner is suitable, or too few
/// voters would be reachable afterwards.
pub fn plan_replacement(
    view: &MembershipView<'_>,
    settings: &Settings,
    absences: &Absences,
    now: Duration,
) -> Option<(MasterList, String)> {
    if !settings.auto_replace {
        return None;
    }

    let timeout = Duration::from_secs(settings.auto_replace_seconds);
    let is_overdue = |record: &&MasterRecord| {
        record.role == Role::Voter
            && view.group.voters.contains(&record.id)
            && absences.absent_for(record.id, now).is_some_and(|absence| absence >= timeout)
    };
    let absent = view.master_list.masters.iter().find(is_overdue)?;

    // A learner keeps up if its replicated log is at most `LAG_MAX` entries behind the leader's.
    let keeps_up = |record: &MasterRecord| {
        let matched = view.group.matched.get(&record.id).copied().flatten();
        matched.is_some_and(|index| index + LAG_MAX >= view.group.last_log)
    };

    let is_suitable = |record: &&MasterRecord| {
        view.group.learners.contains(&record.id)
            && view.reachable.contains(&record.id)
            && !view.ineligible.contains(&record.id)
            && record.region == absent.region
            && record.state == MasterState::Active
            && keeps_up(record)
    };

    // Prefer a master that was meant to vote but found no free slot, over one that an operator
    // chose to keep as a learner.
    let successor = view
        .master_list
        .masters
        .iter()
        .filter(is_suitable)
        .min_by_key(|record| (record.role == Role::Learner, record.id))?;

    // The reachable voters after the swap must be a majority, and at least `min_voters`.
    let mut new_voters = view.group.voters.clone();
    new_voters.remove(&absent.id);
    new_voters.insert(successor.id);
    let reachable_count = new_voters.intersection(view.reachable).count();
    if reachable_count < majority(new_voters.len())
        || reachable_count < cast::saturating::<usize>(settings.min_voters)
    {
        return None;
    }

    let mut next = view.master_list.clone();
    next.version += 1;

    for record in &mut next.masters {
        if record.id == absent.id {
            record.role = Role::Learner;
        } else if record.id == successor.id {
            record.role = Role::Voter;
        }
    }

    let message = format!(
        "{} has been unreachable for {} s, so {} replaces it as a voter (both are in region {})",
        absent.name, settings.auto_replace_seconds, successor.name, absent.region
    );
    Some((next, message))
}

#[cfg(test)]
mod tests;
