//! The minion's end of a session. It runs the handshake over a link, and rejects any master that
//! does not prove its identity.

use crate::channel::{MessageReceiver, MessageSender, SessionError};
use saltern_wire::MinionId;
use saltern_wire::cast;
use saltern_wire::crypto::{Identity, PublicKey, Verified};
use saltern_wire::handshake::slot::{Slot, Ticket};
use saltern_wire::handshake::{Initiator, MasterRequirements};
use saltern_wire::io::{Entropy, Link, TransportError};
use saltern_wire::master::Certificate;
use saltern_wire::session::{ToMaster, ToMinion};
use std::time::Duration;

/// The half of a minion's session that sends messages to the master.
pub type SessionSender = MessageSender<ToMaster>;

/// The half of a minion's session that receives messages from the master.
pub type SessionReceiver = MessageReceiver<ToMinion>;

/// A minion's identity, and the conditions under which it trusts a master.
#[derive(Debug, Clone)]
pub struct MinionCredentials {
    /// The minion's private key.
    pub identity: Identity,
    /// The minion's id.
    pub minion: MinionId,
    /// The CA, cluster id and cluster generation that a master's certificate must match.
    pub expectation: MasterRequirements,
}

/// A minion's open session with an authenticated master. Dropping both `sender` and `receiver`
/// closes it.
pub struct Session {
    /// The master's certificate, verified against `ca`.
    pub certificate: Verified<Certificate>,
    /// The public key of the cluster CA. Its fingerprint matches the one that the minion has
    /// pinned.
    pub ca: PublicKey,
    /// The half that sends messages to the master.
    pub sender: SessionSender,
    /// The half that receives messages from the master.
    pub receiver: SessionReceiver,
}

impl Session {
    /// Opens a minion's session by running the handshake with the master over `link`.
    ///
    /// Fails if the link breaks, `timeout` passes, or the master does not prove its identity. Fails
    /// with [`SessionError::Slot`] if the master is busy and tells the minion when to come back.
    pub async fn open(
        link: Link,
        credentials: &MinionCredentials,
        entropy: &dyn Entropy,
        timeout: Duration,
    ) -> Result<Self, SessionError> {
        Self::open_at_slot(link, credentials, None, entropy, timeout).await
    }

    /// Opens a minion's session by running the handshake with the master over `link`. If this
    /// master was busy earlier and told the minion when to come back, `ticket` is the proof of that
    /// appointment.
    ///
    /// Fails if the link breaks, `timeout` passes, or the master does not prove its identity. Fails
    /// with [`SessionError::Slot`] if the master is busy and tells the minion when to come back.
    pub async fn open_at_slot(
        link: Link,
        credentials: &MinionCredentials,
        ticket: Option<Ticket>,
        entropy: &dyn Entropy,
        timeout: Duration,
    ) -> Result<Self, SessionError> {
        let peer = link.peer.clone();
        let MinionCredentials { identity, minion, expectation } = credentials.clone();
        let initiator = Initiator::new(identity, minion, expectation, entropy);
        match tokio::time::timeout(timeout, handshake(link, initiator, ticket)).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let after_ms = cast::millis(timeout);
                Err(TransportError::TimedOut { peer, after_ms }.into())
            }
        }
    }
}

/// Runs the minion's side of the three-message handshake. `ticket` proves that this master, when it
/// was busy, told the minion to come back now.
async fn handshake(
    mut link: Link,
    mut initiator: Initiator,
    ticket: Option<Ticket>,
) -> Result<Session, SessionError> {
    let peer = link.peer;
    let handshake_error = |source| SessionError::Handshake { peer: peer.clone(), source };

    let hello = match ticket {
        None => initiator.hello(),
        Some(ticket) => initiator.hello_at_slot(ticket),
    };
    let hello = hello.map_err(handshake_error)?;
    link.sender.send(hello.into()).await?;

    // A busy master replies with a time slot instead of its part of the handshake.
    let reply = link.receiver.recv().await?;
    if let Some(slot) = Slot::from_bytes(&reply) {
        return Err(SessionError::Slot { peer, slot });
    }

    let (proof, established) = initiator.handle_answer(&reply).map_err(handshake_error)?;
    link.sender.send(proof.into()).await?;

    Ok(Session {
        certificate: established.peer.certificate,
        ca: established.peer.ca,
        sender: MessageSender::new(link.sender, established.sender, peer.clone()),
        receiver: MessageReceiver::new(link.receiver, established.receiver, peer),
    })
}
