//! Routes for the status of the cluster and for joining new masters to it.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::{
    ApiErrorCode, ClusterStatus, GatewayPorts, JoinGrant, JoinRequest, JoinTokenRequest,
    JoinTokenView, MemberStatus,
};
use saltern_consensus::admission::Client;
use saltern_consensus::handle::{RaftMember, RaftStatus, RefusedJoiner};
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_fileserver::Survey;
use saltern_members::bootstrap::grant;
use saltern_model::access::{ReadScope, Role};
use saltern_model::remote_write::RemoteWriteStatus;
use saltern_model::settings::ConfiguredSettings;
use saltern_node::background::PROBE_TIMEOUT;
use saltern_store::bad_row::BadRow;
use saltern_wire::MasterId;
use saltern_wire::master::{MasterRecord, MasterState, master_name};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time for which a rejected request to join as a master still counts against the limit on
/// concurrent joins. This limits how fast a client that guesses tokens can fill the log and the
/// disk.
const REFUSED_JOIN_PAUSE: Duration = Duration::from_secs(1);

/// Handles `GET /v1/cluster/status`: probes the other masters and returns the status of the cluster
/// and of each member.
///
/// Fails with `NoQuorum` if this master has not received the master list yet.
pub async fn status(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> ApiResult<ClusterStatus> {
    status_for(api, operator.actor().role, operator.scope).await
}

/// Returns the status of the cluster, with the warnings that the role `reader` may see. They name
/// only minions in `scope`.
pub async fn status_for(api: Arc<Api>, reader: Role, scope: ReadScope) -> ApiResult<ClusterStatus> {
    // `configured` holds the cluster settings from each master's configuration file. The survey
    // says which file revisions each master has.
    let Probes { unresponsive, configured, remote_write, gateways, bad_rows } =
        probe_members(&api).await;
    let responsive =
        api.consensus.reachable().into_iter().filter(|id| !unresponsive.contains(id)).collect();
    let file_survey = api.files.survey_of(&responsive).await;

    // An unpinned read runs on a blocking thread, while log entries continue to be applied.
    api.read_unpinned(move |api, tables| {
        let Some(master_list) = api.master_list() else {
            let message =
                "this master has not caught up with the cluster yet; try again, or use another \
                 master";
            return Err(HttpError::new(ApiErrorCode::NoQuorum, message));
        };

        // The probes just sent are more recent than the periodic ones behind the Raft status.
        let mut raft = api.consensus.status();
        for member in raft.members.iter_mut().filter(|member| unresponsive.contains(&member.id)) {
            member.reachable = false;
            member.round_trip_us = None;
        }

        let newest_log_index =
            raft.members.iter().filter_map(|member| member.last_log).chain([raft.last_log]).max();
        let short_of_space = api.consensus.voters_short_of_space();
        let mut members = Vec::new();
        for record in &master_list.masters {
            let gateway = gateways.get(&record.id).cloned();
            let mut member =
                member_status(api, &raft, &file_survey, newest_log_index, record, gateway);
            member.disk_full = member.reachable && short_of_space.contains(&record.id);
            members.push(member);
        }

        let mut warnings =
            super::warnings::collect(api, &master_list, &configured, &responsive, &scope);
        warnings.extend(super::storage::warnings(api, &master_list, &scope));
        for (master, status) in &remote_write {
            let name = master_name(Some(&master_list), *master);
            warnings.extend(super::remote_write::warnings(&name, status));
        }
        warnings.extend(super::bad_rows::warnings(&master_list, &bad_rows, reader));

        let counts = tables.counts();
        Ok(ClusterStatus {
            cluster: master_list.cluster,
            ca_fingerprint: api.credentials.ca_fingerprint(),
            quorum: raft.quorum.fresh,
            failure_tolerance: raft.failure_tolerance(&short_of_space),
            leader: raft.quorum.leader.map(|leader| master_name(Some(&master_list), leader)),
            term: raft.quorum.term,
            members,
            minions_accepted: counts.accepted,
            minions_connected: api.presence.all().len() as u64,
            coverage: Some(api.presence.coverage().into()),
            jobs_open: counts.open_jobs,
            timing: Some(saltern_members::regions::tasks::status(&api.consensus, &master_list)),
            master_list: (master_list.generation, master_list.version),
            level: tables.level(),
            clock: Some(super::clock::status(api)),
            warnings,
            backup: api.schedule.as_ref().map(|schedule| schedule.status(master_list.cluster)),
        })
    })
    .await
}

/// The results of probing the other masters just now.
pub(super) struct Probes {
    /// The masters that answered their last periodic probe, but not this one.
    pub(super) unresponsive: Vec<MasterId>,
    /// The cluster settings in the configuration of each master that answered, including this one.
    configured: BTreeMap<MasterId, ConfiguredSettings>,
    /// The status of remote write on each of these masters that uses it.
    remote_write: BTreeMap<MasterId, RemoteWriteStatus>,
    /// The status of the ports for stock minions on each of these masters that has them.
    pub(super) gateways: BTreeMap<MasterId, GatewayPorts>,
    /// The bad rows that each of these masters has found.
    bad_rows: BTreeMap<MasterId, Vec<BadRow>>,
}

/// Probes the masters that answered their last periodic probe, to check that they are still up.
///
/// The periodic probe may be two seconds old. That is too old for the cluster status, which
/// operators use to decide whether another master may be stopped.
pub(super) async fn probe_members(api: &Api) -> Probes {
    // The semaphore is never closed.
    let _permit = api.probes.acquire().await;

    let members = api.consensus.status().members.into_iter();
    let requests = members
        .filter(|member| member.reachable && member.id != api.consensus.id())
        .map(|member| async move {
            (
                member.id,
                api.consensus
                    .mesh()
                    .call(member.id, Channel::Control, &Request::Probe, PROBE_TIMEOUT)
                    .await,
            )
        });

    let own_status = api.remote_write.status(api.io.clock.monotonic());
    let mut probes = Probes {
        unresponsive: Vec::new(),
        bad_rows: [(api.consensus.id(), api.consensus.tables().bad_rows())].into(),
        configured: [(api.consensus.id(), api.configured_settings.clone())].into(),
        remote_write: own_status.map(|status| (api.consensus.id(), status)).into_iter().collect(),
        gateways: api.gateway.iter().map(|gateway| (api.consensus.id(), gateway.ports())).collect(),
    };

    for (id, response) in futures::future::join_all(requests).await {
        if let Ok(Response::Probe { configured, remote_write, gateway, bad_rows, .. }) = response {
            probes.bad_rows.insert(id, bad_rows);
            probes.configured.insert(id, configured);
            probes.remote_write.extend(remote_write.map(|status| (id, *status)));
            probes.gateways.extend(gateway.map(|ports| (id, *ports)));
        } else {
            probes.unresponsive.push(id);
        }
    }

    probes
}

/// Handles `POST /v1/cluster/join-token`: creates a token with which new masters can join.
///
/// Fails if the request is invalid or the token cannot be committed.
pub async fn join_token(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<JoinTokenRequest>,
) -> ApiResult<JoinTokenView> {
    let request_id = request_id.bind(&api, &operator, "cluster.join-token", &request)?;
    let (view, _) = grant::create_token(
        &api.consensus,
        Some(operator.actor()),
        &api.credentials,
        &request,
        request_id,
    )
    .await?;
    tracing::info!(
        uses = request.uses,
        expires = %view.expires,
        operator = operator.name,
        "join token created"
    );
    Ok(api.answer(view))
}

/// Handles `POST /v1/cluster/join`: admits a machine as a new master and returns the credentials
/// that it needs to join.
///
/// The route needs no API token. The join token in the request proves the permission to join, and
/// the request's signature proves the machine's identity.
///
/// Fails with `Busy` if too many joins are in progress. Also fails if the request is rejected or
/// cannot be committed.
pub async fn join(
    State(api): State<Arc<Api>>,
    Extension(client): Extension<Client>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<JoinRequest>,
) -> ApiResult<JoinGrant> {
    // Take one of the limited slots for joins, and hold it until this function returns.
    let Some(_slot) = api.joins.take(client.clone(), 1) else {
        return Err(HttpError::new(
            ApiErrorCode::Busy,
            "this master is busy with other join requests; try again in a moment",
        ));
    };

    let granted = match grant::validate_join(&api.consensus, &request).await {
        Ok(applicant) => {
            let request_id = request_id.bind_joiner(&api, &request)?;
            grant::issue(&api.consensus, &api.credentials, &applicant, Some(request_id)).await
        }
        Err(refusal) => {
            api.consensus
                .audit_refused_joiner(
                    RefusedJoiner::Stranger(client),
                    &request.joiner.name,
                    &refusal,
                )
                .await;
            Err(refusal)
        }
    };

    // Hold the slot a little longer, to slow down clients that guess tokens.
    if granted.is_err() {
        tokio::time::sleep(REFUSED_JOIN_PAUSE).await;
    }

    Ok(api.answer(granted?.0))
}

/// Builds the status of the master in `record`. Its lag is measured against `newest_log_index`, the
/// highest log index of any member. `survey` says which file revisions each master has.
fn member_status(
    api: &Api,
    raft: &RaftStatus,
    survey: &Survey,
    newest_log_index: Option<u64>,
    record: &MasterRecord,
    gateway: Option<GatewayPorts>,
) -> MemberStatus {
    let raft_member = raft.members.iter().find(|member| member.id == record.id);
    let last_log = raft_member.and_then(|member| member.last_log);
    let reachable = raft_member.is_some_and(|member| member.reachable);

    // A quarantined master has been taken out of service. Once it responds again, the recorded
    // cause is out of date.
    let quarantined = api.consensus.quarantines().cause(record.id).filter(|_| !reachable);

    MemberStatus {
        id: record.id,
        name: record.name.clone(),
        role: if quarantined.is_some() {
            "quarantined"
        } else {
            role_name(raft_member, raft.quorum.leader, record)
        }
        .into(),
        state: record.state,
        endpoints: record.endpoints.clone(),
        region: record.region.clone(),
        zone: record.zone.clone(),
        reachable,
        quarantined,
        disk_full: false,
        last_log,
        lag: newest_log_index
            .zip(last_log)
            .map(|(newest_log_index, last)| newest_log_index.saturating_sub(last)),
        files: survey.status(record.id),
        round_trip_us: raft_member.and_then(|member| member.round_trip_us),
        round_trip: api.consensus.latencies().to(record.id),
        minions: raft_member
            .filter(|member| member.reachable)
            .and_then(|_| api.presence.sessions_of(record.id)),
        version: raft_member.and_then(|member| member.version.clone()),
        level: raft_member.and_then(|member| member.level),
        gateway,
        congestion_refusal: api.presence.congestion_refusal_of(record.id),
    }
}

/// Returns the Raft role to display for a master. `raft_member` is `None` if the master is not in
/// the Raft membership yet.
fn role_name(
    raft_member: Option<&RaftMember>,
    leader: Option<MasterId>,
    record: &MasterRecord,
) -> &'static str {
    match raft_member {
        Some(_) if leader == Some(record.id) => "leader",
        Some(member) if member.voter => "follower",
        Some(_) if record.state != MasterState::Joining => "learner",
        Some(_) | None => "joining",
    }
}
