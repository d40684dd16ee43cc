//! Detects a master that returns under its old id with an empty disk. Such a master must not vote,
//! because it has forgotten the votes and acknowledgements that it gave.
//!
//! A data directory without data counts as wiped if the credentials show that the master was
//! active, or if the master has stored a master list before. Otherwise the master looks like a new
//! joiner. It then asks the leader whether it has ever been sent any entries. If so, it was wiped.
//!
//! A wiped master is quarantined before it opens a store. It can return under a new id with
//! `saltern-master rejoin`.
//!
//! A joiner does not start while no leader can be asked. Waiting is cheaper than a vote that is
//! given twice, or a follower that has forgotten what it acknowledged.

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

/// The maximum time to wait for one peer's response, which includes forwarding the request to the
/// leader.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum time to wait for the leader's response to a forwarded request, and for the leader to
/// confirm its commit index.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause before all peers are asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The reason that is recorded when a wiped master is quarantined.
const QUARANTINE_REASON: &str = "the data directory contains this master's credentials, but the \
                                 data that it had acknowledged to the cluster is gone";

/// Checks at start-up whether the data directory `dir` has lost its data. Returns the reason to
/// quarantine the master, or `None` if it may start.
///
/// Asks the cluster only if the local files are inconclusive, and then waits until a leader
/// responds. `bootstrap` is true if the directory holds the pending first command of a new cluster,
/// in which case no data is expected yet.
pub async fn detect_data_loss(
    dir: &Path,
    credentials: &Credentials,
    mesh: &Arc<Mesh>,
    bootstrap: bool,
) -> Option<String> {
    if bootstrap || holds_data(dir) || planted::is(Planted::ReusedNodeId) {
        return None;
    }

    // A master that is past joining, or has stored a master list, must have had data.
    let master_list = credentials.master_list.verify(&credentials.ca).ok()?.into_inner();
    let is_joining =
        master_list.master(credentials.master).is_some_and(|own| own.state == MasterState::Joining);
    if !is_joining || dir.join(MASTER_LIST_FILE).exists() {
        return Some(QUARANTINE_REASON.into());
    }

    // The master appears to be new. Only the leader can confirm that.
    mesh.update_addresses(&master_list);
    let had_data = ask_if_cluster_relies_on(&master_list, credentials.master, mesh).await;
    had_data.then(|| QUARANTINE_REASON.into())
}

/// Returns whether `dir` contains any files of a log, tables or snapshots. The store checks later
/// that they are consistent.
fn holds_data(dir: &Path) -> bool {
    let holds = |name: &str| {
        std::fs::read_dir(dir.join(name)).is_ok_and(|mut entries| entries.next().is_some())
    };
    [LOG, STATE, SNAPSHOTS].into_iter().any(holds)
}

/// Asks the peers whether the cluster relies on data of the master `own`, which starts without any.
/// Retries until one gives a definite response. Returns `true` if the cluster does, which means
/// that this master has lost its data.
async fn ask_if_cluster_relies_on(
    master_list: &MasterList,
    own: MasterId,
    mesh: &Arc<Mesh>,
) -> bool {
    let mut logged = false;
    loop {
        for peer in master_list.masters.iter().filter(|peer| peer.id != own) {
            let response = mesh
                .call(peer.id, Channel::Work, &Request::Known { master: own }, PEER_TIMEOUT)
                .await;
            match response {
                Ok(Response::Known(Some(known))) => return known,
                // This master was removed meanwhile. It will find that out as soon as it runs.
                Ok(Response::Expelled(_)) => return false,
                // This peer cannot tell, or is unreachable. Try the next one.
                Ok(_) | Err(_) => {}
            }
        }

        if !logged {
            logged = true;
            tracing::info!(
                "this master has no data yet and is waiting for the cluster's leader before it \
                 starts; if this lasts, check that the other masters are running and reachable"
            );
        }

        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns whether the cluster relies on data that `master` should hold. It does if the master has
/// finished joining, has acknowledged log entries, or is a voter.
///
/// Only the leader can decide this, so a follower forwards the request. Returns `None` if no leader
/// gives a confirmed response.
pub async fn cluster_relies_on(consensus: &Consensus, master: MasterId) -> Option<bool> {
    let quorum = consensus.quorum();
    let leader = quorum.leader.filter(|_| quorum.contact)?;
    if leader != consensus.id() {
        return match consensus
            .mesh()
            .call(leader, Channel::Work, &Request::Known { master }, LEADER_TIMEOUT)
            .await
        {
            Ok(Response::Known(known)) => known,
            Ok(_) | Err(_) => None,
        };
    }

    consensus.confirm(LEADER_TIMEOUT).await.ok()?;
    let master_list = consensus.tables().decoded_master_list()?;
    let group = consensus.group().leader_state();
    let has_acknowledged =
        group.matched.get(&master).copied().flatten().is_some_and(|index| index > 0);
    let has_joined =
        master_list.master(master).is_some_and(|record| record.state != MasterState::Joining);
    Some(has_joined || has_acknowledged || group.voters.contains(&master))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_directory_and_an_emptied_one_hold_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(!holds_data(dir.path()));
        std::fs::create_dir(dir.path().join("log")).expect("the directory is created");
        assert!(!holds_data(dir.path()), "it was emptied");
        std::fs::write(dir.path().join("log").join("CURRENT"), "x").expect("written");
        assert!(holds_data(dir.path()));
    }
}
