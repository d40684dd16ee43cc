//! Logs changes of leadership and quorum.

use saltern_consensus::handle::Consensus;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The interval for polling the Raft core. Polling is needed because a dead core sends no
/// notifications.
const POLL_INTERVAL: Duration = saltern_consensus::period::IDLE;

/// Logs each change of leader and each loss of contact with a majority, until `stop` is cancelled.
///
/// If the Raft core stops, logs that and returns. The owner of the node is responsible for ending
/// the process.
pub(crate) async fn watch_core(consensus: Consensus, stop: CancellationToken) {
    let mut leader_changes = consensus.group().leader_changes();
    let mut previous = None;
    loop {
        tokio::select! {
            Ok(()) = leader_changes.changed() => {}
            () = consensus.next_period(POLL_INTERVAL) => {}
            () = stop.cancelled() => return,
        }

        if let Some(cause) = consensus.group().stopped() {
            if !stop.is_cancelled() {
                tracing::error!(
                    cause,
                    "Raft replication stopped, so this master is exiting; fix the cause and start \
                     it again"
                );
            }
            return;
        }

        // `fresh` means that this master was recently in contact with a majority.
        let quorum = consensus.quorum();
        let current = (quorum.fresh, quorum.leader, quorum.term);
        if previous == Some(current) {
            continue;
        }

        match quorum.leader {
            // The leader and the term are unchanged. Only the freshness of this master's data
            // differs.
            Some(_)
                if previous.is_some_and(|(_, leader, term)| {
                    (leader, term) == (quorum.leader, quorum.term)
                }) => {}
            Some(leader) if leader == consensus.id() => {
                tracing::info!(term = quorum.term, "this master is now the leader")
            }
            Some(leader) => {
                tracing::info!(%leader, term = quorum.term, "another master is now the leader")
            }
            None if previous.is_some_and(|(fresh, ..)| fresh) && !quorum.fresh => {
                tracing::warn!(
                    "no quorum: this master cannot reach a majority of the voters, so it refuses \
                     writes and reads may be stale; see runbook/quorum-lost.md in the documentation"
                );
            }
            None => {}
        }

        previous = Some(current);
    }
}
