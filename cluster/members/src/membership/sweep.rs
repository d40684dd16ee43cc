//! The leader's loop that brings the Raft group in line with the master list. Each sweep inspects
//! the membership and takes at most one step.
//!
//! If a step fails, or the leader is deposed while taking it, the next sweep takes it again.

use super::absence::{Absences, plan_replacement};
use super::reconcile::{self, MembershipView, ReconcileStep};
use super::share_retries::ShareRetries;
use super::{LAG_MAX, secrets};
use crate::master_list;
use crate::membership::is_active_leader;
use crate::regions::tasks::is_near_enough_to_vote;
use saltern_consensus::ca::{sharing, signing};
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::message::{Channel, Request};
use saltern_consensus::period;
use saltern_consensus::pki::Credentials;
use saltern_consensus::raft::LeaderState;
use saltern_consensus::space::{DiskSpace, SpaceLevel};
use saltern_fileserver::Files;
use saltern_wire::MasterId;
use saltern_wire::master::{MasterList, MasterState};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The interval between the leader's checks of the Raft group against the master list, while the
/// membership may be changing.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// The maximum time for the leader to apply all committed entries before it takes a role away from
/// a member.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum time to wait for a voter to respond to the probe that precedes a change of voters.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_200);

/// The pause after starting a leadership transfer, which gives the successor time to take over.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(1);

/// Periodically changes the Raft group towards the master list, one step at a time, whenever this
/// master is the leader. Never returns.
pub async fn run(consensus: Consensus, files: Files, credentials: Arc<Credentials>) {
    let mut absences = Absences::default();
    let mut retries = ShareRetries::default();
    let mut last_revision = None;
    loop {
        // Every step writes a log entry, so sweep less often while the log does not grow.
        let is_idle = last_revision == Some(consensus.revision());
        last_revision = Some(consensus.revision());
        consensus.next_period(if is_idle { period::IDLE } else { SWEEP_INTERVAL }).await;
        if !is_active_leader(&consensus) {
            absences.clear();
            retries = ShareRetries::default();
            continue;
        }

        hand_over_if_disk_low(&consensus).await;
        let swept = sweep(&consensus, &files, &credentials, &mut absences, &mut retries).await;
        if let Err(cause) = swept {
            tracing::info!(
                cause,
                "cannot complete a change to the cluster's masters or keys yet; retrying"
            );
            tokio::time::sleep(SWEEP_INTERVAL * 2).await;
        }
    }
}

/// The leader's snapshot of the desired membership (the master list) and the actual Raft group,
/// from which it picks the next membership step.
struct MembershipSnapshot {
    master_list: MasterList,
    group: LeaderState,
    reachable: BTreeSet<MasterId>,
    /// The learners that must not be promoted, because their latency is too high or they lack
    /// files.
    ineligible: BTreeSet<MasterId>,
}

impl MembershipSnapshot {
    /// Takes a snapshot of the membership. Returns `None` before the cluster is bootstrapped.
    fn capture(consensus: &Consensus) -> Option<Self> {
        let master_list = consensus.tables().decoded_master_list()?;
        let members = consensus.status().members.into_iter().filter(|member| member.reachable);
        let reachable = members.map(|member| member.id).collect();
        let group = consensus.group().leader_state();
        let too_distant = group
            .learners
            .iter()
            .copied()
            .filter(|id| !is_near_enough_to_vote(consensus, *id))
            .collect();
        Some(Self { master_list, group, reachable, ineligible: too_distant })
    }

    /// Marks the learners that lack revisions of files as ineligible for promotion. A voter must
    /// have every usable revision on its disk.
    async fn exclude_learners_missing_files(&mut self, files: &Files) {
        if !self.group.learners.is_empty() {
            let survey = files.survey().await;
            self.ineligible.extend(self.group.learners.iter().filter(|id| survey.lags(**id)));
        }
    }

    fn view(&self, own: MasterId) -> MembershipView<'_> {
        MembershipView {
            own,
            master_list: &self.master_list,
            group: &self.group,
            reachable: &self.reachable,
            ineligible: &self.ineligible,
        }
    }
}

/// Performs one round of membership maintenance as the leader.
///
/// The master list is the signed record of the desired members. Takes the next step that brings the
/// Raft group in line with it, if there is one. Otherwise replaces a long-absent voter, or else
/// redistributes the shares of the CA's key and rotates the state secret (the key that encrypts
/// stored secrets) as needed.
async fn sweep(
    consensus: &Consensus,
    files: &Files,
    credentials: &Credentials,
    absences: &mut Absences,
    retries: &mut ShareRetries,
) -> Result<(), String> {
    let Some(mut snapshot) = MembershipSnapshot::capture(consensus) else { return Ok(()) };
    let now = consensus.clock().monotonic();
    absences.observe(&snapshot.group.voters, &snapshot.reachable, now);

    // Finish a master list that was committed by a master that died before it was signed.
    master_list::install_planned_list(consensus).await.map_err(|error| error.to_string())?;

    // Surveying the learners' files takes requests, so do it only if a learner might be promoted.
    let view = snapshot.view(consensus.id());
    if matches!(reconcile::next_step(&view), Ok(Some(ReconcileStep::SetVoters { .. })))
        || plan_replacement(&view, &consensus.tables().settings(), absences, now).is_some()
    {
        snapshot.exclude_learners_missing_files(files).await;
    }

    if let Some(step) = reconcile::next_step(&snapshot.view(consensus.id()))? {
        return execute_step(consensus, files, step).await;
    }

    // Replace a voter that has been absent for too long, unless it may hold the last copy of some
    // files.
    let mut replacement_result = Ok(());
    if let Some((next, message)) = plan_replacement(
        &snapshot.view(consensus.id()),
        &consensus.tables().settings(),
        absences,
        now,
    ) {
        let lost = files.survey().await.lost_environments().join(", ");
        if lost.is_empty() {
            tracing::warn!("{message}");
            return commit_master_list(consensus, &next).await;
        }

        replacement_result = Err(format!(
            "cannot replace an unreachable voter, because it may have the only copy of {lost}; \
             bring it back online, or push those files again"
        ));
    }

    // A postponed replacement or a failed resharing must not delay the rotation of the state
    // secret.
    let postponed = retries.postponed(&snapshot.reachable, now);
    let mut left_out = BTreeSet::new();
    let sharing_result =
        sharing::reshare_among(consensus, &snapshot.group.voters, &postponed, &mut left_out)
            .await
            .map_err(|error| error.to_string());

    // A failure that names no voter says nothing about the voters whose attempt was due.
    if sharing_result.is_ok() || !left_out.is_empty() {
        retries.record(&left_out, now);
    }

    secrets::rotate_if_wanted(consensus, credentials)
        .await
        .and(replacement_result)
        .and(sharing_result)
}

/// Executes one reconciliation step on the Raft group or the master list.
///
/// A step that takes a role away from a master is first decided again, after the leader has applied
/// all committed entries. Otherwise a new leader with stale tables could remove a master that has
/// just joined. The step is skipped if the decision changes.
async fn execute_step(
    consensus: &Consensus,
    files: &Files,
    step: ReconcileStep,
) -> Result<(), String> {
    let group = consensus.group();
    let to_message = |error: saltern_consensus::raft::GroupError| error.to_string();

    match &step {
        ReconcileStep::LeaveJointConsensus
        | ReconcileStep::AddLearner(_)
        | ReconcileStep::Activate(_) => {}
        ReconcileStep::HandOver { .. }
        | ReconcileStep::Remove(_)
        | ReconcileStep::SetVoters { .. } => {
            consensus.confirm(CONFIRM_TIMEOUT).await.map_err(|error| error.to_string())?;
            let Some(mut snapshot) = MembershipSnapshot::capture(consensus) else { return Ok(()) };
            snapshot.exclude_learners_missing_files(files).await;
            if reconcile::next_step(&snapshot.view(consensus.id()))?.as_ref() != Some(&step) {
                return Ok(());
            }

            if let Some(new_voters) = step.voters_after(&snapshot.group.voters) {
                // Probe the future voters now, because one may have died since the last probe.
                let responsive = responsive_masters(consensus, &new_voters).await;
                reconcile::require_reachable_majority(&new_voters, &responsive)
                    .map_err(|cause| format!("cannot change the voters yet: {cause}"))?;

                // Give the future voters their shares of the CA's key first.
                reshare_before_voter_change(consensus, &new_voters).await?;
            }
        }
    }

    match step {
        ReconcileStep::LeaveJointConsensus => {
            tracing::info!("finishing an interrupted change of the voters");
            group.finish_joint_change().await.map_err(to_message)
        }
        ReconcileStep::HandOver { successor, why } => {
            tracing::info!(%successor, why, "transferring leadership to another master");
            group.transfer(successor).await.map_err(to_message)?;
            tokio::time::sleep(HAND_OVER_PAUSE).await;
            Ok(())
        }
        ReconcileStep::Remove(removed) => {
            tracing::info!(master = %removed, "removing a master from Raft because it is no longer \
                                               in the master list");
            group.remove(removed).await.map_err(to_message)
        }
        ReconcileStep::SetVoters { voters, why } => {
            tracing::info!(why, "changing the set of voters");
            group.set_voters(voters).await.map_err(to_message)
        }
        ReconcileStep::AddLearner(learner) => {
            let Some(snapshot) = MembershipSnapshot::capture(consensus) else { return Ok(()) };
            let Some(record) = snapshot.master_list.master(learner) else { return Ok(()) };
            tracing::info!(master = %learner, name = record.name, "adding a new master as a learner, which does not vote until it \
                                 has caught up");
            group.add_learner(learner, &record.endpoints.mesh).await.map_err(to_message)
        }

        // The master has finished joining. Mark it as active in the master list.
        ReconcileStep::Activate(master) => {
            let Some(MembershipSnapshot { mut master_list, .. }) =
                MembershipSnapshot::capture(consensus)
            else {
                return Ok(());
            };
            for record in master_list.masters.iter_mut().filter(|record| record.id == master) {
                record.state = MasterState::Active;
            }
            master_list.version += 1;
            commit_master_list(consensus, &master_list).await
        }
    }
}

/// Probes `masters` concurrently and returns those that respond. This master always counts as
/// responsive.
async fn responsive_masters(
    consensus: &Consensus,
    masters: &BTreeSet<MasterId>,
) -> BTreeSet<MasterId> {
    let probe = async |id: MasterId| {
        let responds = id == consensus.id()
            || consensus
                .mesh()
                .call(id, Channel::Control, &Request::Probe, PROBE_TIMEOUT)
                .await
                .is_ok();
        responds.then_some(id)
    };

    futures::future::join_all(masters.iter().copied().map(probe))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Splits the CA's key into new shares for `new_voters` before they become the voters, unless that
/// is better done after the change.
async fn reshare_before_voter_change(
    consensus: &Consensus,
    new_voters: &BTreeSet<MasterId>,
) -> Result<(), String> {
    let custody = signing::custody(consensus).map_err(|error| error.to_string())?;
    if reconcile::reshares_after_change(&custody.holders, new_voters) {
        return Ok(());
    }
    let shared =
        sharing::reshare_among(consensus, new_voters, &BTreeSet::new(), &mut BTreeSet::new()).await;
    shared.map_err(|error| error.to_string())
}

/// Commits `next` as the new master list, on the leader's own behalf.
async fn commit_master_list(consensus: &Consensus, next: &MasterList) -> Result<(), String> {
    master_list::change_master_list(consensus, None, next, None)
        .await
        .map_err(|error| error.to_string())
}

/// Hands over leadership if this leader is low on disk space. The successor is the caught-up voter
/// with the least severe [`SpaceLevel`], provided that it is less severe than the leader's.
async fn hand_over_if_disk_low(consensus: &Consensus) {
    let own = consensus.space().disk_space();
    if own.level() == SpaceLevel::Normal {
        return;
    }

    // A voter keeps up if its replicated log is at most `LAG_MAX` entries behind the leader's.
    let group = consensus.group().leader_state();
    let keeps_up = |id: &MasterId| {
        group
            .matched
            .get(id)
            .copied()
            .flatten()
            .is_some_and(|index| index + LAG_MAX >= group.last_log)
    };

    let voter_disks =
        group.voters.iter().filter(|id| keeps_up(id)).filter_map(|id| consensus.disk_space_of(*id));
    let Some(successor) =
        voter_disks.filter(|disk| disk.level() < own.level()).min_by_key(DiskSpace::level)
    else {
        return;
    };

    tracing::warn!(successor = successor.name, reason = %own, "transferring leadership because \
                                                               this master is low on disk space; \
                                                               see runbook/disk-full.md in the \
                                                               documentation");
    if let Err(error) = consensus.group().transfer(successor.master).await {
        tracing::warn!(%error, "cannot transfer leadership away from this master, which is low on \
                                disk space; retrying, but free some space now (see \
                                runbook/disk-full.md in the documentation)");
    }

    tokio::time::sleep(HAND_OVER_PAUSE).await;
}
