//! The leader's sweep over the members: one look, one step, and again.
//!
//! A step that fails, or is taken by a leader that was deposed meanwhile, is taken again by the
//! next sweep.

use super::absence::{Absences, replacement};
use super::reconcile::{self, Step, View};
use super::{LAG_MAX, secrets};
use crate::master_list;
use crate::membership::leads;
use crate::regions::duty::may_vote;
use saltern_consensus::ca::{sharing, signing};
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::message::{Channel, Request};
use saltern_consensus::period;
use saltern_consensus::pki::Credentials;
use saltern_consensus::raft::LeaderState;
use saltern_consensus::space::{DiskSpace, Level};
use saltern_fileserver::Files;
use saltern_wire::MasterId;
use saltern_wire::master::{MasterList, MasterState, majority};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Pause between two looks at the membership, while it may be changing.
const MEMBERS_EVERY: Duration = Duration::from_millis(250);

/// How long a leader may take to apply everything that is committed before it takes a member out.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a voter may take to say that it lives before the voters change.
const AWAKE_WITHIN: Duration = Duration::from_millis(1_200);

/// Pause after handing leadership over: the other one needs a moment to lead.
const HANDED_OVER: Duration = Duration::from_secs(1);

/// Sweeps for ever; acts while this master leads.
pub async fn run(consensus: Consensus, files: Files, credentials: Arc<Credentials>) {
    let mut absences = Absences::default();
    let mut seen = None;
    loop {
        // Every step is an entry.
        let is_idle = seen == Some(consensus.revision());
        seen = Some(consensus.revision());
        consensus.next_period(if is_idle { period::IDLE } else { MEMBERS_EVERY }).await;
        if !leads(&consensus) {
            absences.forget();
            continue;
        }

        relieve(&consensus).await;
        if let Err(cause) = sweep(&consensus, &files, &credentials, &mut absences).await {
            tracing::info!(cause, "a change of the masters has to wait; trying again");
            tokio::time::sleep(MEMBERS_EVERY * 2).await;
        }
    }
}

/// What the leader looks at.
struct Look {
    master_list: MasterList,
    group: LeaderState,
    reachable: BTreeSet<MasterId>,
    far: BTreeSet<MasterId>,
}

impl Look {
    /// `None` before the cluster was bootstrapped.
    fn at(consensus: &Consensus) -> Result<Option<Self>, String> {
        let Some(signed) = consensus.tables().master_list() else { return Ok(None) };
        let master_list = signed.peek().map_err(|error| error.to_string())?;
        let members = consensus.status().members.into_iter().filter(|member| member.reachable);
        let reachable = members.map(|member| member.id).collect();
        let group = consensus.group().leader_state();
        let far = group.learners.iter().copied().filter(|id| !may_vote(consensus, *id)).collect();
        Ok(Some(Self { master_list, group, reachable, far }))
    }

    /// A learner gets a vote only with every usable revision of files on its disk.
    async fn pass_over_lagging(&mut self, files: &Files) {
        if !self.group.learners.is_empty() {
            let survey = files.survey().await;
            self.far.extend(self.group.learners.iter().filter(|id| survey.lags(**id)));
        }
    }

    fn view(&self, own: MasterId) -> View<'_> {
        View {
            own,
            master_list: &self.master_list,
            group: &self.group,
            reachable: &self.reachable,
            far: &self.far,
        }
    }
}

async fn sweep(
    consensus: &Consensus,
    files: &Files,
    credentials: &Credentials,
    absences: &mut Absences,
) -> Result<(), String> {
    let Some(mut look) = Look::at(consensus)? else { return Ok(()) };
    let now = consensus.clock().monotonic();
    absences.handle_look(&look.group.voters, &look.reachable, now);

    // One that was decided on by a master that died before it was signed.
    master_list::settle(consensus).await.map_err(|error| error.to_string())?;
    let view = look.view(consensus.id());
    if matches!(reconcile::next(&view), Ok(Some(Step::Voters { .. })))
        || replacement(&view, &consensus.tables().settings(), absences, now).is_some()
    {
        look.pass_over_lagging(files).await;
    }
    if let Some(step) = reconcile::next(&look.view(consensus.id()))? {
        return take(consensus, files, step).await;
    }

    let mut replaced = Ok(());
    if let Some((next, told)) =
        replacement(&look.view(consensus.id()), &consensus.tables().settings(), absences, now)
    {
        let lost = files.survey().await.lost_environments().join(", ");
        if lost.is_empty() {
            tracing::warn!("{told}");
            return put(consensus, &next).await;
        }

        replaced = Err(format!(
            "an absent voter is not replaced while it may have the last copy of {lost}: \
             bring it back, or push those files again"
        ));
    }

    // A replacement or a sharing that has to wait does not hold up a new state secret.
    let shared = sharing::share_among(consensus, &look.group.voters)
        .await
        .map_err(|error| error.to_string());
    secrets::rotate_if_wanted(consensus, credentials).await.and(replaced).and(shared)
}

/// Takes a step. What takes something from a master is decided anew upon everything that is
/// committed: a new leader that has not yet applied what it holds would throw out a master that has
/// just come in. And before the voters change, those who would vote are asked at that moment: the
/// last probe may have been answered by one that has died since.
async fn take(consensus: &Consensus, files: &Files, step: Step) -> Result<(), String> {
    let group = consensus.group();
    let told = |error: saltern_consensus::raft::GroupError| error.to_string();

    match &step {
        Step::Settle | Step::AddLearner(_) | Step::Activate(_) => {}
        Step::HandOver { .. } | Step::Remove(_) | Step::Voters { .. } => {
            consensus.confirm(CONFIRM_TIMEOUT).await.map_err(|error| error.to_string())?;
            let Some(mut look) = Look::at(consensus)? else { return Ok(()) };
            look.pass_over_lagging(files).await;
            if reconcile::next(&look.view(consensus.id()))?.as_ref() != Some(&step) {
                return Ok(());
            }

            if let Some(after) = step.voters_after(&look.group.voters) {
                let awake = awake(consensus, &after).await;
                reconcile::bears(&after, &awake)
                    .map_err(|cause| format!("the voters cannot be changed yet: {cause}"))?;
                share_before(consensus, &after).await?;
            }
        }
    }

    match step {
        Step::Settle => {
            tracing::info!("finishing a change of the voters that was left half done");
            group.settle_voters().await.map_err(told)
        }
        Step::HandOver { successor, why } => {
            tracing::info!(%successor, why, "this master hands leadership over");
            group.transfer(successor).await.map_err(told)?;
            tokio::time::sleep(HANDED_OVER).await;
            Ok(())
        }
        Step::Remove(gone) => {
            tracing::info!(master = %gone, "a master that left the master list leaves the group");
            group.remove(gone).await.map_err(told)
        }
        Step::Voters { voters, why } => {
            tracing::info!(why, "the voters change");
            group.set_voters(voters).await.map_err(told)
        }
        Step::AddLearner(new) => {
            let Some(look) = Look::at(consensus)? else { return Ok(()) };
            let Some(record) = look.master_list.master(new) else { return Ok(()) };
            tracing::info!(master = %new, name = record.name, "a master joins as a learner");
            group.add_learner(new, &record.endpoints.mesh).await.map_err(told)
        }
        Step::Activate(master) => {
            let Some(Look { mut master_list, .. }) = Look::at(consensus)? else { return Ok(()) };
            for record in master_list.masters.iter_mut().filter(|record| record.id == master) {
                record.state = MasterState::Active;
            }
            master_list.version += 1;
            put(consensus, &master_list).await
        }
    }
}

/// Who of `masters` answers now; this one does.
async fn awake(consensus: &Consensus, masters: &BTreeSet<MasterId>) -> BTreeSet<MasterId> {
    let ask = async |id: MasterId| {
        let is_awake = id == consensus.id()
            || consensus
                .mesh()
                .ask(id, Channel::Control, &Request::Probe, AWAKE_WITHIN)
                .await
                .is_ok();
        is_awake.then_some(id)
    };

    futures::future::join_all(masters.iter().copied().map(ask))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Shares the CA's key out among those who are about to vote, unless more of them would have to
/// sign than now. Then it is shared out once they vote: at no moment may a majority of the voters
/// be there that cannot sign.
async fn share_before(consensus: &Consensus, after: &BTreeSet<MasterId>) -> Result<(), String> {
    let custody = signing::custody(consensus).map_err(|error| error.to_string())?;
    if majority(after.len()) > usize::from(custody.holders.threshold) {
        return Ok(());
    }
    sharing::share_among(consensus, after).await.map_err(|error| error.to_string())
}

/// Puts a master list in place.
async fn put(consensus: &Consensus, next: &MasterList) -> Result<(), String> {
    master_list::place(consensus, None, next, None).await.map_err(|error| error.to_string())
}

/// A leader whose disk runs out of room hands its duty to the voter with the most, once per look at
/// the disks.
async fn relieve(consensus: &Consensus) {
    let own = consensus.space().room();
    if own.level() == Level::Normal {
        return;
    }

    let group = consensus.group().leader_state();
    let keeps_up = |id: &MasterId| {
        group
            .matched
            .get(id)
            .copied()
            .flatten()
            .is_some_and(|index| index + LAG_MAX >= group.last_log)
    };

    let rooms =
        group.voters.iter().filter(|id| keeps_up(id)).filter_map(|id| consensus.room_of(*id));
    let Some(successor) =
        rooms.filter(|room| room.level() < own.level()).min_by_key(DiskSpace::level)
    else {
        return;
    };

    tracing::warn!(successor = successor.name, reason = %own, "handing leadership over");
    if let Err(error) = consensus.group().transfer(successor.master).await {
        tracing::warn!(%error, "leadership was not handed over; trying again");
    }

    tokio::time::sleep(HANDED_OVER).await;
}
