//! Routes for identifying the caller, and for creating, listing and revoking API tokens.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator, PathPart};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::{ApiErrorCode, NewToken, TokenRequest, WhoAmI};
use saltern_model::access::{ApiToken, Grant, TokenRecord};
use saltern_model::refusal::AccessRefusal;
use saltern_store::Tables;
use saltern_store::command::{AccessCommand, Command, CommandError, Reply};
use saltern_wire::id::TokenId;
use saltern_wire::io::draw;
use std::sync::Arc;

/// Handles `GET /v1/whoami`: returns the caller's name, groups and permissions, and the expiry of
/// its token or login.
///
/// The handler itself never fails.
pub async fn whoami(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> ApiResult<WhoAmI> {
    let tables = api.consensus.tables();
    let record = operator.token.and_then(|id| tables.token(id)).map(|stored| stored.record);
    let grant = record.as_ref().map(|record| record.grant.clone());
    let grant = grant.unwrap_or(Grant::from_role(operator.role));

    // A local user's record is renewed as needed, so that user's access does not expire.
    let expires = match (operator.login, operator.local_uid) {
        (Some(id), _) => tables.login(id).map(|login| login.expires),
        (None, Some(_)) => None,
        (None, None) => record.as_ref().map(|record| record.expires),
    };

    let identity = record.and_then(|record| record.identity);
    let groups = identity.into_iter().flat_map(|identity| identity.groups).collect();
    Ok(api.answer(WhoAmI { name: operator.name, grant, token: operator.token, expires, groups }))
}

/// Handles `GET /v1/tokens`: returns all API tokens, without their secrets.
///
/// Fails if this master is too busy to read its tables.
pub async fn list(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<Vec<TokenRecord>> {
    api.read(|_, tables| Ok(tables.tokens())).await
}

/// Handles `POST /v1/tokens`: creates an API token. If the client did not generate the token
/// itself, the master generates it and returns the secret, this one time only.
///
/// Fails with `Conflict` if this is a retry whose first attempt created a different token. Also
/// fails if the command is rejected or cannot be committed.
pub async fn create(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<TokenRequest>,
) -> ApiResult<NewToken> {
    // A client that repeats the command generates a new token, so the token is left out when the
    // request id is bound. Such a retry gets the `Conflict` error below.
    let request_id = request_id.bind(
        &api,
        &operator,
        "token.create",
        &TokenRequest { client_token: None, ..request.clone() },
    )?;

    let grant = request.grant();
    super::patterns::check_grant(&grant)?;

    // Use the client's token if it sent one, and generate one otherwise.
    let generated = match &request.client_token {
        Some(_) => None,
        None => Some(ApiToken::from_random(draw(&*api.io.entropy))),
    };

    let (id, public_key) = match (&request.client_token, &generated) {
        (Some(provided), _) => (provided.id, provided.public_key),
        (None, Some(generated)) => (generated.id, generated.public_key()),
        // This cannot happen, because a token was generated above if the client sent none.
        (None, None) => {
            return Err(HttpError::new(
                ApiErrorCode::Internal,
                "no API token was generated; this is a bug, please report it and try again",
            ));
        }
    };

    let command = AccessCommand::Create {
        id,
        public_key,
        name: request.name.clone(),
        grant,
        ttl_ms: request.ttl_ms,
    };

    api.propose(&operator, Command::Access(command), request_id).await?.applied?;
    let Some(stored) = api.consensus.tables().token(id) else {
        // An earlier attempt of this request created a token with another id. The client missed
        // that response, so the secret is lost.
        let message = format!(
            "an earlier attempt of this request already created token {:?}, and its secret cannot \
             be shown again; revoke it with `saltern token revoke`, then retry with a new request \
             id",
            request.name
        );
        return Err(HttpError::new(ApiErrorCode::Conflict, message));
    };

    tracing::info!(
        token = %id,
        name = request.name,
        role = %request.role,
        operator = operator.name,
        "API token created"
    );
    Ok(api.answer(NewToken {
        record: stored.record,
        token: generated.map(|generated| generated.text()),
    }))
}

/// Handles `DELETE /v1/tokens/{id}`: revokes the token with the given id or name, and returns its
/// record.
///
/// Fails with `NotFound` if there is no such token. Also fails if the command is rejected or cannot
/// be committed.
pub async fn revoke(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id_or_name): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<TokenRecord> {
    let request_id = request_id.bind(&api, &operator, "token.revoke", &id_or_name)?;

    // A retry may find no token, or a new one of the same name. Only the first entry counts.
    let command = match find(api.consensus.tables(), &id_or_name) {
        Ok(record) => Command::Access(AccessCommand::Revoke { id: record.id }),
        Err(refusal) => Command::refuse("token.revoke", format!("{id_or_name:.80}"), refusal),
    };
    let applied = api.propose(&operator, command, request_id).await?.applied;
    let Reply::Revoked(record) = applied? else {
        return Err(CommandError::RequestIdReused.into());
    };

    tracing::info!(
        token = %record.id,
        name = record.name,
        operator = operator.name,
        "API token revoked"
    );
    Ok(api.answer(TokenRecord::from(*record)))
}

/// Returns the token with the given id or name, or fails if there is none.
pub fn find(tables: &Tables, id_or_name: &str) -> Result<TokenRecord, CommandError> {
    let id = id_or_name.parse::<TokenId>().ok();
    let found = tables
        .tokens()
        .into_iter()
        .find(|record| Some(record.id) == id || record.name == id_or_name);
    found.ok_or_else(|| {
        AccessRefusal::NoSuchToken { id_or_name: format!("{id_or_name:.80}") }.into()
    })
}
