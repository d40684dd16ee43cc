//! Keeps a master whose disk may be an older copy from harming the cluster after a restart.
//!
//! A starting master cannot tell whether its disk was rolled back, so it requests the last log id
//! of every other voter.
//!
//! ```text
//!   start ─▶ every other voter has responded, or has failed to respond once
//!         ─▶ follows and votes by the rules below
//!         ─▶ caught up: plain Raft
//! ```
//!
//! Until it has caught up with a leader, this master applies three rules:
//!
//! 1. It follows no leader that is older than a leader whose entries another voter holds.
//! 2. It votes for no candidate, itself included, that lacks an entry reported as committed.
//! 3. It votes for no candidate, itself included, whose log is behind a responsive voter's.
//!
//! The first two rules reject only what could never win a majority among healthy masters. The third
//! prefers one of several legitimate candidates. It applies for a limited time, because the
//! preferred candidate may be unable to win. No rule stops a master (ADR 39).

use crate::mesh::Mesh;
use crate::mesh::message::RaftCall;
use crate::raft::leader_contact::LeaderContact;
use crate::raft::metrics_view::MetricsView;
use crate::raft::network::call;
use crate::raft::types::{LogId, Raft, Types, Vote, pack};
use openraft::raft::{VoteRequest, VoteResponse};
use saltern_system::lock::Mutex;
use saltern_wire::MasterId;
use saltern_wire::io::Clock;
use saltern_wire::testing::planted::{self, Planted};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The timeout for a restarted master to query another voter's last log id, including the time to
/// connect. A frozen voter delays this master's return to the cluster by at most this long.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay between two queries of a restarted master for the same voter's last log id. It is
/// shorter than any election timeout.
const QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// The delay between two checks of whether this master has caught up with the leader after a
/// restart.
const CATCH_UP_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The time for which a restarted master regards a voter as responsive after its last response. It
/// is long enough to outlast one lost query.
const RESPONSIVE_FOR: Duration = Duration::from_secs(4);

/// The time for which a restarted master withholds its vote from candidates whose log is behind
/// another voter's, so that this voter can win instead. It covers several elections at the slowest
/// supported timing.
const PREFERRED_FOR: Duration = Duration::from_secs(30);

/// A guard that restricts which leaders a restarted master follows and which candidates it votes
/// for, until it has caught up. The master's disk may be an older copy that lacks acknowledged
/// entries.
pub(super) struct RestartGuard {
    /// The known state of the other voters' logs, or `None` once this master has caught up.
    peers: Mutex<Option<PeerLogs>>,
    clock: Arc<dyn Clock>,
}

/// The information about the other voters' logs that this master has collected since it started.
#[derive(Debug, Default)]
struct PeerLogs {
    /// The voters whose first query has neither been answered nor failed yet.
    pending: BTreeSet<MasterId>,
    /// The end of the log of each voter that has responded.
    log_ends: BTreeMap<MasterId, LogEnd>,
    /// The newest entry that a leader has reported as committed.
    committed: Option<LogId>,
}

/// The last log id in a voter's first response, and the times of its first and last responses.
/// Later log ids are ignored, because only entries from before this master's start can have been
/// lost.
#[derive(Debug)]
struct LogEnd {
    last: Option<LogId>,
    first_response_at: Duration,
    last_response_at: Duration,
}

impl RestartGuard {
    /// Starts the restart guard on a Raft core whose elections are disabled. The guard protects
    /// against a disk that was restored from an older copy and lacks committed entries.
    ///
    /// A background task asks the other voters how far their logs reach, and enables elections when
    /// it is safe for this master to be a candidate.
    ///
    /// Fails if the core has stopped.
    pub(super) async fn start(
        raft: &Raft,
        metrics_view: MetricsView,
        leader_contact: Arc<LeaderContact>,
        mesh: Arc<Mesh>,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Self>, openraft::error::Fatal<Types>> {
        let own_id = metrics_view.metrics().id;
        let members =
            raft.with_raft_state(|state| Arc::clone(state.membership_state.effective())).await?;
        let voters: BTreeSet<MasterId> =
            members.voter_ids().filter(|id| *id != own_id).map(MasterId).collect();

        // Without other voters, there is no log to compare with. `planted` is a deliberate bug that
        // tests enable to prove that it would be detected.
        if voters.is_empty() || planted::is(Planted::OldCopyVotes) {
            raft.runtime_config().elect(true);
            return Ok(Arc::new(Self { peers: Mutex::new(None), clock }));
        }

        let peers = PeerLogs { pending: voters.clone(), ..PeerLogs::default() };
        let guard = Arc::new(Self { peers: Mutex::new(Some(peers)), clock });
        let task_guard = Arc::clone(&guard);
        let raft = raft.clone();

        // The task ends when this master has caught up or the core stops.
        tokio::spawn(async move {
            // Use a pre-vote as the query. It changes nothing, and every version responds with its
            // last log id.
            let query = VoteRequest::new(Vote::new(0, own_id), None);
            let queries = voters.iter().map(|voter| task_guard.poll_voter(&mesh, *voter, &query));
            tokio::select! {
                _ = futures::future::join_all(queries) => {}
                () = task_guard.catch_up(&raft, &metrics_view, &leader_contact, &query) => {}
            }
        });

        Ok(guard)
    }

    /// Checks whether this master may accept a message from the leader identified by `vote`, and
    /// records the message's commit position `committed`.
    ///
    /// Fails while the first query to any voter is pending, or if a voter holds entries of a newer
    /// leader.
    pub(super) fn admit_leader(
        &self,
        vote: &Vote,
        committed: Option<&LogId>,
    ) -> Result<(), String> {
        let mut peers = self.peers.lock();
        let Some(peers) = peers.as_mut() else { return Ok(()) };
        peers.handle_committed(committed);
        if peers.may_follow(vote) {
            return Ok(());
        }
        Err("this master has just started and is not following a leader until it has checked with \
             the other voters for a newer one; no action is needed"
            .into())
    }

    /// Returns whether this master may vote for a candidate whose log ends at `last`.
    pub(super) fn may_elect(&self, last: Option<&LogId>) -> bool {
        self.peers.lock().as_ref().is_none_or(|peers| peers.may_elect(last, self.clock.monotonic()))
    }

    /// Queries `voter` for its last log id in an endless loop, and records each response or
    /// failure.
    async fn poll_voter(&self, mesh: &Arc<Mesh>, voter: MasterId, query: &VoteRequest<Types>) {
        loop {
            let response = call::<VoteResponse<Types>>(
                mesh,
                voter,
                RaftCall::PreVote(pack(query)),
                QUERY_TIMEOUT,
            )
            .await;

            if let Some(peers) = self.peers.lock().as_mut() {
                match response {
                    Ok(response) => {
                        peers.handle_response(voter, response.last_log_id, self.clock.monotonic())
                    }
                    Err(_) => peers.handle_failure(voter),
                }
            }

            tokio::time::sleep(QUERY_INTERVAL).await;
        }
    }

    /// Waits until this restarted master has applied an entry that a leader committed in its own
    /// term, and then lifts all restrictions on following and voting. Until then, it may stand for
    /// election only while it would vote for a candidate with its own log.
    async fn catch_up(
        &self,
        raft: &Raft,
        metrics_view: &MetricsView,
        leader_contact: &LeaderContact,
        query: &VoteRequest<Types>,
    ) {
        while let Ok(own) = raft.pre_vote(query.clone()).await {
            let applied =
                metrics_view.metrics().last_applied.as_ref().map_or(0, |last| last.index());
            if metrics_view.leading().is_settled || leader_contact.up_to_date_at(applied).is_some()
            {
                *self.peers.lock() = None;
                raft.runtime_config().elect(true);
                return;
            }

            raft.runtime_config().elect(self.may_elect(own.last_log_id.as_ref()));
            tokio::time::sleep(CATCH_UP_CHECK_INTERVAL).await;
        }
    }
}

impl PeerLogs {
    /// Records a response from `voter`. Only the first response sets the end of its log.
    fn handle_response(&mut self, voter: MasterId, last: Option<LogId>, now: Duration) {
        self.pending.remove(&voter);
        self.log_ends
            .entry(voter)
            .or_insert(LogEnd { last, first_response_at: now, last_response_at: now })
            .last_response_at = now;
    }

    /// Records that a query to `voter` failed, so that this master no longer waits for that voter.
    fn handle_failure(&mut self, voter: MasterId) {
        self.pending.remove(&voter);
    }

    fn handle_committed(&mut self, committed: Option<&LogId>) {
        self.committed = self.committed.as_ref().max(committed).copied();
    }

    /// Returns whether every voter was queried, and none holds an entry from a leader newer than
    /// the one identified by `vote`.
    fn may_follow(&self, vote: &Vote) -> bool {
        let mut entries = self.log_ends.values().filter_map(|end| end.last.as_ref());
        self.pending.is_empty()
            && entries.all(|entry| entry.committed_leader_id() <= vote.leader_id())
    }

    /// Returns whether a candidate whose log ends at `last` may get this restarted master's vote.
    ///
    /// Every voter must have been queried, and the candidate must have all entries known to be
    /// committed. For the first [`PREFERRED_FOR`] after a voter responds, the candidate must also
    /// not be behind that voter, unless the voter stops responding.
    fn may_elect(&self, last: Option<&LogId>, now: Duration) -> bool {
        let is_preferred = |end: &&LogEnd| {
            now < end.last_response_at + RESPONSIVE_FOR
                && now < end.first_response_at + PREFERRED_FOR
        };
        self.pending.is_empty()
            && last >= self.committed.as_ref()
            && self.log_ends.values().filter(is_preferred).all(|end| last >= end.last.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::ZERO;

    fn entry(term: u64, index: u64) -> LogId {
        LogId::new(*Vote::new(term, 1).leader_id(), index)
    }

    /// Returns peer logs in which master 1 has reported a last entry with term 5 and index 90.
    fn peers_with_one_response() -> PeerLogs {
        let mut peers = PeerLogs::default();
        peers.handle_response(MasterId(1), Some(entry(5, 90)), START);
        peers
    }

    #[test]
    fn a_master_neither_follows_nor_votes_before_it_has_asked_every_voter() {
        let mut peers = PeerLogs { pending: [MasterId(3)].into(), ..peers_with_one_response() };
        assert!(
            !peers.may_follow(&Vote::new(5, 1)) && !peers.may_elect(Some(&entry(5, 90)), START)
        );
        peers.handle_failure(MasterId(3));
        assert!(peers.may_follow(&Vote::new(5, 1)) && peers.may_elect(Some(&entry(5, 90)), START));
    }

    #[test]
    fn a_deposed_leader_is_not_followed() {
        assert!(!peers_with_one_response().may_follow(&Vote::new_committed(4, 3)));
        assert!(peers_with_one_response().may_follow(&Vote::new_committed(6, 3)));
    }

    #[test]
    fn responsive_voter_with_a_longer_log_is_preferred_for_a_limited_time() {
        let mut peers = peers_with_one_response();
        let shorter = entry(5, 89);
        assert!(
            !peers.may_elect(Some(&shorter), START)
                && !peers.may_elect(Some(&entry(4, 200)), START)
        );
        assert!(peers.may_elect(Some(&shorter), RESPONSIVE_FOR), "the voter has died");

        peers.handle_response(MasterId(1), Some(entry(5, 90)), RESPONSIVE_FOR);
        assert!(!peers.may_elect(Some(&shorter), RESPONSIVE_FOR));
        peers.handle_response(MasterId(1), Some(entry(5, 90)), PREFERRED_FOR);
        assert!(peers.may_elect(Some(&shorter), PREFERRED_FOR), "the voter cannot win");
    }

    #[test]
    fn a_candidate_without_a_committed_entry_is_never_elected() {
        let mut peers = peers_with_one_response();
        peers.handle_committed(Some(&entry(5, 80)));
        peers.handle_committed(None);
        assert!(!peers.may_elect(Some(&entry(5, 79)), PREFERRED_FOR));
        assert!(peers.may_elect(Some(&entry(5, 80)), PREFERRED_FOR));
    }
}
