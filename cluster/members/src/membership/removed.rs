//! Decides whether a master may start although its own master list no longer contains it.
//!
//! Such a master was removed, but the Raft group may still need its vote to complete the removal.
//! With two voters, the leaving master is half of the majority. So the master asks its peers first.
//! If a peer still counts it as a member, it starts. Otherwise the peer returns the master list
//! that proves the removal, and the master exits.
//!
//! A master that is already running learns of its removal in the same way, from the responses to
//! its probes.

use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::pki::Credentials;
use saltern_wire::master::MasterList;
use std::sync::Arc;
use std::time::Duration;

/// The maximum time to wait for one peer's response.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause before all peers are asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Checks at start-up whether this master's removal from the cluster is complete. Returns the
/// master list that proves the removal, or `None` if the master may start.
///
/// Contacts the peers only if the locally stored master list does not contain this master. In that
/// case, it retries until a peer gives a usable response.
pub async fn check_removal(credentials: &Credentials, mesh: &Arc<Mesh>) -> Option<MasterList> {
    let stored = credentials.master_list.verify(&credentials.ca).ok()?.into_inner();
    if stored.master(credentials.master).is_some() {
        return None;
    }

    tracing::warn!(
        "this master is not in its stored master list; checking with the other masters whether it \
         was removed, and no action is needed until they respond"
    );
    mesh.update_addresses(&stored);

    // A peer that has expelled this master responds with its master list. That list proves the
    // removal unless it is older than the stored one. Any other response means that the peer still
    // counts this master as a member.
    loop {
        for peer in &stored.masters {
            match mesh.call(peer.id, Channel::Work, &Request::Probe, PROBE_TIMEOUT).await {
                Ok(Response::Expelled(peer_list)) => {
                    let peer_list =
                        peer_list.verify(&credentials.ca).map(|peer_list| peer_list.into_inner());
                    let proves_removal = |peer_list: &MasterList| {
                        !stored.replaces(peer_list)
                            && peer_list.master(credentials.master).is_none()
                    };
                    let proof = peer_list.ok().filter(proves_removal);
                    if proof.is_some() {
                        return proof;
                    }
                }
                Ok(_) => return None,
                // The peer is unreachable. Try the next one.
                Err(_) => {}
            }
        }

        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
