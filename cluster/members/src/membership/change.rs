//! Carries what an operator asks for into the truth, at whichever master was asked, and waits for
//! the group to follow.
//!
//! ```text
//!   confirm (ReadIndex) ─▶ plan ─▶ nothing to do: so it is · refused: why · else Directory + 1, compare and set ─▶ wait
//! ```
//!
//! **Invariants.** The plan is made upon everything that is committed. A change that has been made
//! already is answered as done, whichever request made it. Another change in between is a conflict
//! that names both versions, and nothing is written.

use super::plan::{Plan, Situation};
use crate::master_list::{self, PlaceError};
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_delivery::presence::Presence;
use saltern_fileserver::{Files, Survey};
use saltern_store::command::CommandError;
use saltern_wire::access::Actor;
use saltern_wire::api::member::{
    MemberAnswer, MemberChange, MemberRequest, TransferAnswer, TransferRequest,
};
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::cast;
use saltern_wire::master::{MasterList, Role};
use saltern_wire::{MasterId, RequestId};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a majority may take to say what is committed.
const CONFIRM_WITHIN: Duration = Duration::from_secs(3);

/// How long the group is waited for: a client waits twelve seconds for the first byte of an answer,
/// and asks again.
const FOLLOW_WITHIN: Duration = Duration::from_secs(7);

/// Pause between two looks at the group.
const LOOK_EVERY: Duration = Duration::from_millis(25);

/// How long another master may take to lead.
const LEAD_WITHIN: Duration = Duration::from_secs(5);

/// Who is asked, and what it knows.
pub struct MemberAdmin<'a> {
    /// Where the change is proposed.
    pub consensus: &'a Consensus,
    /// Which masters lack revisions of files.
    pub files: &'a Files,
    /// Which minions a change would move.
    pub presence: &'a Presence,
    /// On whose behalf; `None` for the master itself.
    pub actor: Option<Actor>,
}

impl MemberAdmin<'_> {
    /// Works a change out, and makes it unless only the plan was asked for.
    pub async fn change(
        &self,
        request: &MemberRequest,
        name: RequestId,
    ) -> Result<MemberAnswer, ApiError> {
        self.consensus.confirm(CONFIRM_WITHIN).await?;
        let master_list = self.master_list()?;
        let plan = self.plan(&master_list, request).await?;
        if request.dry_run {
            let waits_for = self.waits_for(&plan, &master_list);
            return Ok(MemberAnswer { complete: waits_for.is_none(), waits_for, plan: plan.view });
        }
        if let Some(cause) = &plan.view.refused {
            return Err(ApiError::new(ApiErrorCode::Conflict, cause.clone()));
        }

        let Some(next) = &plan.next else { return self.follow(plan).await };
        if let Some((generation, version)) =
            request.master_list.filter(|planned| *planned != plan.view.master_list)
        {
            let (now_generation, now_version) = plan.view.master_list;
            let message = format!(
                "the masters changed while you decided: your plan was made upon generation \
                 {generation}, version {version} of the master list, now it is {now_generation}, \
                 {now_version}. Nothing was changed; \
                 look at `saltern cluster status` and ask again"
            );
            return Err(ApiError::new(ApiErrorCode::Conflict, message));
        }

        self.put(next, name).await?;
        self.follow(plan).await
    }

    /// Who is to lead, and how it went.
    pub async fn transfer(&self, request: &TransferRequest) -> Result<TransferAnswer, ApiError> {
        self.consensus.confirm(CONFIRM_WITHIN).await?;
        let master_list = self.master_list()?;
        let began = self.consensus.clock().monotonic();
        let from = self
            .consensus
            .quorum()
            .leader
            .ok_or_else(|| no_leader("no master leads at the moment"))?;
        let to = match &request.to {
            Some(wanted) => Some(self.fit_to_lead(&master_list, wanted)?),
            None => None,
        };
        let name = |id: MasterId| saltern_wire::master::master_name(Some(&master_list), id);
        if to == Some(from) || request.dry_run {
            let to = to.map_or_else(|| "a voter that keeps up".into(), name);
            return Ok(TransferAnswer { from: name(from), to, changed: false, took_ms: 0 });
        }

        let successor = if from == self.consensus.id() {
            hand_over_here(self.consensus, to).await.map_err(|cause| no_leader(&cause))?
        } else {
            match self
                .consensus
                .mesh()
                .ask(from, Channel::Work, &Request::HandOver { to }, LEAD_WITHIN)
                .await
            {
                Ok(Response::HandingOver(Ok(successor))) => successor,
                Ok(Response::HandingOver(Err(cause)) | Response::Failed(cause)) => {
                    return Err(no_leader(&cause));
                }
                Ok(_) => {
                    return Err(no_leader(
                        "the leader answered with something else; do all masters run one version?",
                    ));
                }
                Err(error) => return Err(no_leader(&error.to_string())),
            }
        };

        let led = async {
            while self.consensus.quorum().leader.is_none_or(|leader| leader == from) {
                self.consensus.group().changed(LOOK_EVERY).await;
            }
        };

        if tokio::time::timeout(LEAD_WITHIN, led).await.is_err() {
            let message = format!(
                "{} was asked to lead and does not yet: look at `saltern cluster status`",
                name(successor)
            );
            return Err(ApiError::new(ApiErrorCode::Unknown, message));
        }

        let leader = self.consensus.quorum().leader.unwrap_or(successor);
        let took = self.consensus.clock().monotonic().saturating_sub(began);
        let took_ms = cast::millis(took);
        Ok(TransferAnswer { from: name(from), to: name(leader), changed: leader != from, took_ms })
    }

    fn fit_to_lead(&self, master_list: &MasterList, wanted: &str) -> Result<MasterId, ApiError> {
        let record = self.situation(master_list).find(wanted).cloned();
        let record =
            record.map_err(|error| ApiError::new(ApiErrorCode::NotFound, error.to_string()))?;
        let refuse = |cause: &str| {
            Err(ApiError::new(
                ApiErrorCode::Conflict,
                format!("{} cannot lead: {cause}", record.name),
            ))
        };

        if !self.consensus.group().leader_state().voters.contains(&record.id) {
            return refuse("it does not vote. Promote it first, or choose another one");
        }
        if !self.consensus.reachable().contains(&record.id) {
            return refuse("it does not answer. Start it, or choose another one");
        }
        if record.state == saltern_wire::master::MasterState::Draining {
            return refuse("it is draining. Undrain it first, or choose another one");
        }

        Ok(record.id)
    }

    async fn plan(
        &self,
        master_list: &MasterList,
        request: &MemberRequest,
    ) -> Result<Plan, ApiError> {
        let survey = self.files.survey().await;
        let mut situation = self.situation(master_list);
        situation.lack_files =
            situation.reachable.iter().copied().filter(|id| survey.lags(*id)).collect();

        let planned = situation.plan(request.change, &request.master);
        let mut plan =
            planned.map_err(|error| ApiError::new(ApiErrorCode::NotFound, error.to_string()))?;
        if request.change == MemberChange::Remove {
            protect_last_copies(&mut plan, &survey);
            let secrets = self
                .consensus
                .tables()
                .sealed_secrets()
                .map_err(|error| ApiError::new(ApiErrorCode::Internal, error.to_string()))?;
            let names: Vec<String> = secrets.into_iter().map(|secret| secret.record.name).collect();
            let known = format!(
                "it could read these secrets; give them new values afterwards: {}",
                names.join(", ")
            );
            plan.view.warnings.extend((!names.is_empty()).then_some(known));
        }

        Ok(plan)
    }

    fn situation<'a>(&self, master_list: &'a MasterList) -> Situation<'a> {
        let status = self.consensus.status();
        let group = self.consensus.group().leader_state();

        let newest = status
            .members
            .iter()
            .filter_map(|member| member.last_log)
            .chain([status.last_log])
            .max();

        let lag = |member: &saltern_consensus::handle::RaftMember| {
            Some((
                member.id,
                newest.zip(member.last_log).map(|(newest, last)| newest.saturating_sub(last))?,
            ))
        };

        let minions = master_list
            .masters
            .iter()
            .filter_map(|master| Some((master.id, self.presence.sessions_of(master.id)?)));

        Situation {
            master_list,
            voters: group.voters,
            reachable: self.consensus.reachable(),
            lag: status.members.iter().filter_map(lag).collect(),
            lack_files: BTreeSet::new(),
            leader: status.quorum.leader,
            minions: minions.collect(),
        }
    }

    fn master_list(&self) -> Result<MasterList, ApiError> {
        let signed = self.consensus.tables().master_list();
        let message =
            "this master has not caught up with its cluster yet: try again, or ask another one";
        let signed = signed.ok_or_else(|| ApiError::new(ApiErrorCode::NoQuorum, message))?;
        signed.peek().map_err(|error| {
            ApiError::new(ApiErrorCode::Internal, format!("the master list: {error}"))
        })
    }

    /// Puts the planned master list in place, or says who was quicker.
    async fn put(&self, next: &MasterList, name: RequestId) -> Result<(), ApiError> {
        match master_list::place(self.consensus, self.actor.clone(), next, Some(name)).await {
            Ok(()) => Ok(()),
            // It is decided on. The leader has it signed, and the waiting operator is told what is
            // missing.
            Err(PlaceError::Unsigned(error)) => {
                tracing::warn!(%error, "a master list that was decided on waits to be signed");
                Ok(())
            }
            Err(PlaceError::Refused(CommandError::Conflict(cause))) => {
                let message = format!(
                    "another change of the masters was made at the same moment and won; \
                     nothing of yours was done ({cause}). \
                     Look at `saltern cluster status` and ask again"
                );
                Err(ApiError::new(ApiErrorCode::Conflict, message))
            }
            Err(PlaceError::Refused(refused)) => Err(refused.into()),
            Err(PlaceError::Proposal(error)) => Err(error.into()),
            Err(PlaceError::Store(error)) => Err(error.into()),
        }
    }

    /// Waits, for a while, until the group is what the change wants.
    async fn follow(&self, plan: Plan) -> Result<MemberAnswer, ApiError> {
        let deadline = self.consensus.clock().monotonic() + FOLLOW_WITHIN;
        loop {
            let waits_for = self.waits_for(&plan, &self.master_list()?);
            let complete = waits_for.is_none();
            if complete || self.consensus.clock().monotonic() >= deadline {
                return Ok(MemberAnswer { plan: plan.view, complete, waits_for });
            }
            self.consensus.group().changed(LOOK_EVERY).await;
        }
    }

    /// What is still under way of a change that the master list names; `None` if nothing.
    fn waits_for(&self, plan: &Plan, master_list: &MasterList) -> Option<String> {
        let view = &plan.view;
        let group = self.consensus.group().leader_state();
        let id = view.master;

        let name = &view.name;
        let votes = group.voters.contains(&id);
        let role = master_list.master(id).map(|record| record.role);
        match view.change {
            MemberChange::Promote if votes && role == Some(Role::Voter) => None,
            MemberChange::Promote => {
                let lag = self.situation(master_list).lag.get(&id).copied();
                Some(match lag {
                    Some(lag) if lag > super::LAG_MAX => format!("{name} lacks {lag} entries"),
                    Some(_) | None => format!("{name} does not vote yet"),
                })
            }
            MemberChange::Demote if !votes && !group.joint && role == Some(Role::Learner) => None,
            MemberChange::Demote if self.consensus.quorum().leader == Some(id) => {
                Some(format!("{name} still leads"))
            }
            MemberChange::Demote => Some(format!("{name} still votes")),
            MemberChange::Remove if master_list.master(id).is_some() => {
                Some(format!("the master list still names {name}"))
            }
            MemberChange::Remove if votes || group.learners.contains(&id) || group.joint => {
                Some(format!("{name} is still a member of the group"))
            }
            MemberChange::Remove => self.waits_for_secret(),
            MemberChange::Drain
                if self.consensus.quorum().leader == Some(id) && group.voters.len() > 1 =>
            {
                Some(format!("{name} still leads"))
            }
            MemberChange::Drain => match self.presence.sessions_of(id).unwrap_or(0) {
                0 => None,
                minions => Some(format!("{name} still has {minions} minions")),
            },
            MemberChange::Undrain => None,
        }
    }

    fn waits_for_secret(&self) -> Option<String> {
        let secrets = self.consensus.tables().secrets().ok()?;
        (secrets.wanted > secrets.epoch).then(|| {
            format!("the state secret {} is not in force yet, {} is", secrets.wanted, secrets.epoch)
        })
    }
}

/// Hands leadership over at the leader. Gives who is going to lead.
pub async fn hand_over_here(
    consensus: &Consensus,
    to: Option<MasterId>,
) -> Result<MasterId, String> {
    if !consensus.group().leader_state().is_self {
        return Err("this master does not lead (any more): try again".into());
    }

    let none_fits = "no other voter keeps up, answers and stays: look at `saltern cluster status`";
    let successor = to.or_else(|| super::drain::choose_successor(consensus)).ok_or(none_fits)?;
    tracing::info!(%successor, "handing leadership over, as an operator asked");
    consensus.group().transfer(successor).await.map_err(|error| error.to_string())?;
    Ok(successor)
}

fn no_leader(cause: &str) -> ApiError {
    ApiError::new(ApiErrorCode::Conflict, format!("leadership was not handed over: {cause}"))
}

/// A master that does not answer may have the revisions that all others lack. Its removal waits
/// while one of them is current.
fn protect_last_copies(plan: &mut Plan, survey: &Survey) {
    let view = &mut plan.view;
    let lost = survey.lost_revisions();
    let environments = survey.lost_environments();
    if lost == 0 || plan.next.is_none() || survey.status(view.master).is_some() {
        return;
    }

    let name = &view.name;
    if environments.is_empty() {
        view.warnings.push(format!(
            "{name} may have the last copy of {lost} earlier revisions of files or pillar: \
             bring it back first if you can"
        ));
        return;
    }

    view.refused = Some(format!(
        "{name} may have the last copy of the current revision of {}. \
         Bring it back first, push those files again, or give them up with `saltern files \
         remove`",
        environments.join(", ")
    ));

    view.steps.clear();
    plan.next = None;
}
