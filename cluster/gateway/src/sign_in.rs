//! Answers the request with which a stock minion presents its public key.
//!
//! A sign-in proves nothing, because anyone can send a public key. Only the owner of the private
//! key can read the session key in the reply, and so make further requests.

use crate::services::{Services, crypto_failed, network};
use saltern_consensus::admission::rejections::Reason;
use saltern_model::stock::StockKey;
use saltern_salt_protocol::{Denial, SignIn, bad_load};
use saltern_wire::MinionId;
use saltern_wire::crypto::PublicKey;
use saltern_wire::enrolment::{EnrolmentProof, EnrolmentSecret, PROOFS_MAX};
use saltern_wire::session::KeyStatus;
use std::net::SocketAddr;
use std::time::Duration;

/// The time after which a sign-in is dropped. Its minion waits 5 s and then asks again, so a longer
/// queue would spend the processor on replies that are never read.
const TIMEOUT: Duration = Duration::from_millis(4_500);

/// Returns the reply to `sign_in`, or `None` if this master is too busy to give one in time.
pub(crate) async fn answer(
    services: &Services,
    sign_in: SignIn,
    peer: SocketAddr,
) -> Option<Vec<u8>> {
    let id = match sign_in.id.parse::<MinionId>() {
        Ok(id) => id,
        Err(error) => {
            services.refuse(Reason::GatewayMalformed, &network(peer), &error.to_string());
            return Some(bad_load());
        }
    };

    // A minion repeats an unanswered sign-in unchanged, so a nonce counts only once it has a reply.
    let nonce = sign_in.nonce.clone();
    if services.sign_in_nonces.contains(&id, &nonce) {
        let cause = format!("a sign-in of {id} was repeated");
        services.refuse(Reason::GatewayReplay, &network(peer), &cause);
        return Some(bad_load());
    }

    let reply = tokio::time::timeout(TIMEOUT, decide(services, &id, sign_in, peer)).await;
    let Ok(Some(reply)) = reply else {
        services.refuse(Reason::Handshakes, &network(peer), "too many sign-ins are waiting");
        return None;
    };
    services.sign_in_nonces.insert(&id, &nonce);
    Some(reply)
}

/// Looks up or submits the key of the minion `id`, and signs the reply.
async fn decide(
    services: &Services,
    id: &MinionId,
    sign_in: SignIn,
    peer: SocketAddr,
) -> Option<Vec<u8>> {
    let key = StockKey(sign_in.key.to_pem());
    let identity = key.identity(id);
    let proofs = autosign_proofs(&sign_in, id, &identity);
    let sessions = &services.context.sessions;
    let status = sessions.present_stock_key(id, &key, &proofs, &peer.to_string()).await;

    // A revocation renews the keys, so check after reading them that none has happened meanwhile.
    let keys = services.keys().ok()?;
    let is_accepted = services.accepted(id).is_some_and(|known| known.minion.identity == identity);

    let publish_port = services.publish_port;
    let sign = move || match status {
        Ok(KeyStatus::Accepted { ordinal }) if is_accepted => {
            let session = keys.session(&identity, ordinal);
            sign_in.accept(&keys.master, &keys.publication, &session, publish_port)
        }
        Ok(KeyStatus::Pending) => sign_in.deny(&keys.master, Denial::Pending),
        Ok(KeyStatus::Rejected | KeyStatus::Denied | KeyStatus::Cloned) => {
            sign_in.deny(&keys.master, Denial::Refused)
        }
        // This reply sends the minion to its next master. "Pending" would keep it here.
        Ok(KeyStatus::Accepted { .. } | KeyStatus::Deleted) | Err(_) => {
            sign_in.deny(&keys.master, Denial::Full)
        }
    };
    services.stranger_workers.run(&network(peer), sign).await.ok()?.map_err(crypto_failed).ok()
}

/// Turns the `autosign_grains` of `sign_in` into the proofs that a native minion would send.
fn autosign_proofs(sign_in: &SignIn, id: &MinionId, identity: &PublicKey) -> Vec<EnrolmentProof> {
    let grains = sign_in.autosign_grains.iter().take(PROOFS_MAX);
    grains
        .map(|(name, value)| EnrolmentSecret::from_grain_value(name, value).prove(id, identity))
        .collect()
}
