//! Routes that start, show and control rollouts.
//!
//! A rollout is driven by the leader, and everything about it is in the tables. Any master can
//! therefore answer each of these requests.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator, PathPart, Query};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::automation::RolloutApproval;
use saltern_api_types::query::{RolloutListQuery, RolloutQuery};
use saltern_model::access::Denied;
use saltern_model::rollout::{
    RolloutControl, RolloutPreview, RolloutRequest, RolloutStatus, RolloutSummary, RolloutView,
};
use saltern_store::Tables;
use saltern_store::command::{AutomationCommand, Command};
use saltern_wire::JobId;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::Invocation;
use saltern_wire::plan::APPLY_PLAN;
use std::sync::Arc;

/// An extractor for a caller that may apply at least some plans. Other callers are rejected before
/// their request is read. The state machine checks the plan and the minions.
pub struct MayRollOut(Operator);

impl FromRequestParts<Arc<Api>> for MayRollOut {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, HttpError> {
        let message = "you are not allowed to start or control rollouts; ask an admin for the \
                       permission to run state.apply_plan on their minions";
        let forbidden = || HttpError::new(ApiErrorCode::Forbidden, message);
        let operator = parts.extensions.get::<Operator>().cloned().ok_or_else(forbidden)?;

        // The arguments and the minions are not known yet, so only the function counts.
        let call = Invocation { function: APPLY_PLAN.into(), ..Invocation::default() };
        let grant = api.pusher(&operator).grant;
        let verdict =
            grant.may_run(&operator.name, &DescribedCall::look_up(&call), std::iter::empty());
        if !matches!(verdict, Err(Denied::Role { .. } | Denied::Function { .. })) {
            return Ok(Self(operator));
        }

        let action = "rollout.control".into();
        let path = parts.uri.path().to_owned();
        api.consensus.audit_denied_request(operator.actor(), action, path, message.into()).await;
        Err(forbidden())
    }
}

/// Handles `GET /v1/rollouts`: returns the rollouts whose minions the operator may read, newest
/// first. The cluster keeps a limited number of them, so the list has no pages.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<RolloutListQuery>,
    _: Fresh,
) -> ApiResult<Vec<RolloutSummary>> {
    api.read(move |_, tables| {
        let mut rollouts = tables.rollouts(&operator.scope)?;
        if query.active {
            rollouts.retain(RolloutSummary::is_active);
        }
        Ok(rollouts)
    })
    .await
}

/// Handles `GET /v1/rollouts/{jid}`: returns a rollout with its waves and minions.
///
/// Fails with `NotFound` if there is no such rollout, or if the operator may not read all of its
/// minions.
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    Query(query): Query<RolloutQuery>,
    _: Fresh,
) -> ApiResult<RolloutView> {
    let id: JobId = id.parse()?;
    if query.wait {
        let has_ended =
            |tables: &Tables| Ok(tables.rollout_status(id).is_none_or(RolloutStatus::has_ended));
        api.wait_briefly(has_ended).await?;
    }

    Ok(api.as_of_now(view(&api, operator, id).await?))
}

/// Handles `POST /v1/rollouts/preview`: returns the waves that a request would have, and starts
/// nothing.
///
/// Fails for the same reasons as starting the rollout would.
pub async fn preview(
    State(api): State<Arc<Api>>,
    MayRollOut(operator): MayRollOut,
    _: Fresh,
    JsonBody(request): JsonBody<RolloutRequest>,
) -> ApiResult<RolloutPreview> {
    Ok(api.answer(api.automations.preview_rollout(operator.actor(), request).await?))
}

/// Handles `POST /v1/rollouts`: starts a rollout, and returns it.
///
/// Fails if the request is invalid or not permitted, if another rollout has frozen a minion,
/// or if the command cannot be committed.
pub async fn start(
    State(api): State<Arc<Api>>,
    MayRollOut(operator): MayRollOut,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<RolloutRequest>,
) -> ApiResult<RolloutView> {
    let request_id = request_id.bind(&api, &operator, "rollout.start", &request)?;
    let (id, _) = api.automations.start_rollout(operator.actor(), request, request_id).await?;
    view(&api, operator, id).await
}

/// Handles `POST /v1/rollouts/{jid}/approve`.
///
/// Returns and fails as [`control`] does.
pub async fn approve(
    State(api): State<Arc<Api>>,
    caller: MayRollOut,
    PathPart(id): PathPart,
    request_id: ClientRequestId,
    JsonBody(RolloutApproval { wave }): JsonBody<RolloutApproval>,
) -> ApiResult<RolloutView> {
    control(&api, caller, id.parse()?, RolloutControl::Approve { wave }, request_id).await
}

/// Defines the handler of `POST /v1/rollouts/{jid}/<name>` for each command without a body.
macro_rules! control_handlers {
    ($($name:ident: $control:ident),*) => {$(
        #[doc = concat!("Handles `POST /v1/rollouts/{jid}/", stringify!($name), "`.")]
        ///
        /// Returns and fails as [`control`] does.
        pub async fn $name(
            State(api): State<Arc<Api>>,
            caller: MayRollOut,
            PathPart(id): PathPart,
            request_id: ClientRequestId,
        ) -> ApiResult<RolloutView> {
            control(&api, caller, id.parse()?, RolloutControl::$control, request_id).await
        }
    )*};
}

control_handlers!(pause: Pause, resume: Resume, kill: Kill, unfreeze: Unfreeze);

/// Commits `control` for the rollout `id`, and returns the rollout as it is afterwards.
///
/// Fails if there is no such rollout, if the command is not permitted or does not suit the
/// rollout's status, or if it cannot be committed.
pub async fn control(
    api: &Arc<Api>,
    MayRollOut(operator): MayRollOut,
    id: JobId,
    control: RolloutControl,
    request_id: ClientRequestId,
) -> ApiResult<RolloutView> {
    let action = format!("rollout.{}", control.as_str());
    let request_id = request_id.bind(api, &operator, &action, &(id, control))?;
    let command = Command::Automation(AutomationCommand::ControlRollout { id, control });
    api.propose(&operator, command, request_id).await?.applied?;
    view(api, operator, id).await
}

/// Reads the rollout `id`. Fails with `NotFound` unless it exists and `operator` may read it.
async fn view(api: &Arc<Api>, operator: Operator, id: JobId) -> ApiResult<RolloutView> {
    api.read(move |_, tables| {
        tables.rollout(id, &operator.scope)?.ok_or_else(|| {
            let message = format!(
                "rollout {id} does not exist, or has minions that you may not read; run `saltern \
                 rollout list` to see your rollouts"
            );
            HttpError::new(ApiErrorCode::NotFound, message)
        })
    })
    .await
}
