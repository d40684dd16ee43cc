//! Switches openraft's tick off while the group is well.
//!
//! The tick wakes the core five times in each heartbeat interval, to look whether a heartbeat or an election is due. A leader that
//! hears a majority needs one timer per heartbeat instead, and a follower that hears its leader one per election timeout.
//!
//! **Invariant.** The tick runs whenever an election could be due: openraft alone decides on elections.

use crate::raft::leader_contact::LeaderContact;
use crate::raft::metrics_view::MetricsView;
use crate::raft::types::Raft;
use saltern_wire::io::Clock;
use std::sync::Arc;
use std::time::Duration;

/// Runs until the core has stopped.
pub(super) async fn run(raft: Raft, metrics: MetricsView, contact: Arc<LeaderContact>, clock: Arc<dyn Clock>) {
    let heartbeat = Duration::from_millis(raft.config().heartbeat_interval);
    let election = Duration::from_millis(raft.config().election_timeout_min);
    let mut leader_changes = metrics.leader_changes();
    loop {
        let leading = metrics.leading();
        let leads = leading.is_self && leading.quorum_age.is_some_and(|age| age < election);
        let until_election = (contact.heard().at + election).saturating_sub(clock.monotonic());
        let follows = !leading.is_self && leading.leader.is_some() && !until_election.is_zero();
        raft.runtime_config().tick(!leads && !follows);
        if leading.is_stopped || (leads && raft.trigger().heartbeat().await.is_err()) {
            return;
        }
        let pause = if follows { until_election } else { heartbeat };
        if let Ok(Err(_)) = tokio::time::timeout(pause, leader_changes.changed()).await {
            return;
        }
    }
}
