//! Changes of the members: promote, demote, remove, drain, who leads, and the state secret.

use super::{Answered, Api};
use crate::http::{HttpError, JsonBody, Operator};
use crate::routes::extract::{Fresh, RequestName};
use axum::Extension;
use axum::extract::State;
use saltern_consensus::ca::sharing;
use saltern_members::membership::change::MemberAdmin;
use saltern_store::command::{Command, SecretCommand};
use saltern_wire::api::ApiErrorCode;
use saltern_wire::api::member::{
    MemberAnswer, MemberRequest, SecretsView, TransferAnswer, TransferRequest, WrongDealer,
};
use saltern_wire::master::master_name;
use std::sync::Arc;
use std::time::Duration;

/// How long a rotation is waited for; the client may ask again.
const ROTATE_WITHIN: Duration = Duration::from_secs(7);

/// Pause between two looks at it.
const LOOK_EVERY: Duration = Duration::from_millis(50);

fn admin<'a>(api: &'a Api, operator: &Operator) -> MemberAdmin<'a> {
    let actor = Some(operator.actor());
    MemberAdmin { consensus: &api.consensus, files: &api.files, presence: &api.presence, actor }
}

/// `POST /v1/cluster/members`
pub async fn change(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    name: RequestName,
    JsonBody(request): JsonBody<MemberRequest>,
) -> Answered<MemberAnswer> {
    // A client that repeats the command plans again, so the version of the master list is no part
    // of the request.
    let name = name.bind(&api, &operator, "cluster.members", &(request.change, &request.master))?;
    let answer = admin(&api, &operator).change(&request, name).await?;
    if !request.dry_run {
        let change = request.change;
        let master = &answer.plan.name;
        tracing::info!(%change, master, complete = answer.complete, operator = operator.name, "a change of the masters");
    }
    Ok(api.answer(answer))
}

/// `POST /v1/cluster/transfer-leader`
pub async fn transfer(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    JsonBody(request): JsonBody<TransferRequest>,
) -> Answered<TransferAnswer> {
    let answer = admin(&api, &operator).transfer(&request).await?;
    if answer.changed {
        api.note(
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
            "leadership went over"
        );
    }

    Ok(api.answer(answer))
}

/// `GET /v1/cluster/secrets`
pub async fn secrets(State(api): State<Arc<Api>>, _: Fresh) -> Answered<SecretsView> {
    api.read(|api, _| secrets_view(api)).await
}

/// `POST /v1/cluster/rotate-secrets`: a new state secret in the place of the one in force.
pub async fn rotate(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    name: RequestName,
) -> Answered<SecretsView> {
    let name = name.bind(&api, &operator, "secret.rotate", &())?;
    let before = api.consensus.tables().secrets()?;
    let committed = api
        .propose(&operator, Command::Secret(SecretCommand::Want { epoch: before.epoch }), name)
        .await?;
    committed.applied?;
    tracing::info!(
        epoch = before.epoch,
        operator = operator.name,
        "the state secret is to be changed"
    );

    let deadline = api.io.clock.monotonic() + ROTATE_WITHIN.min(api.left());
    loop {
        let now = api.consensus.tables().secrets()?;
        if now.epoch >= now.wanted || api.io.clock.monotonic() >= deadline {
            return Ok(api.answer(secrets_view(&api)?));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// `POST /v1/master/stop`: this master ends in order, as on SIGTERM.
pub async fn stop(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
) -> Answered<()> {
    api.note(&operator, "master.stop", &api.credentials.name, None).await;
    tracing::info!(operator = operator.name, "this master is asked to end");
    api.leave.cancel();
    Ok(api.answer(()))
}

fn secrets_view(api: &Api) -> Result<SecretsView, HttpError> {
    let message =
        "this master has not caught up with its cluster yet: try again, or ask another one";
    let master_list =
        api.master_list().ok_or_else(|| HttpError::new(ApiErrorCode::NoQuorum, message))?;
    let secrets = api.consensus.tables().secrets()?;
    let own = api.consensus.own_secret();
    let holds = |id| if id == api.consensus.id() { own } else { api.consensus.secret_of(id) } == Some(secrets.epoch);
    let (holders, missing): (Vec<_>, Vec<_>) =
        master_list.masters.iter().map(|master| master.id).partition(|id| holds(*id));
    let names =
        |ids: Vec<_>| ids.into_iter().map(|id| master_name(Some(&master_list), id)).collect();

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
        wanted: secrets.wanted,
        holders: names(holders),
        missing: names(missing),
        wrong_dealers,
    })
}
