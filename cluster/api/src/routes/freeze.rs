//! Routes that freeze and unfreeze minions, unfreeze the cluster, and list the freezes.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::freeze::{FreezeRequest, UnfreezeRequest};
use saltern_delivery::submit::no_match;
use saltern_model::access::Denied;
use saltern_model::audit::truncate_audit_text;
use saltern_model::freeze::{FreezeView, UnfreezeResult, name_some};
use saltern_store::command::{Command, CommandError, FreezeAction, FreezeCommand, Reply};
use saltern_wire::RequestId;
use saltern_wire::freeze::permission;
use saltern_wire::target::Target;
use std::sync::Arc;

/// An extractor for a caller that may freeze or unfreeze at least some minions. Other callers are
/// rejected before their request body is read. The state machine checks the minions.
pub struct MayFreeze(Operator);

impl FromRequestParts<Arc<Api>> for MayFreeze {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, HttpError> {
        let message = "you are not allowed to freeze or unfreeze minions; ask an admin for \
                       the permission to run state.disable on them";
        let forbidden = || HttpError::new(ApiErrorCode::Forbidden, message);
        let operator = parts.extensions.get::<Operator>().cloned().ok_or_else(forbidden)?;

        // With no minions to check, `NoTargets` means that the call itself is allowed.
        let grant = api.pusher(&operator).grant;
        let is_allowed = [false, true].into_iter().any(|overrides_others| {
            let call = permission(overrides_others);
            let verdict = grant.may_run(&operator.name, &call, std::iter::empty());
            matches!(verdict, Ok(()) | Err(Denied::NoTargets { .. }))
        });
        if is_allowed {
            return Ok(Self(operator));
        }

        let action = "minion.freeze".into();
        let path = parts.uri.path().to_owned();
        api.consensus.audit_denied_request(operator.actor(), action, path, message.into()).await;
        Err(forbidden())
    }
}

/// Handles `POST /v1/freezes/restore/lift`: lifts the freeze that a restore or a recovery has put
/// on the cluster, and returns the freezes that remain.
///
/// Fails if there is no such freeze, or if the command cannot be committed.
pub async fn unfreeze_cluster(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
) -> ApiResult<Vec<FreezeView>> {
    let request_id = request_id.bind(&api, &operator, "cluster.unfreeze", &"restore")?;
    let action = FreezeAction::UnfreezeCluster;
    let command = FreezeCommand { minions: Default::default(), target: String::new(), action };
    api.propose(&operator, Command::Freeze(command), request_id).await?.applied?;

    let tables = api.consensus.tables();
    Ok(api.answer(tables.freezes(operator.readable_ordinals(tables).as_ref())))
}

/// Handles `GET /v1/freezes`: returns the freezes, oldest first, with those of their minions that
/// the operator may read.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> ApiResult<Vec<FreezeView>> {
    api.read(move |_, tables| Ok(tables.freezes(operator.readable_ordinals(tables).as_ref()))).await
}

/// Handles `POST /v1/freezes`: freezes the targeted minions, and returns all freezes that now cover
/// them.
///
/// Fails if the request is invalid or not permitted, if its target matches nothing, or if the
/// command cannot be committed.
pub async fn freeze(
    State(api): State<Arc<Api>>,
    MayFreeze(operator): MayFreeze,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<FreezeRequest>,
) -> ApiResult<Vec<FreezeView>> {
    let request_id = request_id.bind(&api, &operator, "minion.freeze", &request)?;
    let FreezeRequest { target, reason, duration_ms, automatic } = request;
    let action = FreezeAction::Freeze { reason, duration_ms, automatic };
    let result = decide(&api, &operator, &target, action, request_id).await?;
    Ok(api.answer(result.remaining))
}

/// Handles `POST /v1/freezes/lift`: lifts freezes from the targeted minions.
///
/// Fails if the request is invalid or not permitted, if it would lift nothing, or if the command
/// cannot be committed.
pub async fn unfreeze(
    State(api): State<Arc<Api>>,
    MayFreeze(operator): MayFreeze,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<UnfreezeRequest>,
) -> ApiResult<UnfreezeResult> {
    let request_id = request_id.bind(&api, &operator, "minion.unfreeze", &request)?;
    let action = FreezeAction::Unfreeze { force: request.force };
    let result = decide(&api, &operator, &request.target, action, request_id).await?;
    Ok(api.answer(result))
}

/// Carries out `action`, and returns the state in which it has left the minions of `target`. A
/// retry gets the result of its first attempt, even if the target no longer matches.
async fn decide(
    api: &Api,
    operator: &Operator,
    target: &Target,
    action: FreezeAction,
    request_id: RequestId,
) -> Result<UnfreezeResult, HttpError> {
    let stored = api.consensus.tables().stored_reply(request_id)?;
    let reply = match stored {
        Some((_, applied)) => applied?,
        None => propose(api, operator, target, action, request_id).await?,
    };

    let Reply::Freezes(receipt) = reply else { return Err(CommandError::RequestIdReused.into()) };
    Ok(api.consensus.tables().describe_receipt(&receipt)?)
}

/// Resolves `target` and commits `action` for the matching minions.
async fn propose(
    api: &Api,
    operator: &Operator,
    target: &Target,
    action: FreezeAction,
    request_id: RequestId,
) -> Result<Reply, HttpError> {
    let actor = operator.actor();
    let (minions, unmatched) = api.jobs.resolve(Some(&actor), target).await?;

    // A misspelt id must not leave the operator believing that the host is protected.
    if !unmatched.is_empty() {
        let message = format!(
            "nothing was changed, because the target lists {}, which you cannot access or which \
             is not an accepted minion; check it with `saltern minion list`",
            name_some(&unmatched)
        );
        return Err(HttpError::new(ApiErrorCode::NotFound, message));
    }
    if minions.is_empty() {
        return Err(no_match(Some(&actor)).into());
    }

    let target = truncate_audit_text(&target.expression);
    let command = Command::Freeze(FreezeCommand { minions, target, action });
    Ok(api.propose(operator, command, request_id).await?.applied?)
}
