//! Routes for reading and replacing the access rules, which give permissions to users.

use super::extract::{ClientRequestId, Fresh};
use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_model::access::AccessRules;
use saltern_store::command::{AccessCommand, Command};
use std::sync::Arc;

/// Handles `GET /v1/access`: returns the access rules.
///
/// Fails if this master is too busy to read its tables.
pub async fn export(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<AccessRules> {
    api.read(|_, tables| Ok(AccessRules::clone(&tables.access_rules()))).await
}

/// Handles `POST /v1/access`: replaces all access rules, and returns the new ones.
///
/// Fails with `Invalid` if a rule is invalid. Also fails if the command cannot be committed.
pub async fn push(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(rules): JsonBody<AccessRules>,
) -> ApiResult<AccessRules> {
    let request_id = request_id.bind(&api, &operator, "access.push", &rules)?;

    // Checking compiles the rules' patterns, so it runs on a blocking thread.
    let checked = api.read_unpinned(move |_, _| match rules.check() {
        Ok(()) => Ok(rules),
        Err(error) => Err(HttpError::new(ApiErrorCode::Invalid, error.to_string())),
    });
    let rules = checked.await?.0.value;
    super::patterns::check_rules(&rules)?;

    let command = Command::Access(AccessCommand::SetRules { rules: rules.clone() });
    api.propose(&operator, command, request_id).await?.applied?;
    tracing::info!(rules = rules.rules.len(), operator = operator.name, "access rules replaced");
    Ok(api.answer(rules))
}
