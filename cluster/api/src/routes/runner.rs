//! The route that calls runner and wheel functions.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator, Query};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::query::RunnerQuery;
use saltern_automation::runners::Caller;
use saltern_model::access::Role;
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_store::Tables;
use saltern_store::command::{AutomationCommand, Command, Reply};
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::{Runner, Work};
use saltern_wire::value::check_depth;
use saltern_wire::{JobId, LogicalTime};
use std::sync::Arc;

/// The maximum distance between the time in a chosen jid and the cluster's time. Jids must keep
/// sorting by age, but Salt's clients may create them in any time zone.
const JID_DISTANCE_HOURS_MAX: u64 = 24;

/// Handles `POST /v1/runners`: calls a runner or wheel function.
///
/// A function that only reads runs on this master, and returns what the operator may see. Any other
/// function goes through the log, once for each request id. If it has not finished within a second,
/// the response says so, and the same request gets the result later. The request that starts an
/// orchestration does not wait at all. With `record`, a function that only reads goes through the
/// log as well.
///
/// Fails if the function is refused, its arguments are wrong, the operator lacks the permission, or
/// the call cannot be committed.
pub async fn call(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    _: Fresh,
    Query(query): Query<RunnerQuery>,
    JsonBody(mut call): JsonBody<RunnerCall>,
) -> ApiResult<RunnerResponse> {
    if query.written {
        super::written::read_runner(&mut call)?;
    }
    check_depth(call.arguments.iter().chain(call.keywords.values()))
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))?;
    api.runners.check_available(&call)?;

    let work = Runner::find(&call.function).map(|runner| runner.work);
    if query.record && work.is_some_and(Work::returns_secrets) {
        let message = format!(
            "{} returns pillar data or a private key, which must not be stored; call it without \
             --async, or with salt-api's client `runner` or `wheel`",
            call.function
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }
    if !query.record && work.is_some_and(Work::only_reads) {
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
    let request_id = request_id.bind(&api, &operator, "runner.call", &(&call, query.jid))?;
    let stored_reply = api.consensus.tables().stored_reply(request_id)?;
    let is_repeated = stored_reply.is_some();
    let applied = match stored_reply {
        Some((_, applied)) => applied,
        None => {
            let grant = api.pusher(&operator).grant;
            let mut action = api.automations.plan_runner(call, &operator.name, &grant).await?;
            if let Some(jid) = query.jid {
                check_chosen_jid(jid, api.consensus.tables(), api.consensus.now())?;
                action.jid = jid;
            }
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

/// Checks a jid that the client has chosen. If two calls race for the same jid, the state machine
/// refuses the second.
///
/// Fails with `Invalid` if its time is far from `now`, and with `Conflict` if it is in use.
fn check_chosen_jid(jid: JobId, tables: &Tables, now: LogicalTime) -> Result<(), HttpError> {
    let distance_micros = JID_DISTANCE_HOURS_MAX * 3600 * 1_000_000;
    let at = |micros: u64| JobId::mint(LogicalTime::from_unix_micros(micros), 0);
    let earliest = at(now.unix_micros().saturating_sub(distance_micros));
    let latest = at(now.unix_micros() + distance_micros);
    if !(earliest..=latest).contains(&jid) {
        let message = format!(
            "the jid {jid} is more than {JID_DISTANCE_HOURS_MAX} hours from the cluster's time; \
             use the current time, as in {}",
            JobId::mint(now, 0)
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    if tables.job_opened_at(&jid)?.is_some()
        || tables.runner_result(&jid)?.is_some()
        || tables.orchestration_summary(jid)?.is_some()
    {
        let message = format!("the jid {jid} is already in use; choose another");
        return Err(HttpError::new(ApiErrorCode::Conflict, message));
    }
    Ok(())
}
