//! A master that starts although its own master list does not name it.
//!
//! It was removed. Perhaps the group has not let it go yet, and needs its vote to do so: with two
//! voters, the one that leaves is half of the majority that decides it. So it asks the others
//! first. A peer that still counts it as a member lets it start; one that does not shows the master
//! list that says so, and it ends. A running master hears the same by its probes
//! ([`saltern_consensus::consensus::Consensus::handle_shown`]).

use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::pki::Credentials;
use saltern_wire::master::MasterList;
use std::sync::Arc;
use std::time::Duration;

/// How long one peer may take.
const ASK_WITHIN: Duration = Duration::from_secs(2);

/// Pause before every peer is asked again.
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// The master list by which this master was removed, if it was and the group has let it go. Asks
/// the others only if the newest master list at hand does not name this master, and then waits
/// until one answers.
pub async fn look(credentials: &Credentials, mesh: &Arc<Mesh>) -> Option<MasterList> {
    let held = credentials.master_list.verify(&credentials.ca).ok()?.into_inner();
    if held.master(credentials.master).is_some() {
        return None;
    }

    tracing::warn!(
        "the master list does not name this master: asking the others whether they still count on \
         it"
    );
    mesh.learn(&held);

    loop {
        for peer in &held.masters {
            match mesh.ask(peer.id, Channel::Work, &Request::Probe, ASK_WITHIN).await {
                Ok(Response::Expelled(shown)) => {
                    let shown = shown.verify(&credentials.ca).map(|shown| shown.into_inner());
                    let is_new = |shown: &MasterList| {
                        !held.replaces(shown) && shown.master(credentials.master).is_none()
                    };
                    let newest = shown.ok().filter(is_new);
                    if newest.is_some() {
                        return newest;
                    }
                }
                Ok(_) => return None,
                Err(_) => {}
            }
        }

        tokio::time::sleep(AGAIN_AFTER).await;
    }
}
