//! Routes for enrolment tokens and `autosign_grains`, which get minion keys accepted automatically.
//! The client generates or reads the secrets. Masters only see the public keys derived from them.

use super::extract::{ClientRequestId, Fresh};
use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator, PathPart};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_model::enrolment::{Enrolment, EnrolmentCommand, EnrolmentRequest};
use saltern_store::command::{Command, KeyCommand};
use saltern_wire::enrolment::secret_id_of;
use saltern_wire::id::TokenId;
use std::sync::Arc;

/// Handles `GET /v1/enrolments`: returns all enrolments, the rules by which a minion that knows a
/// secret gets its key accepted automatically.
///
/// Fails if the tables cannot be read.
pub async fn list(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<Vec<Enrolment>> {
    api.read(|_, tables| Ok(tables.enrolments()?)).await
}

/// Handles `POST /v1/enrolments`: registers the public keys of secrets with which minions get their
/// keys accepted automatically, and returns the secrets' ids.
///
/// Fails if the command cannot be committed or the state machine rejects it.
pub async fn allow(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<EnrolmentRequest>,
) -> ApiResult<Vec<TokenId>> {
    let request_id = request_id.bind(&api, &operator, "enrolment.allow", &request)?;
    let ids = request.keys.iter().map(secret_id_of).collect();
    let command = Command::Key(KeyCommand::Enrolment(EnrolmentCommand::Allow(request)));
    api.propose(&operator, command, request_id).await?.applied?;
    Ok(api.answer(ids))
}

/// Handles `DELETE /v1/enrolments/{id}`: revokes a secret with which minions get their keys
/// accepted automatically, and returns its id.
///
/// Fails if the id is malformed, or if the command cannot be committed or is rejected.
pub async fn revoke(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<TokenId> {
    let id = id
        .parse::<TokenId>()
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))?;
    let request_id = request_id.bind(&api, &operator, "enrolment.revoke", &id)?;
    api.propose(
        &operator,
        Command::Key(KeyCommand::Enrolment(EnrolmentCommand::Revoke(id))),
        request_id,
    )
    .await?
    .applied?;
    Ok(api.answer(id))
}
