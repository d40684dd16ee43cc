//! Executes an operator's membership change on the master that received the request, and waits for
//! the Raft group to follow.
//!
//! ```text
//!   confirm (ReadIndex) ─▶ plan ─┬─▶ refused: return the reason
//!                                ├─▶ already in the master list ────────────────┬─▶ wait
//!                                └─▶ compare-and-set the next master list ──────┘
//! ```
//!
//! The plan is based on everything that is committed. A change that is already in effect is
//! reported as done, whichever request made it. If the master list has changed since the operator
//! saw the plan, nothing is written, and the conflict error names both versions.

use super::plan::{ClusterSituation, MembershipPlan};
use crate::master_list::{self, MasterListChangeError};
use saltern_api_types::member::{
    MemberChange, MemberRequest, MemberResponse, TransferRequest, TransferResponse,
};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::raft::GroupError;
use saltern_delivery::presence::Presence;
use saltern_fileserver::{Files, Survey};
use saltern_model::access::Actor;
use saltern_store::command::RefusalKind;
use saltern_wire::cast;
use saltern_wire::master::{MasterList, Role};
use saltern_wire::{MasterId, RequestId};
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum time to wait for a majority to confirm the commit index.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum time that a request waits for a membership change to take effect. It is below the
/// twelve seconds after which a client gives up on the first byte of a response and retries.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(7);

/// The maximum interval between two checks of the Raft group's state.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The maximum time to wait for another master to take over leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a master that are needed to execute one membership request, and the caller who made
/// it.
pub struct MemberAdmin<'a> {
    /// The handle through which the change is proposed.
    pub consensus: &'a Consensus,
    /// The file server, used to find masters that lack revisions of files.
    pub files: &'a Files,
    /// The record of attached minions, used to count the minions that a change would move.
    pub presence: &'a Presence,
    /// The caller on whose behalf the change is made, or `None` for the master itself.
    pub actor: Option<Actor>,
}

impl MemberAdmin<'_> {
    /// Plans a membership change and, unless the request is a dry run, commits it. Then waits a few
    /// seconds for the change to take effect. The response states what is still pending.
    ///
    /// Fails with `NotFound` if the request does not identify a master, and with `Conflict` if the
    /// change is unsafe or the master list has changed meanwhile. Also fails without a quorum.
    pub async fn change(
        &self,
        request: &MemberRequest,
        request_id: RequestId,
    ) -> Result<MemberResponse, ApiError> {
        self.change_after_probe(request, request_id, &[]).await
    }

    /// Does the same as [`Self::change`], but counts the masters in `unresponsive` as unreachable
    /// even if they answered their last periodic probe.
    ///
    /// Fails in the same cases as [`Self::change`].
    pub async fn change_after_probe(
        &self,
        request: &MemberRequest,
        request_id: RequestId,
        unresponsive: &[MasterId],
    ) -> Result<MemberResponse, ApiError> {
        self.consensus.confirm(CONFIRM_TIMEOUT).await?;
        let master_list = self.master_list()?;
        let plan = self.plan(&master_list, request, unresponsive).await?;

        if request.dry_run {
            let waits_for = self.pending_step(&plan, &master_list);
            return Ok(MemberResponse {
                complete: waits_for.is_none(),
                waits_for,
                plan: plan.view,
            });
        }
        if let Some(reason) = &plan.view.refused {
            return Err(ApiError::new(ApiErrorCode::Conflict, reason.clone()));
        }

        // Without a new master list, the change is already committed and may only need to finish.
        let Some(next) = &plan.next else { return self.wait_for_completion(plan).await };

        // Reject the change if the operator approved a plan for another version of the master list.
        if let Some((generation, version)) =
            request.master_list.filter(|planned| *planned != plan.view.master_list)
        {
            let (now_generation, now_version) = plan.view.master_list;
            let message = format!(
                "the master list changed after this change was planned (from generation \
                 {generation}, version {version} to generation {now_generation}, version \
                 {now_version}); nothing was changed, so check `saltern cluster status` and try \
                 again"
            );
            return Err(ApiError::new(ApiErrorCode::Conflict, message));
        }

        self.commit_master_list(next, request_id).await?;
        self.wait_for_completion(plan).await
    }

    /// Transfers leadership to the requested master, or to a suitable voter if the request names
    /// none. Waits until the leader has changed. A dry run only validates the target.
    ///
    /// Fails with `NotFound` if the target is unknown, with `Conflict` if the target cannot lead or
    /// the handover cannot start, and with `Unknown` if no new leader appears in time. Also fails
    /// without a quorum.
    pub async fn transfer(&self, request: &TransferRequest) -> Result<TransferResponse, ApiError> {
        self.consensus.confirm(CONFIRM_TIMEOUT).await?;
        let master_list = self.master_list()?;

        let started = self.consensus.clock().monotonic();
        let from = self.consensus.quorum().leader.ok_or_else(|| {
            transfer_error(
                "the cluster has no leader at the moment; check `saltern cluster status` and try \
                 again",
            )
        })?;
        let to = match &request.to {
            Some(target) => Some(self.resolve_transfer_target(&master_list, target)?),
            None => None,
        };

        let name_of = |id: MasterId| saltern_wire::master::master_name(Some(&master_list), id);
        if to == Some(from) || request.dry_run {
            let to = to.map_or_else(|| "an up-to-date voter".into(), name_of);
            return Ok(TransferResponse { from: name_of(from), to, changed: false, took_ms: 0 });
        }

        // Only the leader can start the handover, so forward the request if another master leads.
        let successor = if from == self.consensus.id() {
            transfer_own_leadership(self.consensus, to)
                .await
                .map_err(|error| transfer_error(&error.to_string()))?
        } else {
            match self
                .consensus
                .mesh()
                .call(from, Channel::Work, &Request::HandOver { to }, TRANSFER_TIMEOUT)
                .await
            {
                Ok(Response::HandingOver(Ok(successor))) => successor,
                Ok(Response::HandingOver(Err(reason)) | Response::Failed(reason)) => {
                    return Err(transfer_error(&reason));
                }
                Ok(_) => {
                    return Err(transfer_error(
                        "the leader sent an unexpected response; check that all masters run the \
                         same version",
                    ));
                }
                Err(error) => return Err(transfer_error(&error.to_string())),
            }
        };

        // Wait until this master learns of a different leader.
        let leader_changed = async {
            while self.consensus.quorum().leader.is_none_or(|leader| leader == from) {
                self.consensus.group().changed(POLL_INTERVAL).await;
            }
        };

        if tokio::time::timeout(TRANSFER_TIMEOUT, leader_changed).await.is_err() {
            let message = format!(
                "leadership was offered to {}, but it has not become the leader yet; check \
                 `saltern cluster status`",
                name_of(successor)
            );
            return Err(ApiError::new(ApiErrorCode::Unknown, message));
        }

        let leader = self.consensus.quorum().leader.unwrap_or(successor);
        let took = self.consensus.clock().monotonic().saturating_sub(started);
        let took_ms = cast::millis(took);
        Ok(TransferResponse {
            from: name_of(from),
            to: name_of(leader),
            changed: leader != from,
            took_ms,
        })
    }

    /// Returns the id of the master that `target` identifies, after checking that it can take over
    /// leadership: it must vote, be reachable and not be draining.
    fn resolve_transfer_target(
        &self,
        master_list: &MasterList,
        target: &str,
    ) -> Result<MasterId, ApiError> {
        let record = self.situation(master_list).find(target).cloned();
        let record =
            record.map_err(|error| ApiError::new(ApiErrorCode::NotFound, error.to_string()))?;
        let refuse = |reason: &str| {
            Err(ApiError::new(
                ApiErrorCode::Conflict,
                format!("{} cannot become the leader: {reason}", record.name),
            ))
        };

        if !self.consensus.group().leader_state().voters.contains(&record.id) {
            return refuse(
                "that master is not a voter; promote it with `saltern cluster promote`, or choose \
                 another master",
            );
        }
        if !self.consensus.reachable().contains(&record.id) {
            return refuse("that master is unreachable; start it, or choose another master");
        }
        if record.state == saltern_wire::master::MasterState::Draining {
            return refuse(
                "that master is draining; run `saltern cluster undrain` for it, or choose another \
                 master",
            );
        }

        Ok(record.id)
    }

    /// Plans the requested change against the current state of the cluster. For a removal, also
    /// checks which files could be lost and which secrets the master could read.
    async fn plan(
        &self,
        master_list: &MasterList,
        request: &MemberRequest,
        unresponsive: &[MasterId],
    ) -> Result<MembershipPlan, ApiError> {
        let survey = self.files.survey().await;
        let mut situation = self.situation(master_list);
        situation.reachable.retain(|id| !unresponsive.contains(id));
        situation.missing_files =
            situation.reachable.iter().copied().filter(|id| survey.lags(*id)).collect();

        let planned = situation.plan(request.change, &request.master);
        let mut plan =
            planned.map_err(|error| ApiError::new(ApiErrorCode::NotFound, error.to_string()))?;

        let without_failover = self.presence.count_stock_sessions(plan.view.master, |report| {
            report.config.is_none_or(|config| !config.failover)
        });
        let stranded =
            without_failover.saturating_sub(self.presence.shared_sessions_of(plan.view.master));
        if stranded > 0 && matches!(request.change, MemberChange::Drain | MemberChange::Remove) {
            plan.view.warnings.push(format!(
                "{} has stock minions that use no other master ({stranded} in total); \
                 they will be offline unless a load balancer leads them to another one",
                plan.view.name
            ));
        }

        if request.change == MemberChange::Remove {
            protect_last_copies(&mut plan, &survey);

            // Warn that the removed master may remember the values of secrets.
            let secrets = self
                .consensus
                .tables()
                .sealed_secrets()
                .map_err(|error| ApiError::new(ApiErrorCode::Internal, error.to_string()))?;
            let names: Vec<String> = secrets.into_iter().map(|secret| secret.record.name).collect();
            if !names.is_empty() {
                plan.view.warnings.push(format!(
                    "the removed master could read these secrets, so consider changing them with \
                     `saltern secret set`: {}",
                    names.join(", ")
                ));
            }

            let webhooks = self.consensus.tables().webhooks();
            let webhooks = webhooks
                .map_err(|error| ApiError::new(ApiErrorCode::Internal, error.to_string()))?;
            let names: Vec<String> = webhooks.into_iter().map(|row| row.webhook.name).collect();
            if !names.is_empty() {
                plan.view.warnings.push(format!(
                    "the removed master could read the secrets of these webhooks, so consider \
                     changing them with `saltern event webhook create --replace`: {}",
                    names.join(", ")
                ));
            }
        }

        Ok(plan)
    }

    /// Collects the facts about the cluster that planning needs. The set of masters that lack files
    /// is left empty, because filling it requires asking the other masters.
    fn situation<'a>(&self, master_list: &'a MasterList) -> ClusterSituation<'a> {
        let status = self.consensus.status();
        let group = self.consensus.group().leader_state();

        // A member's lag is measured against the longest log that any member has reported.
        let newest = status
            .members
            .iter()
            .filter_map(|member| member.last_log)
            .chain([status.last_log])
            .max();

        let lag = |member: &saltern_consensus::handle::RaftMember| {
            let entries_behind = newest?.saturating_sub(member.last_log?);
            Some((member.id, entries_behind))
        };

        // Count the minions attached to each master, where that is known.
        let minions = master_list
            .masters
            .iter()
            .filter_map(|master| Some((master.id, self.presence.sessions_of(master.id)?)));

        ClusterSituation {
            master_list,
            voters: group.voters,
            reachable: self.consensus.reachable(),
            lag: status.members.iter().filter_map(lag).collect(),
            missing_files: BTreeSet::new(),
            short_of_space: self.consensus.voters_short_of_space(),
            leader: status.quorum.leader,
            minions: minions.collect(),
        }
    }

    /// Returns the current master list. Fails with `NoQuorum` if this master has not received one
    /// yet.
    fn master_list(&self) -> Result<MasterList, ApiError> {
        let master_list = self.consensus.tables().decoded_master_list();
        let message =
            "this master has not caught up with its cluster yet; try again, or use another master";
        master_list.ok_or_else(|| ApiError::new(ApiErrorCode::NoQuorum, message))
    }

    /// Commits `next` as the new master list. Fails with `Conflict` if a concurrent change won.
    async fn commit_master_list(
        &self,
        next: &MasterList,
        request_id: RequestId,
    ) -> Result<(), ApiError> {
        match master_list::change_master_list(
            self.consensus,
            self.actor.clone(),
            next,
            Some(request_id),
        )
        .await
        {
            Ok(()) => Ok(()),
            // The change is committed but not signed yet. The leader will get it signed, and the
            // response tells the operator what is still pending.
            Err(MasterListChangeError::Unsigned(error)) => {
                tracing::warn!(%error, "a change to the master list is committed but not signed \
                                        yet; the leader will retry, and no action is needed while \
                                        a majority of the masters is reachable");
                Ok(())
            }
            Err(MasterListChangeError::Refused(reason))
                if reason.kind() == RefusalKind::Conflict =>
            {
                let message = format!(
                    "another change to the masters was made at the same time, so yours was not \
                     applied ({reason}); check `saltern cluster status` and try again"
                );
                Err(ApiError::new(ApiErrorCode::Conflict, message))
            }
            Err(MasterListChangeError::Refused(refused)) => Err(refused.into()),
            Err(MasterListChangeError::Proposal(error)) => Err(error.into()),
            Err(MasterListChangeError::Store(error)) => Err(error.into()),
        }
    }

    /// Waits until the planned change has taken full effect, or until a timeout. The response
    /// states which of the two happened.
    async fn wait_for_completion(&self, plan: MembershipPlan) -> Result<MemberResponse, ApiError> {
        let deadline = self.consensus.clock().monotonic() + COMPLETION_TIMEOUT;
        loop {
            let waits_for = self.pending_step(&plan, &self.master_list()?);
            let complete = waits_for.is_none();
            if complete || self.consensus.clock().monotonic() >= deadline {
                return Ok(MemberResponse { plan: plan.view, complete, waits_for });
            }
            self.consensus.group().changed(POLL_INTERVAL).await;
        }
    }

    /// Describes the part of the planned membership change that has not taken effect yet. Returns
    /// `None` if the change is complete.
    fn pending_step(&self, plan: &MembershipPlan, master_list: &MasterList) -> Option<String> {
        let view = &plan.view;
        let group = self.consensus.group().leader_state();
        let id = view.master;

        let name = &view.name;
        let is_voter = group.voters.contains(&id);
        let role = master_list.master(id).map(|record| record.role);
        match view.change {
            // A change is complete when both the master list (`role`) and the Raft group reflect
            // it. `joint` means that the group is still in joint consensus.
            MemberChange::Promote if is_voter && role == Some(Role::Voter) => None,
            MemberChange::Promote => {
                let lag = self.situation(master_list).lag.get(&id).copied();
                Some(match lag {
                    Some(lag) if lag > super::LAG_MAX => {
                        format!("{name} is still {lag} log entries behind")
                    }
                    Some(_) | None => format!("{name} is not a voter yet"),
                })
            }
            MemberChange::Demote if !is_voter && !group.joint && role == Some(Role::Learner) => {
                None
            }
            MemberChange::Demote if self.consensus.quorum().leader == Some(id) => {
                Some(format!("{name} is still the leader"))
            }
            MemberChange::Demote => Some(format!("{name} is still a voter")),
            MemberChange::Remove if master_list.master(id).is_some() => {
                Some(format!("{name} is still in the master list"))
            }
            MemberChange::Remove if is_voter || group.learners.contains(&id) || group.joint => {
                Some(format!("{name} is still a Raft member"))
            }

            // The master is gone, but it knew the key that encrypts secrets. That key must be
            // replaced.
            MemberChange::Remove => self.pending_secret_rotation(),
            // A drained master gives up leadership, unless it is the only voter, and then its
            // minions.
            MemberChange::Drain
                if self.consensus.quorum().leader == Some(id) && group.voters.len() > 1 =>
            {
                Some(format!("{name} is still the leader"))
            }
            MemberChange::Drain => match self.presence.sessions_of(id).unwrap_or(0) {
                0 => None,
                minions => Some(format!("{name} still has {}", super::minion_count(minions))),
            },
            MemberChange::Undrain => None,
        }
    }

    /// Describes the pending rotation of the state secret (the key that encrypts secrets in the
    /// replicated state), which follows the removal of a master. Returns `None` if no rotation is
    /// pending or the tables cannot be read.
    fn pending_secret_rotation(&self) -> Option<String> {
        let secrets = self.consensus.tables().secret_epochs().ok()?;
        (secrets.desired_epoch > secrets.epoch).then(|| {
            format!(
                "the new cluster encryption key (number {}) is not in use yet; the current one is \
                 number {}",
                secrets.desired_epoch, secrets.epoch
            )
        })
    }
}

/// The reason why a master does not start a transfer of leadership.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// This master is not the leader.
    #[error("this master is no longer the leader; try again")]
    NotLeader,
    /// No voter is suitable.
    #[error(
        "no other voter is reachable, up to date and not draining; check `saltern cluster status`"
    )]
    NoSuccessor,
    /// Raft has rejected the transfer.
    #[error(transparent)]
    Raft(#[from] GroupError),
}

/// Starts a transfer of leadership from this master to `to`, or to a suitable voter if `to` is
/// `None`. Returns the id of the successor.
///
/// Fails if this master is not the leader, if no voter is suitable, or if Raft rejects the
/// transfer.
pub async fn transfer_own_leadership(
    consensus: &Consensus,
    to: Option<MasterId>,
) -> Result<MasterId, TransferError> {
    if !consensus.group().leader_state().is_self {
        return Err(TransferError::NotLeader);
    }

    let successor = to
        .or_else(|| super::drain::choose_successor(consensus))
        .ok_or(TransferError::NoSuccessor)?;
    tracing::info!(%successor, "transferring leadership at an operator's request");
    consensus.group().transfer(successor).await?;
    Ok(successor)
}

/// Builds the `Conflict` error for a leadership transfer that did not happen.
fn transfer_error(reason: &str) -> ApiError {
    ApiError::new(
        ApiErrorCode::Conflict,
        format!(
            "cannot transfer leadership: {reason}; check `saltern cluster status` and try again"
        ),
    )
}

/// Guards the planned removal of a master against the loss of files. `survey` lists the revisions
/// of files that the reachable masters hold. If the master to remove is unreachable, it may hold
/// the last copy of revisions that all others lack.
///
/// Refuses the plan if such a revision is the current one of its environment. Adds only a warning
/// if all of them are older revisions.
fn protect_last_copies(plan: &mut MembershipPlan, survey: &Survey) {
    let view = &mut plan.view;
    let lost = survey.lost_revisions();
    let environments = survey.lost_environments();
    if lost == 0 || plan.next.is_none() || survey.status(view.master).is_some() {
        return;
    }

    let name = &view.name;
    if environments.is_empty() {
        view.warnings.push(format!(
            "{name} may have the only copy of earlier revisions of files or pillar ({lost} in \
             total); bring it back online first if you can"
        ));
        return;
    }

    view.refused = Some(format!(
        "{name} may have the only copy of the current revision of {}; bring it back online first, \
         push those files again, or discard them with `saltern files remove`",
        environments.join(", ")
    ));

    view.steps.clear();
    plan.next = None;
}
