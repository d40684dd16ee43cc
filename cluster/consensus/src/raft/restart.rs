//! A master that starts cannot know whether its disk is an older copy, so it asks the other voters
//! where their logs end.
//!
//! ```text
//!   start ─▶ every other voter has answered, or failed to once ─▶ follows and votes, by the rules below ─▶ caught up: plain Raft
//! ```
//!
//! **Invariants.** Until it has caught up with a leader, this master
//!
//! * follows no leader that is older than one whose entries another voter holds;
//! * votes for no candidate, itself included, that lacks an entry which a leader has called
//!   committed;
//! * votes for no candidate, itself included, whose log is behind that of a voter which it hears.
//!
//! The first two rules refuse only what could never have a majority among healthy masters. The
//! third prefers one of several lawful candidates, and is bounded in time because that one may be
//! unable to win. No rule stops a master (ADR 0039).

use crate::mesh::Mesh;
use crate::mesh::message::RaftCall;
use crate::raft::leader_contact::LeaderContact;
use crate::raft::metrics_view::MetricsView;
use crate::raft::network::call;
use crate::raft::types::{LogId, Raft, Types, Vote, pack};
use openraft::raft::{VoteRequest, VoteResponse};
use parking_lot::Mutex;
use saltern_wire::MasterId;
use saltern_wire::io::Clock;
use saltern_wire::testing::planted::{self, Planted};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a voter may take to answer, dialling included. One that is frozen delays this master's
/// return by so much at most.
const ASK_WITHIN: Duration = Duration::from_secs(2);

/// Pause between two questions to one voter: shorter than any election timeout.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Pause between two looks at this master's own log.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// How long after its last answer a voter counts as heard: one lost question does not end that.
const HEARD_FOR: Duration = Duration::from_secs(4);

/// How long a voter with a longer log is given to win: several elections of the slowest profile.
const PREFERRED_FOR: Duration = Duration::from_secs(30);

/// Decides which leaders and candidates a master supports between its start and the moment at which
/// it has caught up.
pub(super) struct RestartGuard {
    /// `None` once this master has caught up.
    peers: Mutex<Option<PeerLogs>>,
    clock: Arc<dyn Clock>,
}

/// What this master has learned of the other voters' logs.
#[derive(Debug, Default)]
struct PeerLogs {
    /// Voters whose first question is still open.
    pending: BTreeSet<MasterId>,
    answers: BTreeMap<MasterId, LogEnd>,
    /// The newest entry that a leader has called committed.
    committed: Option<LogId>,
}

/// Where a voter's log ended at its first answer: whatever this master acknowledged before its
/// start is older.
#[derive(Debug)]
struct LogEnd {
    last: Option<LogId>,
    first_heard: Duration,
    last_heard: Duration,
}

impl RestartGuard {
    /// Guards a core that was started with its elections switched off, and switches them on when
    /// this master may stand.
    pub(super) async fn start(
        raft: &Raft,
        metrics_view: MetricsView,
        leader_contact: Arc<LeaderContact>,
        mesh: Arc<Mesh>,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Self>, openraft::error::Fatal<Types>> {
        let own = metrics_view.metrics().id;
        let members =
            raft.with_raft_state(|state| Arc::clone(state.membership_state.effective())).await?;
        let voters: BTreeSet<MasterId> =
            members.voter_ids().filter(|id| *id != own).map(MasterId).collect();
        if voters.is_empty() || planted::is(Planted::OldCopyVotes) {
            raft.runtime_config().elect(true);
            return Ok(Arc::new(Self { peers: Mutex::new(None), clock }));
        }

        let peers = PeerLogs { pending: voters.clone(), ..PeerLogs::default() };
        let guard = Arc::new(Self { peers: Mutex::new(Some(peers)), clock });
        let running = Arc::clone(&guard);
        let raft = raft.clone();

        // Ends when this master has caught up, or with the core.
        tokio::spawn(async move {
            // A pre-vote changes nothing, and every version answers it with the end of its log.
            let question = VoteRequest::new(Vote::new(0, own), None);
            let asking = voters.iter().map(|voter| running.ask(&mesh, *voter, &question));
            tokio::select! {
                _ = futures::future::join_all(asking) => {}
                () = running.catch_up(&raft, &metrics_view, &leader_contact, &question) => {}
            }
        });

        Ok(guard)
    }

    /// Refuses a message of the leader with this vote unless this master may follow it. `committed`
    /// is what the message calls so.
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
        Err("this master has just started, and another voter may know of a newer leader".into())
    }

    /// Whether this master may vote for a candidate whose log ends at `last`.
    pub(super) fn may_elect(&self, last: Option<&LogId>) -> bool {
        self.peers.lock().as_ref().is_none_or(|peers| peers.may_elect(last, self.clock.monotonic()))
    }

    /// Asks one voter, again and again.
    async fn ask(&self, mesh: &Arc<Mesh>, voter: MasterId, question: &VoteRequest<Types>) {
        loop {
            let answer = call::<VoteResponse<Types>>(
                mesh,
                voter,
                RaftCall::PreVote(pack(question)),
                ASK_WITHIN,
            )
            .await;

            if let Some(peers) = self.peers.lock().as_mut() {
                match answer {
                    Ok(answer) => {
                        peers.handle_answer(voter, answer.last_log_id, self.clock.monotonic())
                    }
                    Err(_) => peers.handle_silence(voter),
                }
            }

            tokio::time::sleep(ASK_EVERY).await;
        }
    }

    /// Holds this master's own candidacy to the rules, until it has applied what a leader committed
    /// in its own term.
    async fn catch_up(
        &self,
        raft: &Raft,
        metrics_view: &MetricsView,
        leader_contact: &LeaderContact,
        question: &VoteRequest<Types>,
    ) {
        while let Ok(own) = raft.pre_vote(question.clone()).await {
            let applied =
                metrics_view.metrics().last_applied.as_ref().map_or(0, |last| last.index());
            if metrics_view.leading().is_settled || leader_contact.current(applied).is_some() {
                *self.peers.lock() = None;
                return raft.runtime_config().elect(true);
            }

            raft.runtime_config().elect(self.may_elect(own.last_log_id.as_ref()));
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

impl PeerLogs {
    fn handle_answer(&mut self, voter: MasterId, last: Option<LogId>, now: Duration) {
        self.pending.remove(&voter);
        self.answers
            .entry(voter)
            .or_insert(LogEnd { last, first_heard: now, last_heard: now })
            .last_heard = now;
    }

    fn handle_silence(&mut self, voter: MasterId) {
        self.pending.remove(&voter);
    }

    fn handle_committed(&mut self, committed: Option<&LogId>) {
        self.committed = self.committed.as_ref().max(committed).copied();
    }

    fn may_follow(&self, vote: &Vote) -> bool {
        let mut entries = self.answers.values().filter_map(|end| end.last.as_ref());
        self.pending.is_empty()
            && entries.all(|entry| entry.committed_leader_id() <= vote.leader_id())
    }

    fn may_elect(&self, last: Option<&LogId>, now: Duration) -> bool {
        let counts = |end: &&LogEnd| {
            now < end.last_heard + HEARD_FOR && now < end.first_heard + PREFERRED_FOR
        };
        self.pending.is_empty()
            && last >= self.committed.as_ref()
            && self.answers.values().filter(counts).all(|end| last >= end.last.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::ZERO;

    fn entry(term: u64, index: u64) -> LogId {
        LogId::new(*Vote::new(term, 1).leader_id(), index)
    }

    /// Master 1 holds entry 90 of term 5.
    fn answered() -> PeerLogs {
        let mut peers = PeerLogs::default();
        peers.handle_answer(MasterId(1), Some(entry(5, 90)), START);
        peers
    }

    #[test]
    fn a_master_neither_follows_nor_votes_before_it_has_asked_every_voter() {
        let mut peers = PeerLogs { pending: [MasterId(3)].into(), ..answered() };
        assert!(
            !peers.may_follow(&Vote::new(5, 1)) && !peers.may_elect(Some(&entry(5, 90)), START)
        );
        peers.handle_silence(MasterId(3));
        assert!(peers.may_follow(&Vote::new(5, 1)) && peers.may_elect(Some(&entry(5, 90)), START));
    }

    #[test]
    fn a_deposed_leader_is_not_followed() {
        assert!(!answered().may_follow(&Vote::new_committed(4, 3)));
        assert!(answered().may_follow(&Vote::new_committed(6, 3)));
    }

    #[test]
    fn a_longer_log_is_preferred_while_its_voter_is_heard_but_not_for_ever() {
        let mut peers = answered();
        let shorter = entry(5, 89);
        assert!(
            !peers.may_elect(Some(&shorter), START)
                && !peers.may_elect(Some(&entry(4, 200)), START)
        );
        assert!(peers.may_elect(Some(&shorter), HEARD_FOR), "the voter has died");

        peers.handle_answer(MasterId(1), Some(entry(5, 90)), HEARD_FOR);
        assert!(!peers.may_elect(Some(&shorter), HEARD_FOR));
        peers.handle_answer(MasterId(1), Some(entry(5, 90)), PREFERRED_FOR);
        assert!(peers.may_elect(Some(&shorter), PREFERRED_FOR), "the voter cannot win");
    }

    #[test]
    fn a_candidate_without_a_committed_entry_is_never_elected() {
        let mut peers = answered();
        peers.handle_committed(Some(&entry(5, 80)));
        peers.handle_committed(None);
        assert!(!peers.may_elect(Some(&entry(5, 79)), PREFERRED_FOR));
        assert!(peers.may_elect(Some(&entry(5, 80)), PREFERRED_FOR));
    }
}
