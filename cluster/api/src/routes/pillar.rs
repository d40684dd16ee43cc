//! Routes for pillar data, minion labels and pillar secrets. All of them require the admin role,
//! and none returns the value of a secret.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator, PathPart, Query};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::pillar::{PillarReport, PillarView, SetSecret};
use saltern_api_types::query::PillarQuery;
use saltern_consensus::pki::secrets::DataKeys;
use saltern_model::label::{LabelChange, check_labels};
use saltern_model::secret::{SecretReaders, SecretRecord};
use saltern_store::command::Command;
use saltern_store::pillar::{PillarCommand, SealedValue};
use saltern_wire::MinionId;
use saltern_wire::pillar::{Labels, check_secret};
use saltern_wire::word::{WordKind, check_word};
use std::sync::Arc;

/// Handles `GET /v1/minions/{id}/pillar`: returns a minion's rendered pillar.
///
/// Fails if the id is malformed or the pillar cannot be rendered for that minion.
pub async fn show(
    State(api): State<Arc<Api>>,
    PathPart(id): PathPart,
    Query(query): Query<PillarQuery>,
    _: Fresh,
) -> ApiResult<PillarView> {
    Ok(api.answer(api.pillar.view(&MinionId::new(id)?, query.pillarenv, query.key).await?))
}

/// Handles `GET /v1/pillar`: returns the problems found in the pillar tree and the secrets.
///
/// Fails if this master does not have the current pillar files or cannot read the secrets.
pub async fn report(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<PillarReport> {
    Ok(api.answer(api.pillar.report().await?))
}

/// Handles `POST /v1/minions/{id}/labels`: sets and removes labels of a minion, and returns its
/// resulting labels.
///
/// Fails with `Invalid` if the id or a label is malformed. Also fails if the command is rejected or
/// cannot be committed.
pub async fn label(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    request_id: ClientRequestId,
    JsonBody(change): JsonBody<LabelChange>,
) -> ApiResult<Labels> {
    let request_id = request_id.bind(&api, &operator, "minion.label", &(&id, &change))?;
    let minion = MinionId::new(id)?;

    // Put the names to remove into a map, so that they get the same validation as the labels to
    // set.
    let removed: Labels = change.remove.iter().map(|name| (name.clone(), name.clone())).collect();
    check_labels(&change.set).and(check_labels(&removed)).map_err(invalid)?;
    let change = LabelChange { remove: removed.into_keys().collect(), ..change };

    let command = PillarCommand::Label { minion: minion.clone(), change };
    api.propose(&operator, Command::Pillar(command), request_id).await?.applied?;
    Ok(api.answer(api.consensus.tables().labels(&minion)?))
}

/// Handles `GET /v1/secrets`: returns the metadata of all secrets, without their values.
///
/// Fails if the tables cannot be read.
pub async fn secrets(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<Vec<SecretRecord>> {
    api.read(|_, tables| {
        Ok(tables.sealed_secrets()?.into_iter().map(|secret| secret.record).collect())
    })
    .await
}

/// Handles `POST /v1/secrets`: encrypts and stores a secret, or updates only its readers if no
/// value is given.
///
/// Fails with `Invalid` for a malformed name, value or reader, and with `Busy` if the encryption
/// keys are unavailable or being rotated. Fails with `Conflict` if a retry finds the secret deleted
/// or with a different value. Also fails if the command cannot be committed.
pub async fn set_secret(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(SetSecret { name, value, readers }): JsonBody<SetSecret>,
) -> ApiResult<SecretRecord> {
    check_word(WordKind::SecretName, &name).map_err(invalid)?;
    readers.iter().try_for_each(SecretReaders::check).map_err(invalid)?;

    // Leave the value out when binding the request id, because a digest in the log would let a
    // reader test guesses. A retry's value is compared below instead.
    let request_id =
        request_id.bind(&api, &operator, "secret.set", &(&name, value.is_some(), &readers))?;

    // Encrypt (seal) the value before it enters the log.
    let sealed = value.as_ref().map(|value| seal(&api, value)).transpose()?;
    let command = PillarCommand::SetSecret { name: name.clone(), value: sealed, readers };
    let committed = api.propose(&operator, Command::Pillar(command), request_id).await?;
    committed.applied?;

    let deleted_error = || {
        HttpError::new(
            ApiErrorCode::Conflict,
            format!(
                "secret {name} was deleted after this request set it; set it again with a new \
                 request id"
            ),
        )
    };

    let stored = api.consensus.tables().sealed_secret(&name)?.ok_or_else(deleted_error)?;

    // If this request did not just write the stored value, it is a retry. Check that the stored
    // value is the one that the client sent.
    if let Some(value) = &value
        && stored.record.set != committed.time
    {
        let decrypted = DataKeys::load(api.consensus.tables(), &api.credentials.ring)
            .and_then(|keys| keys.open(&stored));
        if *decrypted.map_err(|error| HttpError::new(ApiErrorCode::Busy, error.to_string()))?
            != *value
        {
            let message = format!(
                "secret {name} has another value: this request id was already used for a \
                 different value, or the secret has been set again since; retry with a new \
                 request id"
            );
            return Err(HttpError::new(ApiErrorCode::Conflict, message));
        }
    }

    Ok(api.answer(stored.record))
}

/// Handles `DELETE /v1/secrets/{name}`: deletes a secret and returns its name.
///
/// Fails with `Invalid` if the name is malformed. Also fails if the command is rejected or cannot
/// be committed.
pub async fn delete_secret(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    PathPart(name): PathPart,
) -> ApiResult<String> {
    check_word(WordKind::SecretName, &name).map_err(invalid)?;
    let request_id = request_id.bind(&api, &operator, "secret.delete", &name)?;
    let command = PillarCommand::DeleteSecret { name: name.clone() };
    api.propose(&operator, Command::Pillar(command), request_id).await?.applied?;
    Ok(api.answer(name))
}

/// Validates and encrypts the value of a pillar secret.
///
/// Fails if the value is invalid, or if the keys are unavailable or being rotated.
pub(super) fn seal(api: &Api, value: &str) -> Result<SealedValue, HttpError> {
    check_secret(value).map_err(invalid)?;
    require_settled_encryption_key(api)?;

    let keys = DataKeys::load(api.consensus.tables(), &api.credentials.ring)
        .map_err(|error| HttpError::new(ApiErrorCode::Busy, error.to_string()))?;
    Ok(keys.seal(value, &*api.io.entropy))
}

/// Fails if the cluster encryption key is being rotated.
pub(super) fn require_settled_encryption_key(api: &Api) -> Result<(), HttpError> {
    // Do not encrypt during a rotation, because a master that was just removed still has the
    // current state secret.
    let state_secret = api.consensus.tables().secret_epochs()?;
    if state_secret.desired_epoch > state_secret.epoch {
        return Err(HttpError::new(
            ApiErrorCode::Busy,
            "cannot set the secret while the cluster encryption key is being rotated; try again \
             in a moment",
        ));
    }
    Ok(())
}

fn invalid(cause: impl ToString) -> HttpError {
    HttpError::new(ApiErrorCode::Invalid, cause.to_string())
}
