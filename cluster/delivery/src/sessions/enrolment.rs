//! A minion with a pending key shows an enrolment token or its `autosign_grains`.
//!
//! **Invariant.** Only a good proof is proposed: strangers that guess write nothing into the log.

use super::roster::SendQueue;
use super::{RETRY_AFTER_MS, Shared};
use saltern_consensus::handle::ProposeRequest;
use saltern_store::command::{Command, KeyCommand};
use saltern_wire::MinionId;
use saltern_wire::crypto::PublicKey;
use saltern_wire::enrolment::{EnrolmentCommand, PROOFS_MAX, Proof};
use saltern_wire::session::ToMinion;

/// Has the key accepted if one of `proofs` is good. If no majority decides, it ends the session, so
/// that the minion asks again.
pub(super) async fn redeem(
    shared: &Shared,
    minion: &MinionId,
    key: &PublicKey,
    proofs: &[Proof],
    queue: &SendQueue,
) {
    let replica = &shared.replica;
    let is_good = |proof: &&Proof| {
        let held = replica.tables().enrolment(proof.id).ok().flatten();
        held.is_some_and(|held| held.admits(minion, key, proof, replica.now()))
    };

    // The token may have been made at another master a moment ago.
    shared.confirm().await;

    let is_decided = match proofs.iter().take(PROOFS_MAX).find(is_good) {
        Some(proof) => {
            let command = KeyCommand::Enrolment(EnrolmentCommand::Redeem(minion.clone(), *proof));
            replica.propose(ProposeRequest::control(Command::Key(command))).await.is_ok()
        }
        None => replica.quorum().fresh,
    };

    if !is_decided {
        let reason = "no majority of the masters has decided on the enrolment".into();
        queue.end(vec![ToMinion::Bye { reason, retry_after_ms: RETRY_AFTER_MS }]);
    }
}
