//! A copy of the Raft core's metrics, which every proposal and every session's ping reads.
//!
//! The core publishes its metrics behind a lock. A reader that is preempted while it holds that
//! lock stalls the whole group. So one task on the group's runtime reads them, and all other tasks
//! read the copy, which has no lock.
//!
//! **Invariants.** The copy lags the core by a moment. What only grows (the time of the last
//! quorum) looks older for it, never younger.

use crate::raft::types::{Raft, Types};
use arc_swap::ArcSwap;
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};
use saltern_wire::MasterId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Who leads, in short.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leading {
    /// The leader, if there is one.
    pub leader: Option<MasterId>,
    /// The term.
    pub term: u64,
    /// Whether it is this member.
    pub is_self: bool,
    /// If this member leads: how long ago a majority last answered.
    pub quorum_age: Option<Duration>,
    /// If this member leads: whether it has applied an entry of its own term. Until then its
    /// predecessor may have acknowledged what is not applied here.
    pub is_settled: bool,
    /// Whether the core has stopped.
    pub is_stopped: bool,
}

/// What the core says of itself.
pub(super) type Metrics = RaftMetrics<Types>;

/// The copy. Cheap to clone.
#[derive(Clone)]
pub(super) struct MetricsView {
    copied: Arc<ArcSwap<Metrics>>,
    /// Told after each copy.
    changed: watch::Receiver<()>,
    /// Told when the leader or the term is another one, or the core has stopped.
    leader_changed: watch::Receiver<()>,
}

impl MetricsView {
    /// Copies what the core says, now and each time that changes, as long as it lives.
    pub(super) fn follow(raft: &Raft) -> Self {
        let mut metrics = raft.metrics();
        let copied = Arc::new(ArcSwap::from_pointee(metrics.borrow_watched().clone()));
        let copy = Arc::clone(&copied);
        let (tell, changed) = watch::channel(());
        let (tell_of_leader, leader_changed) = watch::channel(());

        // Ends with the core.
        tokio::spawn(async move {
            while metrics.changed().await.is_ok() {
                let newest = Arc::new(metrics.borrow_watched().clone());
                let before = copy.swap(Arc::clone(&newest));
                warn_of_lost_entries(&before, &newest);
                tell.send_replace(());
                let role = |of: &Metrics| {
                    (of.current_leader, of.current_term, of.state, of.running_state.is_ok())
                };
                if role(&before) != role(&newest) {
                    tell_of_leader.send_replace(());
                }
            }
        });

        Self { copied, changed, leader_changed }
    }

    /// The newest copy.
    pub(super) fn metrics(&self) -> Arc<Metrics> {
        self.copied.load_full()
    }

    /// Waits until there is a newer copy than at the call. Returns at once when the core is gone.
    pub(super) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut changed = self.changed.clone();
        changed.mark_unchanged();
        async move {
            // An error is the end of the core, which the copy tells.
            let _ = changed.changed().await;
        }
    }

    /// Changes with the leader and the term, and when the core stops. Closed once the core is gone.
    pub(super) fn leader_changes(&self) -> watch::Receiver<()> {
        self.leader_changed.clone()
    }

    /// Who leads.
    pub(super) fn leading(&self) -> Leading {
        Leading::of(&self.copied.load())
    }
}

/// Tells the operator of followers that hold less than they had acknowledged to this leader.
fn warn_of_lost_entries(before: &Metrics, now: &Metrics) {
    let (Some(earlier), Some(later)) = (&before.replication, &now.replication) else { return };
    for (master, matched) in earlier.iter().filter(|_| before.vote == now.vote) {
        if later.get(master).is_some_and(|held| held < matched) {
            tracing::warn!(
                master,
                acknowledged = matched.as_ref().map(|last| last.index()),
                "a follower has lost entries that it had acknowledged, \
                 and the leader sends them again: unless it was put back to an older copy, \
                 its disk does not keep what it syncs"
            );
        }
    }
}

impl Leading {
    /// What one copy says.
    pub(super) fn of(metrics: &Metrics) -> Self {
        let is_self = metrics.current_leader == Some(metrics.id) && metrics.state.is_leader();
        let mut sets = metrics.membership_config.membership().get_joint_config().iter();

        // The only voter is its own majority at any time; no peer acknowledges its heartbeats,
        // because it sends none.
        let alone = is_self && sets.all(|voters| voters.len() == 1 && voters.contains(&metrics.id));
        let acknowledged = metrics.last_quorum_acked.as_ref().map(|at| at.elapsed());
        let applied = metrics
            .last_applied
            .is_some_and(|last| last.committed_leader_id().term == metrics.current_term);
        Self {
            leader: metrics.current_leader.map(MasterId),
            term: metrics.current_term,
            is_self,
            quorum_age: if alone { Some(Duration::ZERO) } else { acknowledged },
            is_settled: is_self && applied,
            is_stopped: metrics.running_state.is_err(),
        }
    }
}
