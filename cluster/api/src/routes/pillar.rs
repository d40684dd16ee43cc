//! Pillar, labels and secrets. All of it is for admins, and no route gives out the value of a
//! secret.

use super::{Answered, Api};
use crate::http::{HttpError, JsonBody, Operator, PathPart, Query};
use crate::routes::extract::{FRESH_TIMEOUT, Fresh, RequestName};
use axum::Extension;
use axum::extract::State;
use saltern_consensus::pki::secrets::DataKeys;
use saltern_store::command::Command;
use saltern_store::pillar::{PillarCommand, SealedValue};
use saltern_wire::MinionId;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::files::Environment;
use saltern_wire::pillar::{
    LabelChange, Labels, PillarReport, PillarView, Readers, SecretName, SecretRecord, SetSecret,
    check_labels, check_secret, check_word,
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::sync::Arc;

/// Which part of a pillar.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct PillarQuery {
    /// One key, like `a:b`, with the places that made its value.
    key: Option<String>,
    /// One environment instead of all.
    pillarenv: Option<Environment>,
}

/// `GET /v1/minions/{id}/pillar`
pub async fn show(
    State(api): State<Arc<Api>>,
    PathPart(id): PathPart,
    Query(query): Query<PillarQuery>,
    _: Fresh,
) -> Answered<PillarView> {
    Ok(api.answer(api.pillar.view(&MinionId::new(id)?, query.pillarenv, query.key).await?))
}

/// `GET /v1/pillar`
pub async fn report(State(api): State<Arc<Api>>, _: Fresh) -> Answered<PillarReport> {
    Ok(api.answer(api.pillar.report().await?))
}

/// `POST /v1/minions/{id}/labels`
pub async fn label(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    request: RequestName,
    JsonBody(change): JsonBody<LabelChange>,
) -> Answered<Labels> {
    let request = request.bind(&api, &operator, "minion.label", &(&id, &change))?;
    let minion = MinionId::new(id)?;
    let removed: Labels = change.remove.iter().map(|name| (name.clone(), name.clone())).collect();
    check_labels(&change.set).and(check_labels(&removed)).map_err(invalid)?;
    let change = LabelChange { remove: removed.into_keys().collect(), ..change };
    let command = PillarCommand::Label { minion: minion.clone(), change };
    api.propose(&operator, Command::Pillar(command), request).await?.applied?;
    Ok(api.answer(api.consensus.tables().labels(&minion)?))
}

/// `GET /v1/secrets`
pub async fn secrets(State(api): State<Arc<Api>>, _: Fresh) -> Answered<Vec<SecretRecord>> {
    api.read(|_, tables| {
        Ok(tables.sealed_secrets()?.into_iter().map(|secret| secret.record).collect())
    })
    .await
}

/// `POST /v1/secrets`
pub async fn set_secret(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request: RequestName,
    JsonBody(SetSecret { name, value, readers }): JsonBody<SetSecret>,
) -> Answered<SecretRecord> {
    check_word("name of a secret", &name).map_err(invalid)?;
    readers.iter().try_for_each(Readers::check).map_err(invalid)?;

    // A digest of the value would let a reader of the log test guesses. A retry's value is compared
    // below instead.
    let request =
        request.bind(&api, &operator, "secret.set", &(&name, value.is_some(), &readers))?;
    let sealed = match &value {
        Some(value) => Some(seal(&api, value).await?),
        None => None,
    };
    let command = PillarCommand::SetSecret { name: name.clone(), value: sealed, readers };
    let committed = api.propose(&operator, Command::Pillar(command), request).await?;
    committed.applied?;

    let gone = || {
        HttpError::new(
            ApiErrorCode::Conflict,
            format!("the secret {name} has been deleted since: set it again"),
        )
    };

    let held = api.consensus.tables().sealed_secret(&name)?.ok_or_else(gone)?;
    if let Some(value) = &value
        && held.record.set != committed.time
    {
        let opened = DataKeys::of(api.consensus.tables(), &api.credentials.ring)
            .and_then(|keys| keys.open(&held));
        if *opened.map_err(|error| HttpError::new(ApiErrorCode::Busy, error.to_string()))? != *value
        {
            let message = format!(
                "the secret {name} has another value: this request id was already used for a \
                 different value, or the secret was set again since. \
                 To set this value, use a new id"
            );
            return Err(HttpError::new(ApiErrorCode::Conflict, message));
        }
    }

    Ok(api.answer(held.record))
}

/// `POST /v1/secrets/delete`
pub async fn delete_secret(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request: RequestName,
    JsonBody(secret): JsonBody<SecretName>,
) -> Answered<SecretName> {
    check_word("name of a secret", &secret.name).map_err(invalid)?;
    let request = request.bind(&api, &operator, "secret.delete", &secret.name)?;
    let command = PillarCommand::DeleteSecret { name: secret.name.clone() };
    api.propose(&operator, Command::Pillar(command), request).await?.applied?;
    Ok(api.answer(secret))
}

async fn seal(api: &Api, value: &str) -> Result<SealedValue, HttpError> {
    check_secret(value).map_err(invalid)?;
    api.consensus.confirm(FRESH_TIMEOUT.min(api.left())).await?;

    // A master that was just removed still knows the state secret in force.
    let state_secret = api.consensus.tables().secrets()?;
    if state_secret.wanted > state_secret.epoch {
        return Err(HttpError::new(
            ApiErrorCode::Busy,
            "the state secret is being changed: try again",
        ));
    }

    let keys = DataKeys::of(api.consensus.tables(), &api.credentials.ring)
        .map_err(|error| HttpError::new(ApiErrorCode::Busy, error.to_string()))?;
    Ok(keys.seal(value, &*api.io.entropy))
}

fn invalid(cause: impl ToString) -> HttpError {
    HttpError::new(ApiErrorCode::Invalid, cause.to_string())
}
