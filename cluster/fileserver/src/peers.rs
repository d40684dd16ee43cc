//! Questions to the repositories of other masters.

use crate::local::Local;
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::files::{FilesCall, FilesReply, FilesRequest, Inventory};
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_wire::MasterId;
use saltern_wire::master::master_name;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a master works on a question before it answers [`FilesReply::Working`].
pub(crate) const WORKING_AFTER: Duration = Duration::from_secs(1);

/// How long an answer without file content may take.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// How long a part of a pack may take: enough for a link of 1 Mbit/s.
const PART_WITHIN: Duration = Duration::from_secs(6);

/// Why a question brought no reply.
pub(crate) enum NoReply {
    /// The link failed; the same question may work later.
    Silent,
    /// The master said why.
    Failed(String),
}

/// The other masters of the master list.
pub(crate) fn others(consensus: &Consensus) -> BTreeSet<MasterId> {
    let mut others = consensus.mesh().listed();
    others.remove(&consensus.id());
    others
}

pub(crate) fn name(consensus: &Consensus, master: MasterId) -> String {
    // Only for messages, and apply has verified it.
    master_name(
        consensus.tables().master_list().and_then(|signed| signed.peek().ok()).as_ref(),
        master,
    )
}

/// Packs travel on the connection for snapshots, so that no proposal waits behind one.
pub(crate) async fn ask(
    local: &Local,
    to: MasterId,
    call: FilesCall,
) -> Result<FilesReply, NoReply> {
    let (channel, within) = match call {
        FilesCall::Inventory | FilesCall::Offer { .. } => (Channel::Work, ANSWER_WITHIN),
        FilesCall::Pack { .. } | FilesCall::Read { .. } => (Channel::Snapshot, PART_WITHIN),
    };
    let request = Request::Files(FilesRequest { tree: local.tree, call });
    match local.consensus.mesh().ask(to, channel, &request, within).await {
        Ok(Response::Files(reply)) => Ok(reply),
        Ok(Response::Failed(cause)) => Err(NoReply::Failed(cause)),
        Ok(_) | Err(_) => Err(NoReply::Silent),
    }
}

/// What a master holds, if it answers. It may be this one.
pub(crate) async fn inventory(local: &Local, of: MasterId) -> Option<(MasterId, Inventory)> {
    if of == local.consensus.id() {
        return Some((of, local.inventory().await));
    }
    let Ok(FilesReply::Inventory(inventory)) = ask(local, of, FilesCall::Inventory).await else {
        return None;
    };
    Some((of, inventory))
}
