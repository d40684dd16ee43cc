//! What a master writes into its log about leadership and quorum.

use saltern_consensus::handle::Consensus;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How often the Raft core is looked at: a dead one is silent.
const CORE_WATCH_EVERY: Duration = saltern_consensus::period::IDLE;

/// Says who leads whenever that changes, when contact to a majority is lost and found, and when the
/// Raft core has stopped; the node's owner ends the process for the last.
pub(crate) async fn watch_core(consensus: Consensus, stop: CancellationToken) {
    let mut leader_changes = consensus.group().leader_changes();
    let mut before = None;
    loop {
        tokio::select! {
            Ok(()) = leader_changes.changed() => {}
            () = consensus.next_period(CORE_WATCH_EVERY) => {}
            () = stop.cancelled() => return,
        }

        if let Some(cause) = consensus.group().stopped() {
            if !stop.is_cancelled() {
                tracing::error!(cause, "the Raft core stopped; this master cannot go on");
            }
            return;
        }

        let quorum = consensus.quorum();
        let now = (quorum.fresh, quorum.leader, quorum.term);
        if before == Some(now) {
            continue;
        }

        match quorum.leader {
            // What is new is how old its copy is.
            Some(_)
                if before.is_some_and(|(_, leader, term)| {
                    (leader, term) == (quorum.leader, quorum.term)
                }) => {}
            Some(leader) if leader == consensus.id() => {
                tracing::info!(term = quorum.term, "this master leads")
            }
            Some(leader) => tracing::info!(%leader, term = quorum.term, "another master leads"),
            None if before.is_some_and(|(fresh, ..)| fresh) && !quorum.fresh => {
                tracing::warn!("no contact to a majority: writes are refused, reads may be old");
            }
            None => {}
        }

        before = Some(now);
    }
}
