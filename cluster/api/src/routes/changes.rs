//! Plans and state runs as distinct changes, and drift by minion. `POST /v1/jobs` makes and applies
//! plans.

use super::extract::Fresh;
use super::job::no_such_job;
use super::{Answered, Api};
use crate::http::{HttpError, Operator, PathPart};
use axum::Extension;
use axum::extract::State;
use saltern_delivery::watch::{ViewError, changes};
use saltern_wire::api::ApiErrorCode;
use saltern_wire::api::changes::{Changes, Drift};
use saltern_wire::plan::PlanId;
use std::sync::Arc;

/// `GET /v1/jobs/{jid}/changes`, which also takes the id of a plan.
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    _: Fresh,
) -> Answered<Changes> {
    let id = id
        .parse::<PlanId>()
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))?;
    api.read_in_steps(move |api, state| {
        changes::changes(state, &api.presence, id, &operator.sight)
            .map_err(refusal)?
            .ok_or_else(|| no_such_job(id.jid))
    })
    .await
}

/// `GET /v1/drift`
pub async fn drift(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> Answered<Vec<Drift>> {
    api.read_in_steps(move |_, state| changes::drift(state, &operator.sight).map_err(refusal)).await
}

fn refusal(error: ViewError) -> HttpError {
    match error {
        ViewError::Store(error) => error.into(),
        large @ ViewError::Large { .. } => HttpError::new(ApiErrorCode::Invalid, large.to_string()),
    }
}
