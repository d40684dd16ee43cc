//! Routes that summarize a plan or a state run as its distinct changes, and that list drift by
//! minion. Plans are created and applied through `POST /v1/jobs`.

use super::extract::Fresh;
use super::job::not_a_job;
use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, PathPart};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::changes::{Drift, JobChanges};
use saltern_delivery::watch::{ViewError, changes};
use saltern_wire::plan::PlanId;
use std::sync::Arc;

/// Handles `GET /v1/jobs/{jid}/changes`: returns the distinct changes of a state run or plan, on
/// the minions that the operator may read. The path takes a jid or a plan id.
///
/// Fails with `NotFound` if there is no such job, and with `Invalid` if the id is malformed or the
/// result is too large.
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    _: Fresh,
) -> ApiResult<JobChanges> {
    let id = id
        .parse::<PlanId>()
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))?;
    api.read_unpinned(move |api, tables| {
        changes::changes(tables, &api.presence, id, &operator.scope)
            .map_err(view_error_to_http)?
            .ok_or_else(|| not_a_job(tables, id.jid))
    })
    .await
}

/// Handles `GET /v1/drift`: returns, for each minion that the operator may read, how it has drifted
/// from its Salt states.
///
/// Fails if the tables cannot be read.
pub async fn drift(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> ApiResult<Vec<Drift>> {
    api.read_unpinned(move |_, tables| Ok(changes::drift(tables, &operator.scope)?)).await
}

fn view_error_to_http(error: ViewError) -> HttpError {
    match error {
        ViewError::Store(error) => error.into(),
        large @ ViewError::Large { .. } => HttpError::new(ApiErrorCode::Invalid, large.to_string()),
    }
}
