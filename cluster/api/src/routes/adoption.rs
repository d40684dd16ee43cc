//! Routes with which `saltern migrate adopt` changes the key of a host. Both are for admins.

use super::{Api, ApiResult};
use crate::http::{JsonBody, Operator, PathPart};
use crate::routes::extract::ClientRequestId;
use axum::Extension;
use axum::extract::State;
use saltern_api_types::adoption::{ParkKey, SwitchMinion};
use saltern_store::command::Command;
use saltern_store::gateway::GatewayCommand;
use saltern_wire::MinionId;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::stock::MinionKind;
use std::sync::Arc;

/// Handles `POST /v1/minions/{id}/park`: stores a native minion's key beside a stock minion's, and
/// returns its fingerprint.
///
/// Fails unless the id is that of an accepted stock minion, or if the command cannot be committed.
pub async fn park(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<ParkKey>,
) -> ApiResult<Fingerprint> {
    let request_id = request_id.bind(&api, &operator, "minion.adopt", &(&id, &request))?;

    let ParkKey { public_key } = request;
    let command = GatewayCommand::Park { minion: MinionId::new(id)?, public_key };
    api.propose(&operator, Command::Gateway(command), request_id).await?.applied?;
    Ok(api.answer(public_key.fingerprint()))
}

/// Handles `POST /v1/minions/{id}/switch`: chooses which of a host's two minions gets its jobs, and
/// returns that choice.
///
/// Fails with `NotFound` if the host has no such minion, and with `Conflict` while a job is
/// running. Also fails if the command cannot be committed.
pub async fn switch(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<SwitchMinion>,
) -> ApiResult<MinionKind> {
    let request_id = request_id.bind(&api, &operator, "minion.switch", &(&id, &request))?;

    let SwitchMinion { to, force } = request;
    let command = GatewayCommand::Switch { minion: MinionId::new(id)?, to, force };
    api.propose(&operator, Command::Gateway(command), request_id).await?.applied?;
    Ok(api.answer(to))
}
