//! Routes that list machines, and that start and show operations on them.
//!
//! The leader drives an operation, and its progress is in the tables. Any master can therefore
//! answer these requests, and none of them waits for a provider.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator, PathPart, Query};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::query::OperationQuery;
use saltern_model::access::ReadScope;
use saltern_model::cloud::{MachineList, MachineRequest, Operation};
use saltern_wire::JobId;
use std::sync::Arc;

/// Handles `GET /v1/machines`: returns the machines and orphans that the operator may see, as of
/// the last listings. The number of machines is limited, so the list has no pages.
///
/// Every caller sees the providers and their errors, so that a failed listing never looks like an
/// empty one.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> ApiResult<MachineList> {
    let scope = scope_of(&api, &operator);
    let reading = api.read(move |api, tables| {
        let mut list = tables.machines(api.consensus.now());
        list.machines.retain(|machine| scope.contains(&machine.name));
        list.orphans.retain(|orphan| scope.contains(&orphan.name));
        Ok(list)
    });
    Ok(api.as_of_now(reading.await?))
}

/// Handles `POST /v1/machines/operations`: starts an operation, once for each request id, and
/// returns it.
///
/// Fails if the request is invalid or not permitted, or if it cannot be committed.
pub async fn start(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<MachineRequest>,
) -> ApiResult<Operation> {
    let id = request_id.bind(&api, &operator, request.function(), &request)?;
    let jid = api.automations.start_machine_operation(operator.actor(), request, id).await?;
    view(&api, operator, jid).await
}

/// Handles `GET /v1/machines/operations/{jid}`: returns the progress or the result of an operation.
///
/// Fails with `NotFound` if there is no such operation, or if the operator may not see it.
pub async fn operation(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    Query(query): Query<OperationQuery>,
    _: Fresh,
) -> ApiResult<Operation> {
    let jid: JobId = jid.parse()?;
    if query.wait {
        api.wait_briefly(|tables| Ok(!tables.is_open_machine_operation(jid))).await?;
    }

    Ok(api.as_of_now(view(&api, operator, jid).await?))
}

/// Returns the names of the machines that `operator` may see.
pub fn scope_of(api: &Api, operator: &Operator) -> ReadScope {
    api.pusher(operator).grant.machine_scope()
}

/// Returns `operation` if `user` has started it, or if `scope` has all of its machines.
pub fn visible_operation(operation: Operation, user: &str, scope: &ReadScope) -> Option<Operation> {
    let tasks = &operation.tasks;
    let covers_all = !tasks.is_empty() && tasks.iter().all(|task| scope.contains(&task.name));
    (scope.is_unrestricted() || covers_all || operation.user == user).then_some(operation)
}

async fn view(api: &Arc<Api>, operator: Operator, jid: JobId) -> ApiResult<Operation> {
    let scope = scope_of(api, &operator);
    api.read(move |_, tables| {
        let stored = tables.machine_operation(jid)?;
        stored.and_then(|found| visible_operation(found, &operator.name, &scope)).ok_or_else(|| {
            let message = format!(
                "there is no operation {jid} on machines that you may see; check the id, or run \
                 `saltern machine list` for their current state"
            );
            HttpError::new(ApiErrorCode::NotFound, message)
        })
    })
    .await
}
