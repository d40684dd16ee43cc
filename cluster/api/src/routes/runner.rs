//! The route that calls runner and wheel functions.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_automation::runners::Caller;
use saltern_model::access::Role;
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_store::Tables;
use saltern_store::command::{AutomationCommand, Command, Reply};
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::{Runner, Work};
use saltern_wire::value::check_depth;
use std::sync::Arc;

/// Handles `POST /v1/runners`: calls a runner or wheel function.
///
/// A function that only reads runs on this master, and returns what the operator may see. Any other
/// function goes through the log, once for each request id. If it has not finished within a second,
/// the response says so, and the same request gets the result later. The request that starts an
/// orchestration does not wait at all.
///
/// Fails if the function is refused, its arguments are wrong, the operator lacks the permission, or
/// the call cannot be committed.
pub async fn call(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    _: Fresh,
    JsonBody(call): JsonBody<RunnerCall>,
) -> ApiResult<RunnerResponse> {
    check_depth(call.arguments.iter().chain(call.keywords.values()))
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))?;
    api.runners.check_available(&call)?;

    let work = Runner::find(&call.function).map(|runner| runner.work);
    if work.is_some_and(Work::only_reads) {
        let grant = api.pusher(&operator).grant;
        let caller = Caller { actor: operator.actor(), grant, follows_pages: true };
        return Ok(api.answer(api.runners.read(&call, caller).await?));
    }

    // Rendering an orchestration changes nothing either, but it needs a permission.
    if work == Some(Work::ShowOrchestration) {
        let grant = api.pusher(&operator).grant;
        let allowed = grant.may_start_runner(&operator.name, &call.function);
        allowed.map_err(|denied| HttpError::new(ApiErrorCode::Forbidden, denied.to_string()))?;
        let response = match api.automations.show_orchestration(&call, &grant).await? {
            Ok(declarations) => RunnerResponse::from(declarations),
            Err(errors) => RunnerResponse::from_outcome(ActionOutcome::Failed(errors.into())),
        };
        return Ok(api.answer(response));
    }

    // The router could not tell that this request writes, so it has authenticated the caller on
    // data that may be old. The state machine would not notice a login that has ended.
    api.consensus.catch_up_for_write(api.time_left()).await?;
    let operator = api.authenticator.revalidate(&operator).await?;
    operator.require_role(Role::Operator)?;

    // A retry must not plan again, because the keys that the call selects may have changed.
    let request_id = request_id.bind(&api, &operator, "runner.call", &call)?;
    let stored_reply = api.consensus.tables().stored_reply(request_id)?;
    let is_repeated = stored_reply.is_some();
    let applied = match stored_reply {
        Some((_, applied)) => applied,
        None => {
            let grant = api.pusher(&operator).grant;
            let action = api.automations.plan_runner(call, &operator.name, &grant).await?;
            let command = Command::Automation(AutomationCommand::Run(action));
            api.propose(&operator, command, request_id).await?.applied
        }
    };
    let Reply::Runner(outcome) = applied? else {
        let message =
            "this request id was already used for a different write; retry with a new request id";
        return Err(HttpError::new(ApiErrorCode::Conflict, message));
    };

    let ActionOutcome::Started(jid) = outcome else {
        return Ok(api.answer(RunnerResponse::from_outcome(outcome)));
    };

    // The client gets the id of a new orchestration at once, so that it can follow the steps.
    if api.consensus.tables().orchestration_summary(jid)?.is_some() {
        if !is_repeated {
            return Ok(api.answer(RunnerResponse::from_outcome(ActionOutcome::Started(jid))));
        }
        api.wait_briefly(|tables| Ok(tables.workflow(jid).is_none())).await?;
        return super::orchestration::read_result(&api, jid).await;
    }

    let result = |tables: &Tables| -> Result<ActionOutcome, HttpError> {
        tables.runner_result(&jid)?.ok_or_else(|| super::job::no_such_job(jid))
    };
    api.wait_briefly(|tables| Ok(result(tables)? != ActionOutcome::Started(jid))).await?;
    let outcome = result(api.consensus.tables())?;
    Ok(api.answer(RunnerResponse { jid: Some(jid), ..RunnerResponse::from_outcome(outcome) }))
}
