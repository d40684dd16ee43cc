//! Enrolment tokens and `autosign_grains`. The client draws or reads the secrets; masters see their
//! public keys only.

use super::extract::{Fresh, RequestName};
use super::{Answered, Api};
use crate::http::{HttpError, JsonBody, Operator, PathPart};
use axum::Extension;
use axum::extract::State;
use saltern_store::command::{Command, KeyCommand};
use saltern_wire::access::TokenId;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::enrolment::{Enrolment, EnrolmentCommand, EnrolmentRequest, id_of};
use std::sync::Arc;

/// `GET /v1/enrolments`
pub async fn list(State(api): State<Arc<Api>>, _: Fresh) -> Answered<Vec<Enrolment>> {
    api.read(|_, state| Ok(state.enrolments()?)).await
}

/// `POST /v1/enrolments`
pub async fn allow(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    name: RequestName,
    JsonBody(request): JsonBody<EnrolmentRequest>,
) -> Answered<Vec<TokenId>> {
    let name = name.bind(&api, &operator, "enrolment.allow", &request)?;
    let ids = request.keys.iter().map(id_of).collect();
    let command = Command::Key(KeyCommand::Enrolment(EnrolmentCommand::Allow(request)));
    api.propose(&operator, command, name).await?.applied?;
    Ok(api.answer(ids))
}

/// `DELETE /v1/enrolments/{id}`
pub async fn revoke(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    name: RequestName,
) -> Answered<TokenId> {
    let id = id
        .parse::<TokenId>()
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))?;
    let name = name.bind(&api, &operator, "enrolment.revoke", &id)?;
    api.propose(&operator, Command::Key(KeyCommand::Enrolment(EnrolmentCommand::Revoke(id))), name)
        .await?
        .applied?;
    Ok(api.answer(id))
}
