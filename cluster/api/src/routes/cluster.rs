//! The cluster itself: its members, and how further masters come in.

use super::{Answered, Api};
use crate::http::{HttpError, JsonBody, Operator};
use crate::routes::extract::{Fresh, RequestName};
use axum::Extension;
use axum::extract::State;
use saltern_consensus::admission::Client;
use saltern_consensus::handle::{RaftMember, RaftStatus, RefusedJoiner};
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_fileserver::Survey;
use saltern_members::bootstrap::grant;
use saltern_node::duties::PROBE_TIMEOUT;
use saltern_wire::MasterId;
use saltern_wire::api::{
    ApiErrorCode, ClusterStatus, JoinGrant, JoinRequest, JoinTokenRequest, JoinTokenView,
    MemberStatus,
};
use saltern_wire::master::{MasterRecord, MasterState, master_name};
use saltern_wire::settings::ConfiguredSettings;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a refused join keeps its place: guessing tokens fills neither log nor disk faster than
/// this.
const REFUSED_JOIN_PAUSE: Duration = Duration::from_secs(1);

/// `GET /v1/cluster/status`
pub async fn status(State(api): State<Arc<Api>>, _: Fresh) -> Answered<ClusterStatus> {
    let Probes { silent, configured } = probe_members(&api).await;
    let answering =
        api.consensus.reachable().into_iter().filter(|id| !silent.contains(id)).collect();
    let survey = api.files.survey_of(&answering).await;
    api.read_in_steps(move |api, state| {
        let Some(master_list) = api.master_list() else {
            let message =
                "this master has not caught up with its cluster yet: try again, or ask another one";
            return Err(HttpError::new(ApiErrorCode::NoQuorum, message));
        };

        let mut raft = api.consensus.status();
        for member in raft.members.iter_mut().filter(|member| silent.contains(&member.id)) {
            (member.reachable, member.round_trip_us) = (false, None);
        }

        let newest =
            raft.members.iter().filter_map(|member| member.last_log).chain([raft.last_log]).max();
        let members = master_list
            .masters
            .iter()
            .map(|record| member(api, &raft, &survey, newest, record))
            .collect();

        let counts = state.counts();
        Ok(ClusterStatus {
            cluster: master_list.cluster,
            ca_fingerprint: api.credentials.ca_fingerprint(),
            quorum: raft.quorum.fresh,
            failure_tolerance: failure_tolerance(&raft),
            leader: raft.quorum.leader.map(|leader| master_name(Some(&master_list), leader)),
            term: raft.quorum.term,
            members,
            minions_accepted: counts.accepted,
            minions_connected: api.presence.all().len() as u64,
            coverage: Some(api.presence.coverage().into()),
            jobs_open: counts.open_jobs,
            timing: Some(saltern_members::regions::duty::status(&api.consensus, &master_list)),
            master_list: (master_list.generation, master_list.version),
            level: state.level(),
            warnings: super::warnings::collect(api, &master_list, &configured, &answering),
            backup: api.schedule.as_ref().map(|schedule| schedule.status(master_list.cluster)),
        })
    })
    .await
}

/// The results of probing the other masters just now.
pub(super) struct Probes {
    /// The masters that answered their last periodic probe, but not this one.
    pub(super) silent: Vec<MasterId>,
    /// The cluster settings in the configuration of each master that answered, including this one.
    configured: BTreeMap<MasterId, ConfiguredSettings>,
}

/// Probes the masters that answered their last periodic probe. That one may be two seconds old, and
/// an operator decides by the status whether another master may be stopped.
pub(super) async fn probe_members(api: &Api) -> Probes {
    // The semaphore is never closed.
    let _place = api.probes.acquire().await;

    let members = api.consensus.status().members.into_iter();
    let asked = members.filter(|member| member.reachable && member.id != api.consensus.id()).map(
        |member| async move {
            (
                member.id,
                api.consensus
                    .mesh()
                    .ask(member.id, Channel::Control, &Request::Probe, PROBE_TIMEOUT)
                    .await,
            )
        },
    );

    let mut probes = Probes {
        silent: Vec::new(),
        configured: [(api.consensus.id(), api.configured_settings.clone())].into(),
    };

    for (id, answer) in futures::future::join_all(asked).await {
        if let Ok(Response::Probe { configured, .. }) = answer {
            probes.configured.insert(id, configured);
        } else {
            probes.silent.push(id);
        }
    }

    probes
}

/// `POST /v1/cluster/join-token`
pub async fn join_token(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    name: RequestName,
    JsonBody(request): JsonBody<JoinTokenRequest>,
) -> Answered<JoinTokenView> {
    let name = name.bind(&api, &operator, "cluster.join-token", &request)?;
    let (view, _) = grant::create_token(
        &api.consensus,
        Some(operator.actor()),
        &api.credentials,
        &request,
        name,
    )
    .await?;
    tracing::info!(uses = request.uses, expires = %view.expires, operator = operator.name, "made a join token");
    Ok(api.answer(view))
}

/// `POST /v1/cluster/join`. Needs no API token: the join token inside proves the right to join, the
/// signature who joins.
pub async fn join(
    State(api): State<Arc<Api>>,
    Extension(client): Extension<Client>,
    name: RequestName,
    JsonBody(request): JsonBody<JoinRequest>,
) -> Answered<JoinGrant> {
    let Some(_place) = api.joins.take(client.clone(), 1) else {
        return Err(HttpError::new(
            ApiErrorCode::Busy,
            "other machines are joining through this master: try again",
        ));
    };

    let granted = match grant::examine_join(&api.consensus, &request).await {
        Ok(applicant) => {
            let name = name.bind_joiner(&api, &request)?;
            grant::issue(&api.consensus, &api.credentials, &applicant, Some(name)).await
        }
        Err(refusal) => {
            api.consensus
                .note_refused_joiner(
                    RefusedJoiner::Stranger(client),
                    &request.joiner.name,
                    &refusal,
                )
                .await;
            Err(refusal)
        }
    };

    if granted.is_err() {
        tokio::time::sleep(REFUSED_JOIN_PAUSE).await;
    }

    Ok(api.answer(granted?.0))
}

/// How many more voters may die before writes stop.
pub(crate) fn failure_tolerance(raft: &RaftStatus) -> u32 {
    let voters = raft.members.iter().filter(|member| member.voter);
    let all = voters.clone().count();
    let reachable = voters.filter(|member| member.reachable).count();
    let majority = all / 2 + 1;
    u32::try_from(reachable.saturating_sub(majority)).unwrap_or(0)
}

fn member(
    api: &Api,
    raft: &RaftStatus,
    survey: &Survey,
    newest: Option<u64>,
    record: &MasterRecord,
) -> MemberStatus {
    let held = raft.members.iter().find(|member| member.id == record.id);
    let last_log = held.and_then(|member| member.last_log);
    let reachable = held.is_some_and(|member| member.reachable);
    let quarantined = api.consensus.quarantines().cause(record.id).filter(|_| !reachable);
    MemberStatus {
        id: record.id,
        name: record.name.clone(),
        role: if quarantined.is_some() {
            "quarantined"
        } else {
            role(held, raft.quorum.leader, record)
        }
        .into(),
        state: record.state,
        endpoints: record.endpoints.clone(),
        region: record.region.clone(),
        zone: record.zone.clone(),
        reachable,
        quarantined,
        last_log,
        lag: newest.zip(last_log).map(|(newest, last)| newest.saturating_sub(last)),
        files: survey.status(record.id),
        round_trip_us: held.and_then(|member| member.round_trip_us),
        round_trip: api.consensus.latencies().to(record.id),
        minions: held
            .filter(|member| member.reachable)
            .and_then(|_| api.presence.sessions_of(record.id)),
        version: held.and_then(|member| member.version.clone()),
        level: held.and_then(|member| member.level),
        congestion_refusal: api.presence.congestion_refusal_of(record.id),
    }
}

fn role(
    held: Option<&RaftMember>,
    leader: Option<MasterId>,
    record: &MasterRecord,
) -> &'static str {
    match held {
        Some(_) if leader == Some(record.id) => "leader",
        Some(member) if member.voter => "follower",
        Some(_) if record.state != MasterState::Joining => "learner",
        Some(_) | None => "joining",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_consensus::handle::Quorum;

    fn raft(voters: &[bool]) -> RaftStatus {
        let member = |(id, reachable): (usize, &bool)| RaftMember {
            id: MasterId(id as u64 + 1),
            voter: true,
            last_log: None,
            reachable: *reachable,
            round_trip_us: None,
            sessions: None,
            version: None,
            level: None,
        };

        let quorum = Quorum { fresh: true, contact: true, stale_ms: None, leader: None, term: 1 };
        RaftStatus {
            quorum,
            members: voters.iter().enumerate().map(member).collect(),
            last_log: 0,
            applied: 0,
        }
    }

    #[test]
    fn tolerance_counts_the_voters_that_answer() {
        for (voters, expect) in [
            (&[true][..], 0),
            (&[true, true], 0),
            (&[true, true, true], 1),
            (&[true, true, false], 0),
            (&[true, false, false], 0),
            (&[true, true, true, true, true], 2),
            (&[true, true, true, true, false], 1),
        ] {
            assert_eq!(failure_tolerance(&raft(voters)), expect, "{voters:?}");
        }
    }
}
