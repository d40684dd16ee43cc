//! Routes for listing, following, pausing, resuming and killing orchestrations.
//!
//! An orchestration is started like any runner, by `POST /v1/runners`. Every response here comes
//! from the replicated state alone, so a client can ask any master at any time.

use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, PathPart, Query};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::orchestration::OrchestrationPage;
use saltern_api_types::query::{OrchestrationListQuery, OrchestrationQuery};
use saltern_model::automation::orchestration::{OrchestrationSummary, OrchestrationView};
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_store::Tables;
use saltern_store::command::{Command, JobCommand};
use saltern_wire::JobId;
use std::sync::Arc;

/// The number of orchestrations in a page if the query gives no limit.
const PAGE_DEFAULT: usize = 100;

/// The maximum number of orchestrations in a page, which is held in memory.
const PAGE_MAX: usize = 1000;

/// The maximum number of orchestrations that are examined for one page. If the operator may read
/// few of them, the page is short and says where to continue.
const SCANNED_MAX: usize = 4 * PAGE_MAX;

/// Handles `GET /v1/orchestrations`: returns one page of the orchestrations that the operator may
/// read, newest first.
///
/// Fails with `Invalid` if the limit is out of range.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<OrchestrationListQuery>,
    _: Fresh,
) -> ApiResult<OrchestrationPage> {
    let limit = query.limit.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit) {
        let message = format!(
            "invalid limit {limit}; request 1 to {PAGE_MAX} orchestrations per page, and use \
             `before` for the next page"
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    api.read_unpinned(move |_, tables| {
        let scanned = if operator.scope.is_unrestricted() { limit + 1 } else { SCANNED_MAX };
        let found = tables.orchestrations(query.before, scanned, query.active, &|_| true)?;
        let stopped_at = found.last().filter(|_| found.len() == scanned).map(|last| last.jid);

        let mut orchestrations = found;
        orchestrations.retain(|summary| summary.is_visible_to(&operator.scope, operator.token));
        let next = if orchestrations.len() > limit {
            orchestrations.truncate(limit);
            orchestrations.last().map(|last| last.jid)
        } else {
            stopped_at
        };
        Ok(OrchestrationPage { orchestrations, next })
    })
    .await
}

/// Handles `GET /v1/orchestrations/{jid}`: returns an orchestration with its steps.
///
/// Fails if there is no such orchestration, or if the operator may not read it.
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    Query(query): Query<OrchestrationQuery>,
    _: Fresh,
) -> ApiResult<OrchestrationView> {
    let jid: JobId = jid.parse()?;
    if query.wait {
        find(api.consensus.tables(), jid, &operator)?;
        api.wait_briefly(|tables| Ok(tables.workflow(jid).is_none())).await?;
    }

    let view = api.read(move |_, tables| {
        find(tables, jid, &operator)?;
        tables.orchestration(jid)?.ok_or_else(|| no_such_orchestration(jid))
    });
    Ok(api.as_of_now(view.await?))
}

/// Handles `GET /v1/orchestrations/{jid}/result`: returns the value that `state.orchestrate`
/// returns in Salt. The response says if the orchestration is still running.
///
/// Fails if there is no such orchestration, or unless the operator is an admin or has started it.
pub async fn result(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    _: Fresh,
) -> ApiResult<RunnerResponse> {
    let jid: JobId = jid.parse()?;
    find(api.consensus.tables(), jid, &operator)?.require_result_reader(&operator.actor())?;
    read_result(&api, jid).await
}

/// Returns the return value of orchestration `jid`, without checking any permission.
pub(super) async fn read_result(api: &Arc<Api>, jid: JobId) -> ApiResult<RunnerResponse> {
    api.read_unpinned(move |_, tables| {
        tables.orchestration_result(jid)?.ok_or_else(|| no_such_orchestration(jid))
    })
    .await
}

/// Handles `POST /v1/orchestrations/{jid}/pause`: lets the orchestration start no further step.
///
/// Fails if there is no such orchestration, or if the command is rejected or cannot be committed.
pub async fn pause(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<OrchestrationSummary> {
    set_paused(&api, jid.parse()?, true, &operator, request_id).await
}

/// Handles `POST /v1/orchestrations/{jid}/resume`: continues a paused orchestration.
///
/// Fails if there is no such orchestration, or if the command is rejected or cannot be committed.
pub async fn resume(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<OrchestrationSummary> {
    set_paused(&api, jid.parse()?, false, &operator, request_id).await
}

/// Handles `POST /v1/orchestrations/{jid}/kill`: ends the orchestration, its children and their
/// open jobs.
///
/// Fails if there is no such orchestration, or if the command is rejected or cannot be committed.
pub async fn kill(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<OrchestrationSummary> {
    let jid: JobId = jid.parse()?;
    let request_id = request_id.bind(&api, &operator, "orchestration.kill", &jid)?;
    require_known(&api, jid, &operator)?;

    api.automations.kill_workflow(jid, operator.actor(), request_id, api.time_left()).await?;
    Ok(api.answer(find(api.consensus.tables(), jid, &operator)?))
}

/// Pauses or resumes orchestration `jid`, and returns its new summary.
async fn set_paused(
    api: &Api,
    jid: JobId,
    paused: bool,
    operator: &Operator,
    request_id: ClientRequestId,
) -> ApiResult<OrchestrationSummary> {
    let action = if paused { "orchestration.pause" } else { "orchestration.resume" };
    let request_id = request_id.bind(api, operator, action, &jid)?;
    require_known(api, jid, operator)?;

    let command = Command::Job(JobCommand::Pause { jid, paused, by: operator.name.clone() });
    api.propose(operator, command, request_id).await?.applied?;
    Ok(api.answer(find(api.consensus.tables(), jid, operator)?))
}

/// Checks that `jid` is an orchestration that `operator` may read. The commands that pause and kill
/// would also accept the id of a job.
fn require_known(api: &Api, jid: JobId, operator: &Operator) -> Result<(), HttpError> {
    find(api.consensus.tables(), jid, operator).map(drop)
}

/// Returns the summary of orchestration `jid`.
///
/// Fails if there is no such orchestration, or if the operator may not read it.
fn find(
    tables: &Tables,
    jid: JobId,
    operator: &Operator,
) -> Result<OrchestrationSummary, HttpError> {
    let summary = tables.orchestration_summary(jid)?.ok_or_else(|| no_such_orchestration(jid))?;
    if !summary.is_visible_to(&operator.scope, operator.token) {
        operator.require_read_all(&format!("orchestration {jid}"))?;
    }
    Ok(summary)
}

fn no_such_orchestration(jid: JobId) -> HttpError {
    let message = format!(
        "there is no orchestration {jid}, or it ended more than keep_jobs_seconds ago; run \
         `saltern orchestration list` to see the ids"
    );
    HttpError::new(ApiErrorCode::NotFound, message)
}
