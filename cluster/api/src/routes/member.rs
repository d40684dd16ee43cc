//! Routes that manage the masters: promoting, demoting, removing, draining and stopping them,
//! transferring leadership, activating a feature level, and rotating the state secret that all
//! masters share.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::member::{
    LevelChange, LevelRequest, MemberRequest, MemberResponse, SecretsView, TransferRequest,
    TransferResponse, WrongDealer,
};
use saltern_consensus::ca::sharing;
use saltern_consensus::feature_level;
use saltern_members::membership::change::MemberAdmin;
use saltern_store::command::{Command, SecretCommand};
use saltern_wire::master::master_name;
use std::sync::Arc;
use std::time::Duration;

/// The longest time that a request waits for a rotation of the state secret, which all masters
/// share, to finish. The client may repeat the request afterwards.
const ROTATE_TIMEOUT: Duration = Duration::from_secs(7);

/// The interval at which a request checks whether the rotation of the masters' shared state secret
/// has finished.
const ROTATE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the handle that changes the cluster's membership on behalf of `operator`.
fn admin<'a>(api: &'a Api, operator: &Operator) -> MemberAdmin<'a> {
    let actor = Some(operator.actor());
    MemberAdmin { consensus: &api.consensus, files: &api.files, presence: &api.presence, actor }
}

/// Handles `POST /v1/cluster/members`: plans a change to one master's membership, and performs it
/// unless the request is a dry run.
///
/// Fails if the change is rejected or cannot be committed.
pub async fn change(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<MemberRequest>,
) -> ApiResult<MemberResponse> {
    // A client that repeats the command makes a new plan, so the master list's version is left out
    // when the request id is bound.
    let request_id =
        request_id.bind(&api, &operator, "cluster.members", &(request.change, &request.master))?;

    // Probe as the cluster status does, so that the plan does not count on a master that has just
    // died.
    let unresponsive = super::cluster::probe_members(&api).await.unresponsive;
    let answer =
        admin(&api, &operator).change_after_probe(&request, request_id, &unresponsive).await?;
    if !request.dry_run {
        let change = request.change;
        let master = &answer.plan.name;
        tracing::info!(
            %change,
            master,
            complete = answer.complete,
            operator = operator.name,
            "cluster membership change requested"
        );
    }
    Ok(api.answer(answer))
}

/// Handles `POST /v1/cluster/transfer-leader`: moves Raft leadership to another master.
///
/// Fails if the destination is unsuitable or the transfer does not complete.
pub async fn transfer(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    JsonBody(request): JsonBody<TransferRequest>,
) -> ApiResult<TransferResponse> {
    let answer = admin(&api, &operator).transfer(&request).await?;
    if answer.changed {
        api.record_audit(
            &operator,
            "cluster.transfer-leader",
            &format!("{} to {}", answer.from, answer.to),
            None,
        )
        .await;

        tracing::info!(
            from = answer.from,
            to = answer.to,
            operator = operator.name,
            "leadership transferred"
        );
    }

    Ok(api.answer(answer))
}

/// Handles `POST /v1/cluster/activate-level`: raises the cluster's feature level. Repeating the
/// request changes nothing, so it needs no request id.
///
/// Fails if the level is below the active one, a master may not support it, or the command cannot
/// be committed.
pub async fn activate_level(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    JsonBody(request): JsonBody<LevelRequest>,
) -> ApiResult<LevelChange> {
    let change = feature_level::activate(&api.consensus, &request, Some(operator.actor())).await?;
    Ok(api.answer(change))
}

/// Handles `GET /v1/cluster/secrets`: returns the epoch (version number) of the state secret that
/// the masters share, and which masters have it.
///
/// Fails with `NoQuorum` if this master has no master list yet. Also fails if the tables cannot be
/// read.
pub async fn secrets(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<SecretsView> {
    api.read(|api, _| secrets_view(api)).await
}

/// Handles `POST /v1/cluster/rotate-secrets`: replaces the state secret that all masters share.
///
/// Waits a few seconds for the rotation, then returns its status even if it is unfinished.
///
/// Fails if the command is rejected or cannot be committed.
pub async fn rotate(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
) -> ApiResult<SecretsView> {
    let request_id = request_id.bind(&api, &operator, "state-secret.rotate", &())?;
    let before = api.consensus.tables().secret_epochs()?;

    // Request a successor to the current epoch, which is the secret's version number.
    let committed = api
        .propose(
            &operator,
            Command::Secret(SecretCommand::Want { epoch: before.epoch }),
            request_id,
        )
        .await?;
    committed.applied?;
    tracing::info!(
        epoch = before.epoch,
        operator = operator.name,
        "rotation of the cluster encryption key requested"
    );

    // The rotation runs in the background. Poll until it has finished or time is up.
    let deadline = api.io.clock.monotonic() + ROTATE_TIMEOUT.min(api.time_left());
    loop {
        let current = api.consensus.tables().secret_epochs()?;
        if current.epoch >= current.desired_epoch || api.io.clock.monotonic() >= deadline {
            return Ok(api.answer(secrets_view(&api)?));
        }
        tokio::time::sleep(ROTATE_POLL_INTERVAL).await;
    }
}

/// Handles `POST /v1/master/stop`: shuts this master down gracefully, as on SIGTERM.
///
/// The handler itself never fails.
pub async fn stop(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
) -> ApiResult<()> {
    api.record_audit(&operator, "master.stop", &api.credentials.name, None).await;
    tracing::info!(operator = operator.name, "shutdown requested through the API");
    api.leave.cancel();
    Ok(api.answer(()))
}

/// Builds the status of the state secret that the masters share: its epoch (version number), which
/// masters have it, and which masters are accused of distributing a wrong secret.
fn secrets_view(api: &Api) -> Result<SecretsView, HttpError> {
    let message =
        "this master has not caught up with the cluster yet; try again, or use another master";
    let master_list =
        api.master_list().ok_or_else(|| HttpError::new(ApiErrorCode::NoQuorum, message))?;
    let secrets = api.consensus.tables().secret_epochs()?;

    // Split the masters by whether they have the secret of the current epoch.
    let own_epoch = api.consensus.own_secret_epoch();
    let has_current_secret = |id| {
        let epoch =
            if id == api.consensus.id() { own_epoch } else { api.consensus.secret_epoch_of(id) };
        epoch == Some(secrets.epoch)
    };
    let (holders, missing): (Vec<_>, Vec<_>) =
        master_list.masters.iter().map(|master| master.id).partition(|id| has_current_secret(*id));
    let names =
        |ids: Vec<_>| ids.into_iter().map(|id| master_name(Some(&master_list), id)).collect();

    // In an accusation, one master (the witness) reports that another (the dealer) distributed a
    // wrong secret. Accusations against masters that are no longer members are left out.
    let accusations = sharing::accusations(&api.consensus)
        .map_err(|error| HttpError::new(ApiErrorCode::Internal, error.to_string()))?;
    let wrong_dealers = accusations
        .iter()
        .filter_map(|accusation| {
            let dealer = master_list.master(accusation.dealer)?.name.clone();
            Some(WrongDealer {
                dealer,
                witness: master_name(Some(&master_list), accusation.witness),
            })
        })
        .collect();

    Ok(SecretsView {
        epoch: secrets.epoch,
        wanted: secrets.desired_epoch,
        holders: names(holders),
        missing: names(missing),
        wrong_dealers,
    })
}
