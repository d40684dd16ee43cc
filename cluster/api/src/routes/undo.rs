//! The route that chooses the minions and the jobs for the undo of a job or a rollout (ADR 148).
//!
//! It changes nothing. The undo itself is a plan, which is made and applied through
//! `POST /v1/jobs`.

use super::extract::Fresh;
use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, PathPart};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::undo::UndoScope;
use saltern_model::access::ReadScope;
use saltern_model::freeze::name_some;
use saltern_model::rollout::view::JobPurpose;
use saltern_model::rollout::{Rollout, RolloutStatus};
use saltern_store::Tables;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::Invocation;
use saltern_wire::job::{Job, Outcome, OutcomeKind, Progress};
use saltern_wire::plan::{APPLY_PLAN, PLAN};
use saltern_wire::state_call::{RunMode, StateCall};
use saltern_wire::state_run::{shows_applied_change, tagged_entries};
use saltern_wire::undo::{UNDO_KEYWORD, UNDONE_TAG, UNREPORTED_CHANGES_KEY, count_not_undone};
use saltern_wire::{JobId, MinionId, Ordinal};
use std::sync::Arc;

/// Handles `GET /v1/jobs/{jid}/undo`: returns the minions that a job or a rollout may have changed,
/// among those that the operator may read.
///
/// Fails with `NotFound` if there is no such job or rollout, with `Invalid` if the job has applied
/// no states or is an orchestration, and with `Conflict` if the rollout, or that of the job, has
/// not ended.
pub async fn scope(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    _: Fresh,
) -> ApiResult<UndoScope> {
    let id: JobId = id.parse()?;
    api.read_unpinned(move |_, tables| {
        match tables.current_rollout_record(id, &operator.scope)? {
            Some(rollout) => scope_of_rollout(tables, id, &rollout),
            None => {
                refuse_orchestration(tables, id, &operator)?;
                scope_of_job(tables, id, &operator.scope)
            }
        }
    })
    .await
}

/// Returns whether `operator` may plan and apply an undo on all of `minions`. This only decides
/// what a page offers, because each job is checked when it is submitted.
pub fn is_permitted(api: &Api, operator: &Operator, minions: &[MinionId]) -> bool {
    let grant = api.pusher(operator).grant;
    [PLAN, APPLY_PLAN].into_iter().all(|function| {
        let mut call = Invocation { function: function.into(), ..Invocation::default() };
        call.keywords.insert(UNDO_KEYWORD.to_owned(), "last".into());
        let call = DescribedCall::look_up(&call);
        grant.may_run(&operator.name, &call, minions.iter().map(Some)).is_ok()
    })
}

/// Fails with `Conflict` unless the rollout `id` has ended. It would go on counting the undone
/// minions as healthy.
fn require_ended(id: JobId, status: RolloutStatus) -> Result<(), HttpError> {
    if status.has_ended() {
        return Ok(());
    }

    let message = format!(
        "rollout {id} has not ended, so it cannot be undone; wait for it, or run `saltern rollout \
         kill {id}`"
    );
    Err(HttpError::new(ApiErrorCode::Conflict, message))
}

/// Fails with `Invalid` if `id` is an orchestration that `operator` may read. The message names the
/// jobs to undo instead.
fn refuse_orchestration(tables: &Tables, id: JobId, operator: &Operator) -> Result<(), HttpError> {
    let Some(view) = tables.orchestration(id)? else { return Ok(()) };
    if !view.summary.is_visible_to(&operator.scope, operator.token) {
        return Ok(());
    }

    let mut jids = Vec::new();
    for jid in view.steps.iter().flat_map(|step| &step.jids) {
        let Some(Job { function, arguments, keywords, .. }) = tables.decoded_job(jid)? else {
            continue;
        };
        let call = Invocation { function, arguments, keywords };
        if StateCall::of(&call).is_some_and(|run| run.mode == RunMode::Apply) {
            jids.push(*jid);
        }
    }
    jids.sort_unstable_by_key(|jid| std::cmp::Reverse(*jid));

    let named = if jids.is_empty() { String::new() } else { format!(": {}", name_some(&jids)) };
    let message = format!(
        "{id} is an orchestration, which cannot be undone as a whole; undo the jobs of its steps, \
         newest first{named} (see `saltern orchestration show {id}`)"
    );
    Err(HttpError::new(ApiErrorCode::Invalid, message))
}

fn scope_of_rollout(tables: &Tables, id: JobId, rollout: &Rollout) -> Result<UndoScope, HttpError> {
    require_ended(id, rollout.status())?;

    let mut scope = UndoScope::default();
    for job in rollout.jobs.iter().filter(|job| job.purpose == JobPurpose::Apply) {
        scope.jids.push(job.jid);
        for ordinal in job.started.iter().map(Ordinal) {
            let Some(minion) = tables.name_of(ordinal) else { continue };
            let returned = tables.return_of(&job.jid, ordinal)?;
            if returned.is_none_or(|record| may_have_left_changes(&record.outcome)) {
                add_changed(&mut scope, tables, ordinal, minion);
            }
        }
    }
    Ok(scope)
}

fn scope_of_job(tables: &Tables, jid: JobId, readable: &ReadScope) -> Result<UndoScope, HttpError> {
    let mut minions = tables.progress(&jid)?;
    minions.retain(|(_, minion, _)| readable.contains(minion));
    let Some(job) = tables.decoded_job(&jid)?.filter(|_| !minions.is_empty()) else {
        let message = format!(
            "no job or rollout has the id {jid}; see `saltern job list`, or ask the minions for \
             older runs with `saltern run TARGET state.list_undoable`"
        );
        return Err(HttpError::new(ApiErrorCode::NotFound, message));
    };

    if let Some((_, id)) = job.cause.as_ref().and_then(|cause| cause.workflow())
        && let Some(status) = tables.rollout_status(id)
    {
        require_ended(id, status)?;
    }

    let Job { function, arguments, keywords, .. } = job;
    let call = Invocation { function, arguments, keywords };
    if StateCall::of(&call).is_none_or(|run| run.mode != RunMode::Apply) {
        let message = format!(
            "job {jid} ({}) has applied no states, so it cannot be undone; see `saltern job list`",
            call.function
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    let mut scope = UndoScope { jids: vec![jid], ..UndoScope::default() };
    for (ordinal, minion, progress) in minions {
        let may_have_changed = match tables.return_of(&jid, ordinal)? {
            Some(record) => may_have_left_changes(&record.outcome),
            None => may_have_started(progress),
        };
        if may_have_changed {
            add_changed(&mut scope, tables, ordinal, minion);
        } else if matches!(progress, Progress::Waiting | Progress::Held) {
            scope.waiting.insert(minion);
        }
    }
    Ok(scope)
}

/// Lists `minion` in `scope` as one that may have changes.
fn add_changed(scope: &mut UndoScope, tables: &Tables, ordinal: Ordinal, minion: MinionId) {
    let minions = if tables.is_stock(ordinal) { &mut scope.stock } else { &mut scope.minions };
    minions.insert(minion);
}

/// Returns whether a minion with `progress` may have begun to run its job.
fn may_have_started(progress: Progress) -> bool {
    match progress {
        Progress::Accepted
        | Progress::Returned
        | Progress::Failed
        | Progress::Interrupted
        | Progress::Unreachable
        | Progress::Cancelled
        | Progress::GivenUp => true,
        Progress::Waiting
        | Progress::Held
        | Progress::Expired
        | Progress::Skipped
        | Progress::Killed
        | Progress::Superseded
        | Progress::LeftOut => false,
    }
}

/// Returns whether the host may still have changes of the state run that ended with `outcome`.
fn may_have_left_changes(outcome: &Outcome) -> bool {
    if let Some(staying) = count_not_undone(&outcome.value[UNDONE_TAG]) {
        return staying > 0;
    }

    match outcome.kind {
        OutcomeKind::Refused => false,
        OutcomeKind::Interrupted | OutcomeKind::OutputDropped => true,
        OutcomeKind::Finished => {
            let mut entries = tagged_entries(&outcome.value).into_iter().flatten();
            shows_applied_change(&outcome.value)
                || entries.any(|(_, entry)| entry[UNREPORTED_CHANGES_KEY] == true)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::undo::REPORT_KEY;
    use serde_json::json;

    #[test]
    fn only_a_run_whose_changes_may_remain_needs_an_undo() {
        let tag = "file_|-a_|-/a_|-managed";
        let changed = json!({"result": true, "changes": {"diff": "New file"}});
        let failed = json!({"result": false, "changes": {}});
        let failed_halfway = json!({"result": false, "changes": {}, UNREPORTED_CHANGES_KEY: true});
        let report = |staying: &[&str]| json!({REPORT_KEY: {"not_undone": staying}});

        for (kind, value, expected) in [
            (OutcomeKind::Finished, json!({tag: changed}), true),
            (OutcomeKind::Finished, json!({tag: {"result": true, "changes": {}}}), false),
            (OutcomeKind::Finished, json!({tag: {"result": null, "changes": {"a": 1}}}), false),
            (OutcomeKind::Finished, json!({tag: failed}), false),
            (OutcomeKind::Finished, json!({tag: failed_halfway}), true),
            (OutcomeKind::Finished, json!(["No matching sls found"]), false),
            (OutcomeKind::Finished, json!({tag: changed, UNDONE_TAG: report(&[])}), false),
            (OutcomeKind::Finished, json!({tag: changed, UNDONE_TAG: report(&["/a"])}), true),
            (OutcomeKind::Interrupted, json!("the minion has crashed"), true),
        ] {
            let outcome = Outcome { kind, success: false, retcode: 2, value, duration_ms: 0 };
            assert_eq!(may_have_left_changes(&outcome), expected, "{outcome:?}");
        }
    }
}
