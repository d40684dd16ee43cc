//! A master that comes back under its old id with an empty disk must not vote: it promised, and
//! forgot.
//!
//! ```text
//!   no data in the data directory ─▶ its credentials say it was active, or it has kept a master list ─▶ wiped
//!                             └▶ a joiner, as far as it knows ─▶ asks the leader: was I ever sent anything? ─▶ yes: wiped
//! ```
//!
//! A wiped master is quarantined before it opens a store: it comes back under a fresh id, with
//! `saltern-master rejoin`.
//!
//! **It refuses** to start as a joiner while no leader can be asked: a vote given twice, or a
//! follower that forgot what it acknowledged, costs more than a wait.

use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::credentials::MASTER_LIST_FILE;
use saltern_store::dir::{LOG, SNAPSHOTS, STATE};
use saltern_wire::MasterId;
use saltern_wire::master::{MasterList, MasterState};
use saltern_wire::testing::planted::{self, Planted};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long one peer may take to ask the leader.
const ASK_WITHIN: Duration = Duration::from_secs(3);

/// How long the answer of the leader to a follower that passes the question on may take.
const PASS_WITHIN: Duration = Duration::from_secs(2);

/// Pause before every peer is asked again.
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// What a wiped master is quarantined for.
const CAUSE: &str = "the data directory holds this master's credentials and nothing else, \
                     and the cluster counts on what it had acknowledged";

/// Whether the directory of `credentials` lost what it held; the cause, if so. Asks the cluster
/// only if the directory itself cannot say, and then waits until a leader answers. `bootstrap`:
/// whether the first command of a new cluster waits here.
pub async fn look(
    dir: &Path,
    credentials: &Credentials,
    mesh: &Arc<Mesh>,
    bootstrap: bool,
) -> Option<String> {
    if bootstrap || holds_data(dir) || planted::is(Planted::ReusedNodeId) {
        return None;
    }

    let master_list = credentials.master_list.verify(&credentials.ca).ok()?.into_inner();
    let joins =
        master_list.master(credentials.master).is_some_and(|own| own.state == MasterState::Joining);
    if !joins || dir.join(MASTER_LIST_FILE).exists() {
        return Some(CAUSE.into());
    }

    mesh.learn(&master_list);
    ask_until_known(&master_list, credentials.master, mesh).await.then(|| CAUSE.into())
}

/// Whether there is anything of a log, a state or a snapshot; whether they fit each other is the
/// store's affair.
fn holds_data(dir: &Path) -> bool {
    let holds = |name: &str| {
        std::fs::read_dir(dir.join(name)).is_ok_and(|mut entries| entries.next().is_some())
    };
    [LOG, STATE, SNAPSHOTS].into_iter().any(holds)
}

async fn ask_until_known(master_list: &MasterList, own: MasterId, mesh: &Arc<Mesh>) -> bool {
    let mut told = false;
    loop {
        for peer in master_list.masters.iter().filter(|peer| peer.id != own) {
            let asked =
                mesh.ask(peer.id, Channel::Work, &Request::Known { master: own }, ASK_WITHIN).await;
            match asked {
                Ok(Response::Known(Some(known))) => return known,
                // It was removed meanwhile, and will hear that as soon as it runs.
                Ok(Response::Expelled(_)) => return false,
                Ok(_) | Err(_) => {}
            }
        }

        if !std::mem::replace(&mut told, true) {
            tracing::info!(
                "waiting for a leader of the cluster, before this master takes part for the first \
                 time"
            );
        }

        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

/// Whether the cluster counts on what `master` holds, as the leader knows it.
pub async fn known(consensus: &Consensus, master: MasterId) -> Option<bool> {
    let quorum = consensus.quorum();
    let leader = quorum.leader.filter(|_| quorum.contact)?;
    if leader != consensus.id() {
        return match consensus
            .mesh()
            .ask(leader, Channel::Work, &Request::Known { master }, PASS_WITHIN)
            .await
        {
            Ok(Response::Known(known)) => known,
            Ok(_) | Err(_) => None,
        };
    }

    consensus.confirm(PASS_WITHIN).await.ok()?;
    let master_list = consensus.tables().master_list()?.peek().ok()?;
    let group = consensus.group().leader_state();
    let was_sent = group.matched.get(&master).copied().flatten().is_some_and(|index| index > 0);
    let serves =
        master_list.master(master).is_some_and(|record| record.state != MasterState::Joining);
    Some(serves || was_sent || group.voters.contains(&master))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_directory_and_an_emptied_one_hold_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(!holds_data(dir.path()));
        std::fs::create_dir(dir.path().join("log")).expect("made");
        assert!(!holds_data(dir.path()), "it was emptied");
        std::fs::write(dir.path().join("log").join("CURRENT"), "x").expect("written");
        assert!(holds_data(dir.path()));
    }
}
