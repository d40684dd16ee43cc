//! The route that calls runner and wheel functions.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator, Query};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::query::RunnerQuery;
use saltern_automation::runners::{Caller, CallerKind};
use saltern_model::access::Role;
use saltern_model::automation::orchestration::{ALL_STATES, StepStatus};
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::runner::RunnerWork;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_store::Tables;
use saltern_store::command::{AutomationCommand, Command, Reply};
use saltern_wire::runner::catalog::Work;
use saltern_wire::runner::{Control, RunnerCall};
use saltern_wire::value::check_depth;
use saltern_wire::{JobId, LogicalTime, Map, RequestId, Value};
use std::sync::Arc;

/// The maximum age of the timestamp in a jid that the client chooses. A script may create the jid
/// long before the call.
const JID_BEHIND_HOURS_MAX: u64 = 24;

/// The maximum time by which a client's jid may be ahead of the cluster's clock. Such a jid sorts
/// as the newest job until its time has come. Salt creates jids in UTC, so the limit only has to
/// allow for clock skew.
const JID_AHEAD_MINUTES_MAX: u64 = 5;

/// Handles `POST /v1/runners`: calls a runner or wheel function.
///
/// A function that only reads runs on this master, and returns what the operator may see. Any other
/// function goes through the log, once for each request id. If it has not finished within a second,
/// the response says so, and the same request gets the result later. The request that starts an
/// orchestration does not wait at all. With `record`, a function that only reads goes through the
/// log as well. `pillar_roots.write` is a push, and leaves no record of a call.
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

    let work = Work::of(&call);
    if query.record && work.is_some_and(Work::handles_secrets) {
        let message = format!(
            "{} takes or returns pillar data or a private key, which must not be stored; call it \
             without --async, or with salt-api's client `runner` or `wheel`",
            call.function
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    let mut warnings = Vec::from_iter(kept_data_warning(&call));
    if !query.record && work.is_some_and(Work::only_reads) {
        let mut response = api.runners.read(&call, caller_of(&api, &operator)).await?;
        response.warnings.extend(warnings);
        return Ok(api.answer(response));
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

    if work == Some(Work::WritePillar) {
        let runners = api.runners.clone();
        let caller = caller_of(&api, &operator);
        let written = api.run_detached(async move { runners.write_pillar(&call, caller).await });
        return Ok(api.answer(written.await??));
    }

    // A retry must not plan again, because the keys that the call selects may have changed.
    let request_id = request_id.bind(&api, &operator, "runner.call", &(&call, query.jid))?;
    if work == Some(Work::AcceptNewKey) {
        return Ok(api.answer(accept_new_key(&api, &operator, call, request_id).await?));
    }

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
            warnings.extend(unreachable_mark(api.consensus.tables(), &action.work)?);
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
        return Ok(api.answer(RunnerResponse { warnings, ..RunnerResponse::from_outcome(outcome) }));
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
    Ok(api.answer(RunnerResponse {
        jid: Some(jid),
        warnings,
        ..RunnerResponse::from_outcome(outcome)
    }))
}

/// Returns a warning if `call` would make Salt's master forget the grains or pillar of minions.
fn kept_data_warning(call: &RunnerCall) -> Option<String> {
    let clearing = ["cache.clear_all", "cache.clear_grains", "cache.clear_pillar"];
    clearing.contains(&call.function.as_str()).then(|| {
        "the masters keep grains and pillar current, so targets still match them; to remove a \
         minion, delete its key"
            .to_owned()
    })
}

fn caller_of(api: &Api, operator: &Operator) -> Caller {
    let grant = api.pusher(operator).grant;
    Caller { actor: operator.actor(), grant, kind: CallerKind::Operator }
}

/// Runs `key.gen_accept`. Only the public half of the key goes through the log, so only the request
/// that has generated the private half can return it.
///
/// Fails with `Conflict` if an earlier request with this id has accepted its own key.
async fn accept_new_key(
    api: &Api,
    operator: &Operator,
    call: RunnerCall,
    request_id: RequestId,
) -> Result<RunnerResponse, HttpError> {
    let lost = || {
        let message = "an earlier attempt of this request has accepted a key, whose private half \
                       is not stored; repeat the call with force=True";
        HttpError::new(ApiErrorCode::Conflict, message)
    };
    if let Some((_, applied)) = api.consensus.tables().stored_reply(request_id)? {
        applied?;
        return Err(lost());
    }

    let caller = caller_of(api, operator);
    let planned = api.automations.plan_new_key(call, &caller).await;
    if let Err(error) = &planned
        && error.code == ApiErrorCode::Forbidden
    {
        let action = "key.accept".to_owned();
        let target = "key.gen_accept".to_owned();
        let reason = error.message.clone();
        api.consensus.audit_denied_request(caller.actor, action, target, reason).await;
    }
    let Some((action, generated)) = planned? else {
        let warning = "the minion already has a key; to replace it, pass force=True";
        let warnings = vec![warning.to_owned()];
        return Ok(RunnerResponse { warnings, ..Value::from(Map::new()).into() });
    };

    let jid = action.jid;
    let command = Command::Automation(AutomationCommand::Run(action));
    let reply = api.propose(operator, command, request_id).await?.applied?;

    // Another attempt of the same request may have been committed first, with another key.
    let Reply::Runner(outcome) = reply else { return Err(lost()) };
    if RunnerResponse::from_outcome(outcome).value["pub"] != generated.public.0 {
        return Err(lost());
    }
    Ok(RunnerResponse { jid: Some(jid), ..generated.response })
}

/// Returns a warning if `work` pauses or ends an orchestration before a state that the run will not
/// reach. Salt ignores such a call.
fn unreachable_mark(tables: &Tables, work: &RunnerWork) -> Result<Option<String>, HttpError> {
    let RunnerWork::Control(request) = work else { return Ok(None) };
    if request.control == Control::Resume || request.state_id == ALL_STATES {
        return Ok(None);
    }

    // An orchestration has no steps until it is compiled.
    let steps = tables.orchestration(request.jid)?.map(|view| view.steps).unwrap_or_default();
    let is_ahead =
        steps.iter().any(|step| step.id == request.state_id && step.status == StepStatus::Pending);
    Ok((!is_ahead && !steps.is_empty()).then(|| {
        format!(
            "the call has no effect, because no state with the ID {:?} is pending; see the states \
             with `saltern orchestration show {}`",
            request.state_id, request.jid
        )
    }))
}

/// Checks a jid that the client has chosen. If two calls race for the same jid, the state machine
/// refuses the second.
///
/// Fails with `Invalid` if its time is far from `now`, and with `Conflict` if it is in use.
fn check_chosen_jid(jid: JobId, tables: &Tables, now: LogicalTime) -> Result<(), HttpError> {
    let at = |micros: u64| JobId::mint(LogicalTime::from_unix_micros(micros), 0);
    let earliest = at(now.unix_micros().saturating_sub(JID_BEHIND_HOURS_MAX * 3600 * 1_000_000));
    let latest = at(now.unix_micros() + JID_AHEAD_MINUTES_MAX * 60 * 1_000_000);
    if !(earliest..=latest).contains(&jid) {
        let message = format!(
            "the jid {jid} is more than {JID_BEHIND_HOURS_MAX} hours behind the cluster's time, or \
             more than {JID_AHEAD_MINUTES_MAX} minutes ahead; use the current time in UTC, as in {}",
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
