//! Routes for creating, listing and deleting webhooks. [`super::hook`] receives their requests.

use super::extract::{ClientRequestId, Fresh};
use super::{Api, ApiResult, hook, pillar};
use crate::http::{HttpError, JsonBody, Operator, PathPart};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::event::CreateWebhookRequest;
use saltern_model::webhook::{self, Webhook, WebhookError};
use saltern_store::command::Command;
use saltern_store::webhook::WebhookCommand;
use std::sync::Arc;

/// Handles `GET /v1/webhooks`: returns all webhooks, without their secrets.
///
/// Fails if the tables cannot be read.
pub async fn list(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<Vec<Webhook>> {
    api.read(|_, tables| Ok(tables.webhooks()?.into_iter().map(|row| row.webhook).collect())).await
}

/// Handles `POST /v1/webhooks`: creates or replaces a webhook, and returns it.
///
/// Fails with `Invalid` for a malformed name, prefix or secret. Fails with `Conflict` if the name
/// is taken, or if a retry finds another secret. Also fails if the command cannot be committed.
pub async fn create(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<CreateWebhookRequest>,
) -> ApiResult<Webhook> {
    let CreateWebhookRequest { name, kind, secret, tag_prefix, replace } = request;
    let tag_prefix = tag_prefix.unwrap_or_else(|| webhook::default_tag_prefix(&name));
    webhook::check_name(&name).map_err(invalid)?;
    webhook::check_tag_prefix(&tag_prefix).map_err(invalid)?;
    webhook::check_secret(&secret).map_err(invalid)?;

    // Leave the secret out when binding the request id, because a digest in the log would let a
    // reader test guesses. A retry's secret is compared below instead.
    let arguments = (&name, kind, &tag_prefix, replace);
    let request_id = request_id.bind(&api, &operator, "webhook.create", &arguments)?;

    let sealed = pillar::seal(&api, &secret)?;
    let command =
        WebhookCommand::Create { name: name.clone(), kind, tag_prefix, secret: sealed, replace };
    api.propose(&operator, Command::Webhook(command), request_id).await?.applied?;

    if let Some(stored) = api.consensus.tables().webhook(&name)?
        && *hook::open_secret(&api, &stored)? == secret
    {
        return Ok(api.answer(stored.webhook));
    }

    let message = format!(
        "webhook {name} does not have this secret, because the request id was already used or the \
         webhook has changed since; repeat the command with --replace and a new request id"
    );
    Err(HttpError::new(ApiErrorCode::Conflict, message))
}

/// Handles `DELETE /v1/webhooks/{name}`: deletes a webhook and returns its name.
///
/// Fails if there is no such webhook, or if the command cannot be committed.
pub async fn delete(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    PathPart(name): PathPart,
) -> ApiResult<String> {
    webhook::check_name(&name).map_err(invalid)?;
    let request_id = request_id.bind(&api, &operator, "webhook.delete", &name)?;
    let command = WebhookCommand::Delete { name: name.clone() };
    api.propose(&operator, Command::Webhook(command), request_id).await?.applied?;
    Ok(api.answer(name))
}

fn invalid(error: WebhookError) -> HttpError {
    HttpError::new(ApiErrorCode::Invalid, error.to_string())
}
