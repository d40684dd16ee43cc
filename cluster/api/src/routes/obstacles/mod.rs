//! The route that lists everything that keeps minions from running states. This module gathers the
//! facts, and `listing` turns them into obstacles.
//!
//! **Invariants.** No minion is asked, and no quorum is needed. A check that is not made is
//! reported as such. A caller learns about a minion's pillar only if it may target by that pillar.

mod listing;

use super::extract::Fresh;
use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, Query};
use axum::Extension;
use axum::extract::State;
use listing::{MinionFacts, OpenWork, PillarFacts, Work};
use roaring::RoaringBitmap;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::obstacle::{ObstacleQuery, ObstacleReport, UncheckedReason};
use saltern_delivery::submit::no_match;
use saltern_model::access::{Actor, ReadScope, Role};
use saltern_model::automation::orchestration::OrchestrationStatus;
use saltern_model::automation::{Automation, DefinitionKind};
use saltern_model::freeze::name_some;
use saltern_render::PillarRestrictions;
use saltern_store::{StoreError, Tables};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::files::ObjectId;
use saltern_wire::runner::catalog::starts_rollout;
use saltern_wire::target::Target;
use saltern_wire::{JobId, MinionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The time for matching the targets of all schedules, some of which may need pillars.
const TARGETS_TIMEOUT: Duration = Duration::from_secs(3);

/// The time for which a request waits for its turn to render pillars.
const PILLAR_TURN_TIMEOUT: Duration = Duration::from_secs(3);

/// Handles `GET /v1/obstacles`: returns the freezes and the other obstacles of the targeted minions
/// that the operator may read.
///
/// Fails if the target is invalid, matches nothing or lists an unknown minion. A row that cannot
/// be read is reported as a check that was not made.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<ObstacleQuery>,
    _: Fresh,
) -> ApiResult<ObstacleReport> {
    let selected = select(&api, &operator, query.into_target()).await?;
    let minions = api.consensus.tables().sorted_names(&selected);

    let pillar_scope = api.jobs.pillar_scope_of(&operator.actor());
    let (mut pillars, mut work) = futures::future::join(
        examine_pillars(&api, &operator.actor().name, &minions, pillar_scope.as_ref()),
        stopped_automations(&api, &operator, &selected, pillar_scope.as_ref()),
    )
    .await;

    api.read_unpinned(move |_, tables| {
        let mut of_all = Vec::new();
        if !operator.scope.is_unrestricted() {
            of_all.push(UncheckedReason::AutomationsForbidden);
        }

        let (open, errors) = open_work(tables, &operator, &selected);
        work.extend(open);
        if let Some(error) = errors.first() {
            tracing::warn!(%error, "cannot read some open work, so the list of obstacles lacks it");
            of_all.push(UncheckedReason::WorkUnreadable);
        }

        let current = tables.revisions();
        let ahead_in = |id: &MinionId| {
            let Some(ordinal) = tables.ordinal_of(id) else { return Some(BTreeSet::new()) };
            let record = tables.last_good(ordinal).inspect_err(|error| {
                tracing::warn!(%error, minion = %id, "cannot read the last good revisions");
            });
            record.ok().map(|record| listing::environments_ahead(&record, &current))
        };

        // Grains can be large, so only those of one minion are in memory at a time.
        let facts = minions.into_iter().map(|id| MinionFacts {
            grains: tables.facts(&id).ok().flatten().map(|record| record.facts),
            pillar: pillars.remove(&id).unwrap_or(Err(UncheckedReason::PillarNotRendered)),
            ahead_in: ahead_in(&id),
            undone: tables
                .ordinal_of(&id)
                .and_then(|ordinal| tables.health_of(ordinal).ok()?.undone),
            id,
        });
        let (obstacles, unchecked) = listing::list(facts, &work, &of_all);
        Ok(ObstacleReport { freezes: tables.freezes(Some(&selected)), obstacles, unchecked })
    })
    .await
}

/// Returns the ordinals of the minions that `operator` may read and that `target` matches, if there
/// is a target.
async fn select(
    api: &Api,
    operator: &Operator,
    target: Option<Target>,
) -> Result<RoaringBitmap, HttpError> {
    let tables = api.consensus.tables();
    let readable = operator.readable_ordinals(tables).unwrap_or_else(|| tables.accepted_ordinals());
    let Some(target) = target else { return Ok(readable) };

    // A misspelt id must not look like a host without obstacles.
    let actor = operator.actor();
    let (matched, unmatched) = api.jobs.resolve(Some(&actor), &target).await?;
    if !unmatched.is_empty() {
        let message = format!(
            "the target lists {}, which you cannot access or which is not an accepted minion; \
             check it with `saltern minion list`",
            name_some(&unmatched)
        );
        return Err(HttpError::new(ApiErrorCode::NotFound, message));
    }

    let selected = matched & readable;
    if selected.is_empty() {
        return Err(no_match(Some(&actor)).into());
    }
    Ok(selected)
}

/// Returns what the pillars of `minions` say. `scope` has the minions whose pillar the caller may
/// read, if there are any. A minion is missing if its pillar was not rendered within the limits.
async fn examine_pillars(
    api: &Api,
    caller: &str,
    minions: &[MinionId],
    scope: Option<&ReadScope>,
) -> BTreeMap<MinionId, PillarFacts> {
    let mut pillars = BTreeMap::new();
    let mut to_render = Vec::new();
    let has_pillar = api.pillar.version().is_some();
    for minion in minions {
        if !has_pillar {
            pillars.insert(minion.clone(), Ok(PillarRestrictions::default()));
        } else if scope.is_some_and(|scope| scope.contains(minion)) {
            to_render.push(minion.clone());
        } else {
            pillars.insert(minion.clone(), Err(UncheckedReason::PillarForbidden));
        }
    }

    if to_render.is_empty() {
        return pillars;
    }

    // Without a limit, these requests would starve the test renderings of pushes.
    let turn = tokio::time::timeout(PILLAR_TURN_TIMEOUT, api.jobs.pillar_turn(caller)).await;
    let Ok(Ok(_permit)) = turn else { return pillars };

    for (minion, restrictions) in api.pillar.restrictions(to_render).await {
        pillars.insert(minion, restrictions.ok_or(UncheckedReason::PillarBroken));
    }
    pillars
}

/// Returns the automations that may run states and do not act now, with those of the `selected`
/// minions that they target. Returns none unless `operator` may read automations.
async fn stopped_automations(
    api: &Api,
    operator: &Operator,
    selected: &RoaringBitmap,
    pillar_scope: Option<&ReadScope>,
) -> Vec<OpenWork> {
    if !operator.scope.is_unrestricted() {
        return Vec::new();
    }

    let tables = api.consensus.tables();
    let mut stopped: Vec<(OpenWork, Option<Target>)> = Vec::new();
    for automation in tables.automations() {
        stopped.extend(stopped_automation(tables, &automation));
    }

    // A pillar target would match only among the pillars that the caller may read, and so miss
    // minions. Such a caller therefore resolves as a viewer, who matches the keys in
    // `pillar_target_keys` among all minions. Any other pillar target then fails, which leaves the
    // minions unknown.
    let actor = if pillar_scope.is_some_and(ReadScope::is_unrestricted) {
        operator.actor()
    } else {
        Actor { role: Role::Viewer, token: None, ..operator.actor() }
    };
    let narrow_all = async {
        for (work, target) in &mut stopped {
            if let Some(target) = target.as_ref()
                && let Ok((matched, _)) = api.jobs.resolve(Some(&actor), target).await
            {
                work.minions = Some(tables.sorted_names(&(matched & selected)));
            }
        }
    };

    // After the timeout, the minions of the remaining schedules stay unknown.
    let _ = tokio::time::timeout(TARGETS_TIMEOUT, narrow_all).await;
    stopped.into_iter().map(|(work, _)| work).collect()
}

/// Describes `automation`, and returns its target if it has a fixed one. Returns `None` if it runs
/// no states, or if nothing stops it.
fn stopped_automation(
    tables: &Tables,
    automation: &Automation,
) -> Option<(OpenWork, Option<Target>)> {
    let definition = &automation.definition;
    let schedule = match &definition.kind {
        DefinitionKind::Schedule(schedule) => Some(schedule),
        DefinitionKind::Rule(_) | DefinitionKind::Phases(_) | DefinitionKind::Peers(_) => None,
        DefinitionKind::Window(_)
        | DefinitionKind::Presence
        | DefinitionKind::Returner(_)
        | DefinitionKind::Runner(_)
        | DefinitionKind::Workflow(_) => return None,
    };

    // A schedule without a target calls a runner, such as `state.orchestrate`.
    let may_run_states = schedule.is_none_or(|schedule| match schedule.target() {
        Some(_) => catalog::has(schedule.function(), Flag::ReturnsStates),
        None => schedule.function().starts_with("state.") || starts_rollout(schedule.function()),
    });
    let is_disabled = schedule.is_some_and(|schedule| !schedule.enabled);
    let pause = automation.paused.as_ref().map(|pause| pause.reason.clone());
    let window = definition.window().and_then(|name| tables.window(name));
    let is_closed = window.as_ref().is_some_and(|window| !window.open);
    let is_stopped = is_disabled || pause.is_some() || is_closed;
    if !may_run_states || !is_stopped {
        return None;
    }

    let id = definition.id.clone();
    let work = Work::Automation { id, noun: definition.noun(), pause, is_disabled };
    let target = schedule.and_then(|schedule| schedule.target()).cloned();
    Some((OpenWork { work, window, minions: None, is_outdated: false }, target))
}

/// Returns the open batches, orchestrations and rollouts that `operator` may read, with those of
/// the `selected` minions that they have left. Also returns the errors for which some are missing.
fn open_work(
    tables: &Tables,
    operator: &Operator,
    selected: &RoaringBitmap,
) -> (Vec<OpenWork>, Vec<StoreError>) {
    let narrow = |minions: RoaringBitmap| Some(tables.sorted_names(&(minions & selected)));
    let mut open = Vec::new();
    let mut errors = Vec::new();

    // A staged revision is not outdated, because rolling it out is how it becomes current.
    let mut latest: BTreeSet<ObjectId> = BTreeSet::new();
    for record in tables.environments() {
        latest.insert(record.current.commit);
        latest.extend(record.staged.iter().map(|revision| revision.commit));
    }
    let is_workflow_outdated = |jid: JobId| {
        let commits = tables.workflow(jid).map(|workflow| workflow.revisions).unwrap_or_default();
        commits.iter().any(|commit| !latest.contains(commit))
    };

    for (jid, queued) in or_default(tables.queued_state_batches(), &mut errors) {
        let is_paused = tables.batch_of(&jid).is_some_and(|batch| batch.status.paused);
        let job = or_default(tables.decoded_job(&jid), &mut errors);
        let is_outdated = job.and_then(|job| job.revisions).is_some_and(|own| {
            own.files.values().chain(own.pillar.values()).any(|commit| !latest.contains(commit))
        });
        let work = Work::Batch { jid, is_paused };
        let window = tables.window_awaited_by(jid);
        open.push(OpenWork { work, window, minions: narrow(queued), is_outdated });
    }

    for row in tables.workflows() {
        let Some(workflow) = row.definition.workflow() else { continue };
        let summary = or_default(tables.orchestration_summary(workflow.jid), &mut errors);
        let Some(summary) = summary else { continue };
        if !summary.test && summary.is_visible_to(&operator.scope, operator.token) {
            let is_paused = summary.status == OrchestrationStatus::Paused;
            let work = Work::Orchestration { jid: workflow.jid, is_paused };
            let window = workflow.window.as_ref().and_then(|name| tables.window(name));
            let is_outdated = is_workflow_outdated(workflow.jid);
            open.push(OpenWork { work, window, minions: None, is_outdated });
        }
    }

    for summary in or_default(tables.rollouts(&operator.scope), &mut errors) {
        let Some(waiting_for) = summary.waiting_for else { continue };
        let id = summary.id;

        // A rollback does not wait for the window, and does not spread the rollout's revisions.
        let name = tables.workflow(id).and_then(|workflow| workflow.window);
        let window = name.filter(|_| summary.stop.is_none()).and_then(|name| tables.window(&name));
        let is_outdated = summary.stop.is_none() && is_workflow_outdated(id);
        let minions = narrow(or_default(tables.minions_left_in_rollout(id), &mut errors));
        let work = Work::Rollout { id, waiting_for };
        open.push(OpenWork { work, window, minions, is_outdated });
    }
    (open, errors)
}

/// Returns what was `read`. After an error, adds it to `errors` and returns the default.
fn or_default<T: Default>(read: Result<T, StoreError>, errors: &mut Vec<StoreError>) -> T {
    read.unwrap_or_else(|error| {
        errors.push(error);
        T::default()
    })
}
