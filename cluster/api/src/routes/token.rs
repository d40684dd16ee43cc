//! Tokens: who asks, and make, list and revoke them.

use super::{Answered, Api};
use crate::http::{HttpError, JsonBody, Operator, PathPart};
use crate::routes::extract::{Fresh, RequestName};
use axum::Extension;
use axum::extract::State;
use saltern_store::Tables;
use saltern_store::command::{AccessCommand, Command};
use saltern_wire::access::{ApiToken, Grant, TokenId, TokenRecord};
use saltern_wire::api::{ApiErrorCode, NewToken, TokenRequest, WhoAmI};
use saltern_wire::io::draw;
use std::sync::Arc;

/// `GET /v1/whoami`
pub async fn whoami(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> Answered<WhoAmI> {
    let held = operator.token.and_then(|id| api.consensus.tables().token(id));
    let grant = held.as_ref().map(|held| held.record.grant.clone());
    let grant = grant.unwrap_or(Grant::of(operator.role));
    let expires = held.map(|held| held.record.expires);
    Ok(api.answer(WhoAmI { name: operator.name, grant, token: operator.token, expires }))
}

/// `GET /v1/tokens`
pub async fn list(State(api): State<Arc<Api>>, _: Fresh) -> Answered<Vec<TokenRecord>> {
    api.read(|_, state| Ok(state.tokens())).await
}

/// `POST /v1/tokens`
pub async fn create(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    name: RequestName,
    JsonBody(request): JsonBody<TokenRequest>,
) -> Answered<NewToken> {
    // A client that repeats the command draws another token. It is told below that the first one is
    // lost.
    let name = name.bind(
        &api,
        &operator,
        "token.create",
        &TokenRequest { client_token: None, ..request.clone() },
    )?;

    let grant = request.grant();
    let drawn = match &request.client_token {
        Some(_) => None,
        None => Some(ApiToken::from_random(draw(&*api.io.entropy))),
    };

    let (id, public_key) = match (&request.client_token, &drawn) {
        (Some(brought), _) => (brought.id, brought.public_key),
        (None, Some(drawn)) => (drawn.id, drawn.public_key()),
        (None, None) => {
            return Err(HttpError::new(ApiErrorCode::Internal, "no token was drawn: ask again"));
        }
    };

    let command = AccessCommand::Create {
        id,
        public_key,
        name: request.name.clone(),
        grant,
        ttl_ms: request.ttl_ms,
    };

    api.propose(&operator, Command::Access(command), name).await?.applied?;
    let Some(held) = api.consensus.tables().token(id) else {
        // This request already made a token, but the client missed the answer: the secret is lost.
        let message = format!(
            "this request made the token {:?} before, and its secret is lost: revoke that one, \
             and ask under a new request id",
            request.name
        );
        return Err(HttpError::new(ApiErrorCode::Conflict, message));
    };

    tracing::info!(token = %id, name = request.name, role = %request.role, operator = operator.name, "made an API token");
    Ok(api.answer(NewToken { record: held.record, token: drawn.map(|drawn| drawn.text()) }))
}

/// `DELETE /v1/tokens/{id or name}`
pub async fn revoke(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(which): PathPart,
    name: RequestName,
) -> Answered<TokenRecord> {
    let name = name.bind(&api, &operator, "token.revoke", &which)?;
    let record = find(api.consensus.tables(), &which)?;
    api.propose(&operator, Command::Access(AccessCommand::Revoke { id: record.id }), name)
        .await?
        .applied?;
    tracing::info!(token = %record.id, name = record.name, operator = operator.name, "revoked an API token");
    Ok(api.answer(record))
}

/// The token that is meant by its id or its name.
fn find(state: &Tables, which: &str) -> Result<TokenRecord, HttpError> {
    let id = which.parse::<TokenId>().ok();
    let found =
        state.tokens().into_iter().find(|record| Some(record.id) == id || record.name == which);
    found.ok_or_else(|| {
        let which: String = which.chars().take(80).collect();
        let message =
            format!("there is no token {which:?}: `saltern token list` shows those there are");
        HttpError::new(ApiErrorCode::NotFound, message)
    })
}
