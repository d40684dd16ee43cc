//! Durable before visible: a revision goes to the disks of a majority, and only then into the log.
//!
//! Offers are repeated in rounds until a majority confirms within one round. Confirmations of
//! earlier rounds do not count: their promise ends earlier, and the voters may have changed.

use crate::local::{Local, OFFER_LASTS};
use crate::peers::{self, NoReply, WORKING_AFTER};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use saltern_consensus::mesh::files::{FilesCall, FilesReply};
use saltern_repository::RepositoryError;
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::files::ObjectId;
use saltern_wire::master::majority;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{LogicalTime, MasterId};
use std::time::Duration;

/// How long a majority may take to say what is committed.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);

/// Rounds in which no majority is even fetching, before the push is refused.
const STALLED_ROUNDS_MAX: u32 = 8;

/// Pause after such a round.
const STALLED_PAUSE: Duration = Duration::from_millis(500);

/// How long replication may take while it moves: the largest tree at 3 MB/s.
const REPLICATE_WITHIN: Duration = Duration::from_secs(3600);

/// Failed packs after which a master tells its trouble although it is trying again: the push must
/// not wait for it.
const FAILURES_MAX: u32 = 2;

/// What the voters said to one offer.
pub(crate) struct Round {
    /// Those that hold the revision.
    pub(crate) holders: Vec<MasterId>,
    /// Until when they keep it.
    pub(crate) until: LogicalTime,
    needed: usize,
    fetching: usize,
    /// Why each of the others does not hold it.
    causes: Vec<String>,
}

/// Returns once a majority of the voters holds `commit`, whose objects are in this master's
/// repository.
pub(crate) async fn replicate(local: &Local, commit: ObjectId) -> Result<Round, ApiError> {
    let consensus = &local.consensus;
    local.require_sound().map_err(|cause| ApiError::new(ApiErrorCode::Busy, cause))?;

    // The voters and the time that count are those of now.
    consensus.confirm(CONFIRM_WITHIN).await?;

    let deadline = consensus.clock().monotonic() + REPLICATE_WITHIN;
    let mut stalled = 0;
    loop {
        hold(local, commit)
            .await
            .map_err(|error| ApiError::new(ApiErrorCode::Busy, error.to_string()))?;
        let round = offer(local, commit).await;
        if round.holders.len() >= round.needed {
            return Ok(round);
        }
        if round.holders.len() + round.fetching < round.needed {
            stalled += 1;
            tokio::time::sleep(STALLED_PAUSE).await;
        }

        if stalled >= STALLED_ROUNDS_MAX || consensus.clock().monotonic() >= deadline {
            let Round { holders, needed, causes, .. } = round;
            let message = format!(
                "the revision {} reached the disks of {} of the {needed} voters that it needs \
                 ({}), so nothing changed: look at `saltern cluster status`, then push again",
                commit.short(),
                holders.len(),
                causes.join("; ")
            );
            return Err(ApiError::new(ApiErrorCode::NoQuorum, message));
        }
    }
}

async fn hold(local: &Local, commit: ObjectId) -> Result<(), RepositoryError> {
    local.keep(commit, local.consensus.now().plus(OFFER_LASTS)).await;
    local.with(move |repository| repository.hold(commit)).await
}

/// Offers `commit` to every master, this one and learners too, and ends as soon as a majority of
/// the voters holds it.
async fn offer(local: &Local, commit: ObjectId) -> Round {
    let consensus = &local.consensus;
    let group = consensus.group().leader_state();
    let until = consensus.now().plus(OFFER_LASTS);
    let needed = holders_needed(group.voters.len(), group.joint);
    let needed = if planted::is(Planted::AnnounceBeforeMajority) { 1 } else { needed };

    let ask = |master: MasterId| async move {
        if master == consensus.id() {
            return (master, answer(local, commit, until).await.map_err(NoReply::Failed));
        }
        (master, peers::ask(local, master, FilesCall::Offer { commit, until }).await)
    };

    let mut replies: FuturesUnordered<_> = consensus.mesh().listed().into_iter().map(ask).collect();
    let mut round = Round { holders: Vec::new(), until, needed, fetching: 0, causes: Vec::new() };
    while round.holders.len() < needed
        && let Some((master, reply)) = replies.next().await
    {
        let name = peers::name(consensus, master);
        match reply {
            _ if !group.voters.contains(&master) => {}
            Ok(FilesReply::Held) => round.holders.push(master),
            Ok(FilesReply::Working) => {
                round.fetching += 1;
                round.causes.push(format!("{name} is still fetching"));
            }
            Err(NoReply::Failed(cause)) => round.causes.push(format!("{name}: {cause}")),
            Ok(_) | Err(NoReply::Silent) => round.causes.push(format!("{name} does not answer")),
        }
    }

    round
}

/// Returns how many of `voters` must hold a revision before it is proposed.
///
/// During a joint consensus, `voters` counts the old and the new set together. The two sets differ
/// by one master, so one more than a majority of both together is a majority of each.
fn holders_needed(voters: usize, is_joint: bool) -> usize {
    (majority(voters) + usize::from(is_joint)).min(voters.max(1))
}

/// Answers an offer.
pub(crate) async fn answer(
    local: &Local,
    commit: ObjectId,
    until: LogicalTime,
) -> Result<FilesReply, String> {
    local.require_sound()?;
    local.keep(commit, until).await;
    local.held().await.map_err(|error| error.to_string())?;
    local.wanted.notify_one();

    if local.arrives(commit, WORKING_AFTER).await {
        // A ref shows before it is synced.
        local
            .with(move |repository| repository.hold(commit))
            .await
            .map_err(|error| error.to_string())?;
        return Ok(FilesReply::Held);
    }

    let state = local.state.borrow();
    if state.fetching && state.failures.get(&commit).is_none_or(|count| *count < FAILURES_MAX) {
        return Ok(FilesReply::Working);
    }

    Err(state
        .trouble
        .clone()
        .unwrap_or_else(|| "it reaches no master that has the revision".into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;
    use saltern_repository::Repository;
    use saltern_wire::files::TreeKind;

    #[test]
    fn a_revision_needs_a_majority_of_the_voters() {
        let needed = [1, 2, 3, 4, 5].map(|voters| holders_needed(voters, false));

        assert_eq!(needed, [1, 2, 2, 3, 3]);
    }

    #[test]
    fn a_joint_consensus_needs_one_more_holder_but_never_more_than_all() {
        let needed = [2, 3, 4, 5].map(|voters| holders_needed(voters, true));

        assert_eq!(needed, [2, 3, 4, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_revision_is_held_before_anything_is_proposed() {
        let cluster = TestCluster::start().await;
        let commit = cluster.store(TreeKind::Files, &[("motd", "hello")]);

        let round = replicate(cluster.files.local(TreeKind::Files), commit).await.unwrap();

        assert_eq!(round.holders, [cluster.master.consensus.id()]);
        assert!(cluster.repository(TreeKind::Files).held().unwrap().contains(&commit));
        assert_eq!(cluster.current(TreeKind::Files, "base"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_offer_of_a_revision_that_cannot_be_fetched_is_not_confirmed() {
        let cluster = TestCluster::start().await;
        let commit = ObjectId([1; 20]);
        let until = cluster.master.consensus.now().plus(OFFER_LASTS);

        let reply = answer(cluster.files.local(TreeKind::Files), commit, until).await;

        assert!(reply.unwrap_err().contains(&commit.short()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_corrupt_repository_confirms_no_offer() {
        let cluster = TestCluster::start().await;
        let commit = cluster.push(TreeKind::Files, "base", &[("motd", "hello")]).await;
        let local = cluster.files.local(TreeKind::Files);
        local.state.send_modify(|state| state.corrupt = Some("bad disk".into()));

        let reply = answer(local, commit, cluster.master.consensus.now().plus(OFFER_LASTS)).await;

        assert_eq!(reply, Err("bad disk".into()));
    }
}
