//! A copy of the Raft core's metrics, which every proposal and every session's ping reads.
//!
//! The core publishes its metrics behind a lock. A reader that is preempted while it holds that
//! lock stalls the whole group. So one task on the group's runtime reads them, and all other tasks
//! read the copy, which has no lock.
//!
//! The copy lags slightly behind the core. This errs on the safe side, because the last contact
//! with a quorum can only look older than it is.

use crate::raft::types::{Raft, Types};
use arc_swap::ArcSwap;
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};
use saltern_wire::MasterId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A short summary of the Raft leadership, as seen by this master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderSummary {
    /// The leader, if one is known.
    pub leader: Option<MasterId>,
    /// The current Raft term.
    pub term: u64,
    /// Whether this master is the leader.
    pub is_self: bool,
    /// The time since a majority last responded. Only the leader has a value.
    pub quorum_age: Option<Duration>,
    /// Whether this master leads and has applied an entry of its own term. Until then, its tables
    /// may lack writes that the previous leader acknowledged.
    pub is_settled: bool,
    /// Whether the Raft core has stopped.
    pub is_stopped: bool,
}

/// The metrics that the Raft core publishes.
pub(super) type Metrics = RaftMetrics<Types>;

/// A lock-free copy of the Raft core's metrics. It is cheap to clone.
#[derive(Clone)]
pub(super) struct MetricsView {
    copied: Arc<ArcSwap<Metrics>>,
    /// A receiver that is notified after each update of the copy.
    changed: watch::Receiver<()>,
    /// A receiver that is notified when the leader, the term or this master's role changes, or when
    /// the core stops.
    leader_changed: watch::Receiver<()>,
}

impl MetricsView {
    /// Copies the metrics of `raft`, and spawns a task that updates the copy until the core is
    /// gone.
    pub(super) fn follow(raft: &Raft) -> Self {
        let mut metrics = raft.metrics();
        let copied = Arc::new(ArcSwap::from_pointee(metrics.borrow_watched().clone()));
        let copy = Arc::clone(&copied);
        let (notify_change, changed) = watch::channel(());
        let (notify_leader_change, leader_changed) = watch::channel(());

        // The task ends when the Raft core is gone.
        tokio::spawn(async move {
            while metrics.changed().await.is_ok() {
                let newest = Arc::new(metrics.borrow_watched().clone());
                let before = copy.swap(Arc::clone(&newest));
                warn_of_lost_entries(&before, &newest);
                notify_change.send_replace(());
                let leadership = |of: &Metrics| {
                    (of.current_leader, of.current_term, of.state, of.running_state.is_ok())
                };
                if leadership(&before) != leadership(&newest) {
                    notify_leader_change.send_replace(());
                }
            }
        });

        Self { copied, changed, leader_changed }
    }

    /// Returns the latest copy of the metrics.
    pub(super) fn metrics(&self) -> Arc<Metrics> {
        self.copied.load_full()
    }

    /// Waits for the first update of the metrics after this call. Completes at once if the Raft
    /// core is gone.
    pub(super) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut changed = self.changed.clone();
        changed.mark_unchanged();
        async move {
            // An error means that the core is gone, which the caller can see in the metrics.
            let _ = changed.changed().await;
        }
    }

    /// Returns a receiver that is notified when the leader or the term changes, and when the Raft
    /// core stops. The channel closes once the core is gone.
    pub(super) fn leader_changes(&self) -> watch::Receiver<()> {
        self.leader_changed.clone()
    }

    /// Returns a short summary of the current leadership.
    pub(super) fn leading(&self) -> LeaderSummary {
        LeaderSummary::of(&self.copied.load())
    }
}

/// Logs a warning for each follower that now holds fewer entries than it had acknowledged to the
/// same leader.
fn warn_of_lost_entries(before: &Metrics, now: &Metrics) {
    let (Some(earlier), Some(later)) = (&before.replication, &now.replication) else { return };
    if before.vote != now.vote {
        return;
    }

    for (master, matched) in earlier {
        if later.get(master).is_some_and(|held| held < matched) {
            tracing::warn!(
                master,
                acknowledged = matched.as_ref().map(|last| last.index()),
                "another master has lost log entries that it had acknowledged, and they are being \
                 sent again; unless it was restored from an older disk image, check that its disk \
                 honours fsync"
            );
        }
    }
}

impl LeaderSummary {
    /// Summarizes the leadership in `metrics`.
    pub(super) fn of(metrics: &Metrics) -> Self {
        let is_self = metrics.current_leader == Some(metrics.id) && metrics.state.is_leader();
        let mut voter_sets = metrics.membership_config.membership().get_joint_config().iter();

        // A sole voter is always its own majority. It has no peers to acknowledge heartbeats.
        let is_sole_voter =
            is_self && voter_sets.all(|voters| voters.len() == 1 && voters.contains(&metrics.id));
        let since_quorum_ack = metrics.last_quorum_acked.as_ref().map(|at| at.elapsed());
        let has_applied_own_term = metrics
            .last_applied
            .is_some_and(|last| last.committed_leader_id().term == metrics.current_term);
        Self {
            leader: metrics.current_leader.map(MasterId),
            term: metrics.current_term,
            is_self,
            quorum_age: if is_sole_voter { Some(Duration::ZERO) } else { since_quorum_ack },
            is_settled: is_self && has_applied_own_term,
            is_stopped: metrics.running_state.is_err(),
        }
    }
}
