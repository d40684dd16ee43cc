//! Requests to the repositories of other masters.

use crate::local::LocalTree;
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::files::{FilesCall, FilesReply, FilesRequest, Inventory};
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_wire::MasterId;
use saltern_wire::master::master_name;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time for which a master works on a request before it replies with [`FilesReply::Working`].
pub(crate) const WORKING_AFTER: Duration = Duration::from_secs(1);

/// The timeout for a reply that carries no file content.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for receiving one part of a git pack from another master. It is long enough for a
/// link of 1 Mbit/s.
const PART_TIMEOUT: Duration = Duration::from_secs(6);

/// The time that a reply may take in addition to the scan that it reports.
const SCAN_REPLY_MARGIN: Duration = Duration::from_millis(500);

/// The reason why a request to another master failed.
pub(crate) enum PeerCallError {
    /// The master did not respond. The same request may succeed later.
    Unreachable,
    /// The master responded with this error message.
    Failed(String),
}

/// Returns all masters in the master list except this one.
pub(crate) fn others(consensus: &Consensus) -> BTreeSet<MasterId> {
    let mut others = consensus.mesh().listed();
    others.remove(&consensus.id());
    others
}

/// Returns the name of `master`, for use in messages.
pub(crate) fn name(consensus: &Consensus, master: MasterId) -> String {
    // The signature is not checked here. It was verified when the list was applied.
    master_name(consensus.tables().decoded_master_list().as_ref(), master)
}

/// Returns the id of the master called `name`, or `None` if the cluster has no such master.
pub fn member_id(consensus: &Consensus, name: &str) -> Option<MasterId> {
    let master_list = consensus.tables().decoded_master_list()?;
    master_list.masters.iter().filter(|master| master.name == name).map(|master| master.id).max()
}

/// Sends `call` to the master `to` and returns its reply. Git packs use the connection for Raft
/// snapshots, so that they never delay a proposal.
pub(crate) async fn send_call(
    local: &LocalTree,
    to: MasterId,
    call: FilesCall,
) -> Result<FilesReply, PeerCallError> {
    let (channel, timeout) = match call {
        FilesCall::Inventory | FilesCall::Offer { .. } => (Channel::Work, REPLY_TIMEOUT),
        FilesCall::Pack { .. } | FilesCall::Read { .. } => (Channel::Snapshot, PART_TIMEOUT),
        FilesCall::Scan { within_ms, .. } => {
            (Channel::Work, Duration::from_millis(within_ms) + SCAN_REPLY_MARGIN)
        }
    };
    let request = Request::Files(FilesRequest { tree: local.tree, call });
    match local.consensus.mesh().call(to, channel, &request, timeout).await {
        Ok(Response::Files(reply)) => Ok(reply),
        Ok(Response::Failed(cause)) => Err(PeerCallError::Failed(cause)),
        Ok(_) | Err(_) => Err(PeerCallError::Unreachable),
    }
}

/// Returns the id of `master`, which may be this master, and its inventory: the file revisions that
/// it has and its problems. Returns `None` if it does not respond.
pub(crate) async fn inventory(
    local: &LocalTree,
    master: MasterId,
) -> Option<(MasterId, Inventory)> {
    if master == local.consensus.id() {
        return Some((master, local.inventory().await));
    }
    let Ok(FilesReply::Inventory(inventory)) = send_call(local, master, FilesCall::Inventory).await
    else {
        return None;
    };
    Some((master, inventory))
}
