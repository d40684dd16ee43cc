//! Summaries of the returns of plans and state runs, in which equal results from many minions are
//! merged into one entry.
//!
//! **Invariants.** A minion may return anything. A return that is not shaped like state results
//! counts as an error of that minion. Only one return is in memory at a time, besides the distinct
//! results, whose size is bounded.

use super::view::{ViewError, missing};
use crate::presence::Presence;
use crate::target::unmatched_of_job;
use roaring::RoaringBitmap;
use saltern_api_types::MissingMinion;
use saltern_api_types::changes::{Drift, JobChanges};
use saltern_api_types::grouping::{
    ChangesBuilder, DISTINCT_BYTES_MAX, PLAN_BYTES_MAX, is_plan_too_large, parse_leftovers,
    parse_state_results, used_stale,
};
use saltern_model::access::ReadScope;
use saltern_store::view::PlanFinding;
use saltern_store::{StoreError, Tables};
use saltern_wire::cast;
use saltern_wire::fetch::Revisions;
use saltern_wire::job::Outcome;
use saltern_wire::patch::is_patch;
use saltern_wire::plan::{AT_KEYWORD, PLAN, PlanId};
use saltern_wire::state_call;
use saltern_wire::state_run::{fingerprint, outline};
use saltern_wire::{JobId, MinionId, Ordinal, Value};
use serde_json::json;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Summarises what the job `id` changed, or would change if it is a plan (a dry run), on the
/// minions in `scope`. Returns `None` if the job does not exist or targets none of these minions.
///
/// Fails with `Large` if the distinct results are too large, and with `Store` if the tables cannot
/// be read.
pub fn changes(
    tables: &Tables,
    presence: &Presence,
    id: PlanId,
    scope: &ReadScope,
) -> Result<Option<JobChanges>, ViewError> {
    summarize(tables, presence, id, scope, Detail::Full)
}

/// Returns the same as [`changes`] for all minions, but without the content of the changes. A few
/// large returns thus cannot keep a rollout from the other minions.
///
/// Fails as [`changes`] does.
pub fn brief_changes(
    tables: &Tables,
    presence: &Presence,
    id: PlanId,
) -> Result<Option<JobChanges>, ViewError> {
    summarize(tables, presence, id, &ReadScope::default(), Detail::Brief)
}

/// The amount of detail in a summary.
#[derive(Clone, Copy, PartialEq)]
enum Detail {
    Full,
    Brief,
}

/// Does the work of [`changes`] and [`brief_changes`].
fn summarize(
    tables: &Tables,
    presence: &Presence,
    id: PlanId,
    scope: &ReadScope,
    detail: Detail,
) -> Result<Option<JobChanges>, ViewError> {
    let jid = id.jid;
    let Some(stored) = tables.job(&jid)? else { return Ok(None) };

    // Ignore returns that are recorded while this function reads, so that a single cut-off time
    // defines which returns were shown.
    let age = tables.time().since(stored.opened);
    let within = id.within.map_or(age, |within| within.min(age));

    let mut minions = tables.progress(&jid)?;
    let targeted = minions.len();
    minions.retain(|(_, minion, _)| scope.contains(minion));
    minions.sort_by(|(_, one, _), (_, other, _)| one.cmp(other));
    if minions.is_empty() {
        return Ok(None);
    }

    let readable = minions.iter().map(|(ordinal, ..)| ordinal.0).collect();
    let notices = tables.job_notices(&stored.job, Some(&readable));

    // Group the returns recorded before the cut-off, and list all other minions as missing.
    let mut grouping =
        ChangesBuilder::new(jid, stored.job.revisions.clone().unwrap_or_default(), notices);
    if stored.job.function == PLAN {
        grouping.mark_as_plan();
    }
    if is_patch(&stored.job.function, &stored.job.keywords) {
        grouping.mark_as_patch();
    }
    if detail == Detail::Brief {
        grouping.make_brief();
    }

    let mut latest_return = stored.opened;
    for (ordinal, minion, progress) in minions.iter().cloned() {
        match tables.return_of(&jid, ordinal)? {
            Some(record) if record.recorded.since(stored.opened) <= within => {
                latest_return = latest_return.max(record.recorded);
                grouping.add(&record.minion, &record.outcome);
            }

            // The minion has not returned, or has returned after the cut-off.
            late => {
                let mut absent = missing(tables, presence, minion, progress, jid, stored.opened);
                if late.is_some() {
                    absent = MissingMinion::new(
                        absent.minion,
                        absent.state,
                        "returned too late to be included",
                    );
                }
                grouping.add_missing(absent);
            }
        }

        check_size(jid, grouping.bytes())?;
    }

    let mut changes = grouping.finish();

    // If some targeted minions are not shown, the plan id includes the time of the last return
    // shown. Applying the plan then skips minions that returned later.
    let is_complete = changes.missing.is_empty() && minions.len() == targeted;
    let cut_off = if is_complete { None } else { Some(latest_return.since(stored.opened)) };
    changes.plan = (stored.job.function == PLAN).then_some(PlanId { jid, within: cut_off });

    // Also list the minions that the target names but that the job did not match.
    changes.missing.extend(
        unmatched_of_job(tables, &stored.job).into_iter().filter(|one| scope.contains(&one.minion)),
    );
    Ok(Some(changes))
}

/// Returns the outcome of the plan `id` on the minion `ordinal`. Returns `None` if the minion has
/// not returned, or only after the plan's cut-off. A return that is too large to be reviewed
/// counts as none.
///
/// Fails if the tables cannot be read.
pub fn planned_outcome(
    tables: &Tables,
    id: PlanId,
    ordinal: Ordinal,
) -> Result<Option<Outcome>, StoreError> {
    let Some(record) = tables.return_of(&id.jid, ordinal)? else { return Ok(None) };
    if is_plan_too_large(&record.minion, &record.outcome.value) {
        return Ok(None);
    }

    let Some(within) = id.within else { return Ok(Some(record.outcome)) };

    let opened = tables.job_opened_at(&id.jid)?;
    let is_timely = opened.is_some_and(|opened| record.recorded.since(opened) <= within);
    Ok(is_timely.then_some(record.outcome))
}

/// Returns the drift of the minions in `scope`, which is the states that a plan (a dry run) found
/// to need changes. The result is sorted by minion id.
///
/// The state machine decides which plans count and which of their states are still drifted. This
/// function adds the details from the plans' returns, up to [`PLAN_BYTES_MAX`] for each minion and
/// [`DISTINCT_BYTES_MAX`] in all. Findings that do not fit are only counted.
///
/// Fails if the tables cannot be read.
pub fn drift(tables: &Tables, scope: &ReadScope) -> Result<Vec<Drift>, StoreError> {
    let mut minions = tables.accepted();
    minions.retain(|(_, minion)| scope.contains(minion));
    minions.sort_by(|(_, one), (_, other)| one.cmp(other));

    // Many minions share a plan, so each job is read only once.
    let mut revisions_by_job = BTreeMap::new();
    let mut drifts = Vec::new();

    // Half of the room is reserved in equal shares, so that no minion can take that of the others.
    let share = DISTINCT_BYTES_MAX / 2 / minions.len().max(1);
    let mut room = DISTINCT_BYTES_MAX / 2;
    for (ordinal, minion) in minions {
        room += share;
        let room_min = room.saturating_sub(PLAN_BYTES_MAX);
        for (age, plan) in tables.health_of(ordinal)?.plans.iter().rev().enumerate() {
            let revisions = match revisions_by_job.entry(plan.jid) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => {
                    unknown.insert(tables.job(&plan.jid)?.and_then(|stored| stored.job.revisions))
                }
            };
            let record = tables.return_of(&plan.jid, ordinal)?;
            let is_newest_stored = age == 0 && record.is_some();
            let value = record.map(|record| record.outcome.value).unwrap_or_default();
            let mut drift = describe_drift(&minion, plan, value, revisions.as_ref());

            // An entry without findings shows when the minion was last checked.
            if is_newest_stored || plan.drifted.count() > 0 || drift.has_leftovers() {
                room -= shorten(&mut drift, room - room_min);
                drifts.push(drift);
            }
        }
    }
    Ok(drifts)
}

/// Shortens the lists in `drift` to at most `bytes_max` of JSON, and returns their size. The
/// findings give way first, because stale environments may mean that they are wrong.
///
/// An entry that is stale stays so. Its shortest form has a bounded size, and may exceed
/// `bytes_max` without being counted.
fn shorten(drift: &mut Drift, bytes_max: usize) -> usize {
    if json!([[], [], drift.stale]).to_string().len() > bytes_max {
        drift.stale.truncate(1);
        for problem in &mut drift.stale {
            problem.environments.truncate(1);
            problem.source = "a source".into();
            problem.reason = "see `saltern files environments` for this and other problems".into();
        }
    }

    let size =
        |drift: &Drift| json!([drift.states, drift.leftovers, drift.stale]).to_string().len();
    if size(drift) > bytes_max {
        drift.drop_details();
    }
    size(drift).min(bytes_max)
}

/// Describes the findings of `plan` on `minion`. `value` is the minion's return, or null if the job
/// has expired.
fn describe_drift(
    minion: &MinionId,
    plan: &PlanFinding,
    mut value: Value,
    revisions: Option<&Revisions>,
) -> Drift {
    let leftovers = parse_leftovers(&value);
    let stale = revisions.map(|pinned| used_stale(pinned, &value)).unwrap_or_default();

    if let Some(entries) = value.as_object_mut() {
        entries.retain(|tag, _| plan.drifted.fingerprints.contains(&fingerprint(tag)));
    }
    let states = parse_state_results(&value).unwrap_or_default();

    Drift {
        minion: minion.clone(),
        jid: plan.jid,
        checked: plan.checked,
        unlisted: plan.drifted.count().saturating_sub(cast::saturating::<u32>(states.len())),
        states,
        leftovers,
        unlisted_leftovers: 0,
        stale,
    }
}

/// The minions on which the plans of one schedule have found drift. Each return is read only once,
/// and a minion keeps its result until it returns for a newer plan.
#[derive(Debug, Default)]
pub struct DriftTally {
    /// The newest plan that has been seen.
    jid: Option<JobId>,
    /// The minions whose returns for that plan have been read.
    read: RoaringBitmap,
    drifted: RoaringBitmap,
}

impl DriftTally {
    /// The maximum number of returns that one update reads.
    const RETURNS_MAX: usize = 500;

    /// Reads further returns of the plan `jid`. Does nothing if that job has expired, or if it is a
    /// plan for an earlier revision, an undo or a patch run.
    ///
    /// Fails if the tables cannot be read.
    pub fn update(&mut self, tables: &Tables, jid: JobId) -> Result<(), StoreError> {
        let stored = tables.job(&jid)?;
        let stored = stored.filter(|stored| !stored.job.keywords.contains_key(AT_KEYWORD));
        let stored =
            stored.filter(|stored| !state_call::has_built_in_states(PLAN, &stored.job.keywords));
        let Some(stored) = stored else { return Ok(()) };
        if self.jid.replace(jid) != Some(jid) {
            self.read.clear();
            self.drifted &= &stored.expected;
        }

        let unread = &stored.answered - &self.read;
        for number in unread.iter().take(Self::RETURNS_MAX) {
            let record = tables.return_of(&jid, Ordinal(number))?;
            self.read.insert(number);

            // A plan that has failed says nothing about drift.
            let states = record.as_ref().and_then(|record| outline(&record.outcome.value));
            let Some(states) = states else { continue };
            if states.iter().any(|state| state.is_drift) {
                self.drifted.insert(number);
            } else {
                self.drifted.remove(number);
            }
        }
        Ok(())
    }

    /// Returns the number of minions that have drifted, or `None` if no plan has been seen.
    pub fn count(&self) -> Option<u64> {
        self.jid.map(|_| self.drifted.len())
    }
}

fn check_size(jid: JobId, bytes: usize) -> Result<(), ViewError> {
    if bytes > DISTINCT_BYTES_MAX {
        Err(ViewError::Large { jid, bytes_max: DISTINCT_BYTES_MAX })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;

    #[test]
    fn stale_environments_count_against_the_room_and_never_disappear() {
        let problem = json!({
            "tree": "files",
            "environments": ["base", "dev"],
            "source": "git",
            "since": LogicalTime::ZERO,
            "reason": "a".repeat(500),
        });
        let full = Drift {
            minion: "web-1".parse().unwrap(),
            jid: JobId::mint(LogicalTime::ZERO, 1),
            checked: LogicalTime::ZERO,
            states: Vec::new(),
            unlisted: 0,
            leftovers: Vec::new(),
            unlisted_leftovers: 0,
            stale: vec![serde_json::from_value(problem).unwrap(); 16],
        };

        let mut drift = full.clone();
        assert!(shorten(&mut drift, 16_000) > 8_000);
        assert_eq!(drift, full);

        assert!(shorten(&mut drift, 8_000) < 250);
        assert_eq!(shorten(&mut drift, 0), 0);
        assert_eq!(drift.stale.len(), 1);
    }
}
