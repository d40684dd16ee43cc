//! Replicates a new revision to the disks of a majority before it is proposed to the log, so that
//! it is durable before it is visible.
//!
//! The revision is offered to all masters in rounds, until a majority confirms it within a single
//! round. Confirmations from earlier rounds do not count, because their promise to retain the
//! revision expires earlier and the voters may have changed.
//!
//! The content of a revision never enters the log.

use crate::local::{LocalTree, OFFER_LIFETIME};
use crate::peers::{self, PeerCallError, WORKING_AFTER};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::mesh::files::{FilesCall, FilesReply};
use saltern_repository::RepositoryError;
use saltern_wire::files::ObjectId;
use saltern_wire::master::majority;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{LogicalTime, MasterId};
use std::time::Duration;

/// The longest time to wait for a majority to confirm that this master is up to date.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of stalled rounds after which a file push fails. In each round, all masters are asked
/// to store the new revision. A round is stalled if the voters that have or are fetching it are not
/// a majority.
const STALLED_ROUNDS_MAX: u32 = 8;

/// The pause before the masters are asked again to store a new file revision, if no majority had it
/// or was fetching it.
const STALLED_PAUSE: Duration = Duration::from_millis(500);

/// The longest time that copying a file revision to a majority may take while it makes progress.
/// This is enough for the largest allowed file tree at 3 MB/s.
const REPLICATE_TIMEOUT: Duration = Duration::from_secs(3600);

/// The number of failed downloads of a file revision after which a master that is asked to store it
/// responds with its error, even though it is still retrying. This keeps a push from waiting for
/// that master.
const FAILURES_MAX: u32 = 2;

/// The voters' replies to one round of asking all masters to store a new file revision.
pub(crate) struct OfferRound {
    /// The voters that hold the revision.
    pub(crate) holders: Vec<MasterId>,
    /// The logical time until which the holders retain the revision.
    pub(crate) until: LogicalTime,
    /// The number of voters that must hold the revision.
    needed: usize,
    /// The number of voters that are still fetching the revision.
    fetching: usize,
    /// The reason why each other voter does not hold the revision, for the error message.
    causes: Vec<String>,
}

/// Asks all masters to store the file revision `commit`, in rounds, until a majority of the voters
/// has it on disk. Returns that last round. The commit's objects must already be in this master's
/// repository.
///
/// Fails with `Busy` if the local repository is corrupt or cannot store the commit, and with
/// `NoQuorum` if the commit does not reach a majority.
pub(crate) async fn replicate(local: &LocalTree, commit: ObjectId) -> Result<OfferRound, ApiError> {
    let consensus = &local.consensus;
    local.require_intact().map_err(|cause| ApiError::new(ApiErrorCode::Busy, cause))?;

    // Catch up with the leader, so that the set of voters and the logical time are current.
    consensus.confirm(CONFIRM_TIMEOUT).await?;

    let deadline = consensus.clock().monotonic() + REPLICATE_TIMEOUT;
    let mut stalled = 0;
    loop {
        // Pin the commit in this master's repository, then ask all masters to store it.
        hold_locally(local, commit)
            .await
            .map_err(|error| ApiError::new(ApiErrorCode::Busy, error.to_string()))?;
        let round = offer(local, commit).await;
        if round.holders.len() >= round.needed {
            return Ok(round);
        }

        // The round is stalled if even the voters that are still fetching would not make a
        // majority.
        if round.holders.len() + round.fetching < round.needed {
            stalled += 1;
            tokio::time::sleep(STALLED_PAUSE).await;
        }

        if stalled >= STALLED_ROUNDS_MAX || consensus.clock().monotonic() >= deadline {
            let OfferRound { holders, needed, causes, .. } = round;
            let message = format!(
                "cannot publish revision {}: only {} of the {needed} required voters stored it \
                 ({}), so nothing changed; check `saltern cluster status`, then push again",
                commit.short(),
                holders.len(),
                causes.join("; ")
            );
            return Err(ApiError::new(ApiErrorCode::NoQuorum, message));
        }
    }
}

/// Syncs `commit` to disk in this master's own repository, and protects it from garbage collection
/// for `OFFER_LIFETIME`.
async fn hold_locally(local: &LocalTree, commit: ObjectId) -> Result<(), RepositoryError> {
    local.retain_until(commit, local.consensus.now().plus(OFFER_LIFETIME)).await;
    local.with_repository(move |repository| repository.hold(commit)).await
}

/// Asks every master, including this one and the learners, to store the file revision `commit`.
/// Returns as soon as enough voters have it on disk, or when all masters have replied.
async fn offer(local: &LocalTree, commit: ObjectId) -> OfferRound {
    let consensus = &local.consensus;
    let group = consensus.group().leader_state();

    // The masters retain the offered commit until this time. During a membership change (`joint`),
    // the number of holders needed differs.
    let until = consensus.now().plus(OFFER_LIFETIME);
    let needed = holders_needed(group.voters.len(), group.joint);

    // Tests can switch on a deliberate bug here, to prove that their checks detect it.
    let needed = if planted::is(Planted::AnnounceBeforeMajority) { 1 } else { needed };

    let offer_to = |master: MasterId| async move {
        if master == consensus.id() {
            return (
                master,
                handle_offer(local, commit, until).await.map_err(PeerCallError::Failed),
            );
        }
        (master, peers::send_call(local, master, FilesCall::Offer { commit, until }).await)
    };

    // Collect the replies as they arrive. Only those of voters count.
    let mut replies: FuturesUnordered<_> =
        consensus.mesh().listed().into_iter().map(offer_to).collect();
    let mut round =
        OfferRound { holders: Vec::new(), until, needed, fetching: 0, causes: Vec::new() };
    while round.holders.len() < needed
        && let Some((master, reply)) = replies.next().await
    {
        let name = peers::name(consensus, master);
        match reply {
            // Learners also fetch the commit, but their replies are ignored.
            _ if !group.voters.contains(&master) => {}
            Ok(FilesReply::Held) => round.holders.push(master),
            Ok(FilesReply::Working) => {
                round.fetching += 1;
                round.causes.push(format!("{name} is still downloading it"));
            }
            Err(PeerCallError::Failed(cause)) => round.causes.push(format!("{name}: {cause}")),
            Ok(_) | Err(PeerCallError::Unreachable) => {
                round.causes.push(format!("{name} is not responding"))
            }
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

/// Handles a request to store the file revision `commit`: starts fetching it if necessary, and
/// retains it until `until`.
///
/// Returns `Held` once the revision is synced to disk, or `Working` if it is still being fetched.
/// Fails with the reason if the repository is corrupt or the revision cannot be fetched.
pub(crate) async fn handle_offer(
    local: &LocalTree,
    commit: ObjectId,
    until: LogicalTime,
) -> Result<FilesReply, String> {
    local.require_intact()?;

    // Record the offer, refresh the set of held revisions, and wake the fetch task.
    local.retain_until(commit, until).await;
    local.refresh_held().await.map_err(|error| error.to_string())?;
    local.wake_fetcher.notify_one();

    if local.wait_until_held(commit, WORKING_AFTER).await {
        // A git ref is visible before it is synced to disk. Holding the commit again syncs it.
        local
            .with_repository(move |repository| repository.hold(commit))
            .await
            .map_err(|error| error.to_string())?;
        return Ok(FilesReply::Held);
    }

    // The revision has not arrived yet. Keep the caller waiting unless fetching has stopped or has
    // failed too often.
    let state = local.state.borrow();
    if state.fetching && state.failures.get(&commit).is_none_or(|count| *count < FAILURES_MAX) {
        return Ok(FilesReply::Working);
    }

    // In the default message, "it" is this master. The caller prefixes the master's name.
    Err(state
        .fetch_error
        .clone()
        .unwrap_or_else(|| "no master that has the revision is reachable".into()))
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
        let until = cluster.master.consensus.now().plus(OFFER_LIFETIME);

        let reply = handle_offer(cluster.files.local(TreeKind::Files), commit, until).await;

        assert!(reply.unwrap_err().contains(&commit.short()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_corrupt_repository_confirms_no_offer() {
        let cluster = TestCluster::start().await;
        let commit = cluster.push(TreeKind::Files, "base", &[("motd", "hello")]).await;
        let local = cluster.files.local(TreeKind::Files);
        local.state.send_modify(|state| state.corrupt = Some("bad disk".into()));

        let reply =
            handle_offer(local, commit, cluster.master.consensus.now().plus(OFFER_LIFETIME)).await;

        assert_eq!(reply, Err("bad disk".into()));
    }
}
