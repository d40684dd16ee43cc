//! The master's end of a session. It proves the master's identity and authenticates the minion.
//!
//! The handshake shows only that the minion owns its key. Whether that key is accepted must be
//! looked up in the replicated state. An [`UnauthenticatedPeer`] has sent its hello but proved
//! nothing yet. A busy master can tell it to come back later without doing any cryptography.

use crate::channel::{MessageReceiver, MessageSender, SessionError, with_timeout};
use bytes::Bytes;
use saltern_system::clock::SystemClock;
use saltern_wire::MinionId;
use saltern_wire::crypto::{Identity, PublicKey, Signed};
use saltern_wire::handshake::Responder;
use saltern_wire::handshake::slot::{Slot, Ticket};
use saltern_wire::io::{Clock, Entropy, Link};
use saltern_wire::master::Certificate;
use saltern_wire::session::{ToMaster, ToMinion};
use std::time::Duration;

/// The half of a master's session that sends messages to the minion.
pub type ServedSender = MessageSender<ToMinion>;

/// The half of a master's session that receives messages from the minion.
pub type ServedReceiver = MessageReceiver<ToMaster>;

/// The key and certificate with which a master proves its identity to minions.
#[derive(Debug, Clone)]
pub struct MasterCredentials {
    /// The master's private key.
    pub identity: Identity,
    /// The certificate which states that the key in `identity` belongs to a master of the cluster.
    pub certificate: Signed<Certificate>,
    /// The public key of the CA that issued the certificate.
    pub ca: PublicKey,
}

/// A peer that has sent its first handshake message, on which the master has not spent any
/// cryptography yet.
pub struct UnauthenticatedPeer {
    link: Link,
    hello: Bytes,
}

/// A master's open session with a minion that has proved that it owns its key. Dropping both
/// `sender` and `receiver` closes it.
pub struct ServedSession {
    /// The id that the minion claims.
    pub minion: MinionId,
    /// The public key whose ownership the minion proved.
    pub public_key: PublicKey,
    /// The half that sends messages to the minion.
    pub sender: ServedSender,
    /// The half that receives messages from the minion.
    pub receiver: ServedReceiver,
    /// The time that the master spent on the handshake's cryptography.
    pub crypto_time: Duration,
    /// The time that the master waited for the minion's final handshake message. It includes the
    /// round trip, the minion's cryptography and any other load on the minion.
    pub wait_time: Duration,
}

impl UnauthenticatedPeer {
    /// Waits for a minion's first handshake message on `link`.
    ///
    /// Fails if the link breaks or no message arrives within `timeout`.
    pub async fn listen(mut link: Link, timeout: Duration) -> Result<Self, SessionError> {
        let peer = link.peer.clone();
        let hello = with_timeout(&peer, timeout, async { Ok(link.receiver.recv().await?) }).await?;
        Ok(Self { link, hello })
    }

    /// Returns the peer's network address, for logs and messages.
    #[must_use]
    pub fn peer(&self) -> &str {
        &self.link.peer
    }

    /// Returns the ticket in the peer's first handshake message, if there is one. A busy master
    /// issues a ticket when it tells a minion to come back later. The ticket has not been
    /// validated.
    #[must_use]
    pub fn ticket(&self) -> Option<Ticket> {
        Ticket::in_hello(&self.hello)
    }

    /// Tells the peer to connect again at the time given in `slot`, and closes the link. This needs
    /// no cryptography.
    ///
    /// Fails if the link breaks or the message is not sent within `timeout`.
    pub async fn turn_away(mut self, slot: Slot, timeout: Duration) -> Result<(), SessionError> {
        let peer = self.link.peer.clone();
        let slot = Bytes::copy_from_slice(&slot.to_bytes());
        with_timeout(&peer, timeout, async { Ok(self.link.sender.send(slot).await?) }).await
    }

    /// Completes the handshake and returns the open session.
    ///
    /// Fails if the link breaks, `timeout` passes, or the peer sends an invalid message or does not
    /// prove that it owns its key.
    pub async fn serve(
        self,
        credentials: &MasterCredentials,
        entropy: &dyn Entropy,
        clock: &dyn Clock,
        timeout: Duration,
    ) -> Result<ServedSession, SessionError> {
        let peer = self.link.peer.clone();
        with_timeout(&peer, timeout, self.handshake(credentials, entropy, clock)).await
    }

    /// Runs the master's side of the three-message handshake, and measures the time spent computing
    /// and waiting.
    async fn handshake(
        self,
        credentials: &MasterCredentials,
        entropy: &dyn Entropy,
        clock: &dyn Clock,
    ) -> Result<ServedSession, SessionError> {
        let Self { mut link, hello } = self;
        let peer = link.peer;
        let handshake_error = |source| SessionError::Handshake { peer: peer.clone(), source };

        // Reply to the hello with the proof of this master's identity.
        let reply_started = clock.monotonic();
        let MasterCredentials { identity, certificate, ca } = credentials.clone();
        let mut responder = Responder::new(identity, certificate, ca, entropy);
        let reply = responder.handle_hello(&hello).map_err(handshake_error)?;
        let reply_time = clock.monotonic().saturating_sub(reply_started);
        link.sender.send(reply.into()).await?;

        // Wait for the minion's proof of its identity, and verify it.
        let sent_at = clock.monotonic();
        let proof = link.receiver.recv().await?;
        let received_at = clock.monotonic();
        let established = responder.handle_proof(&proof).map_err(handshake_error)?;
        let verify_time = clock.monotonic().saturating_sub(received_at);

        Ok(ServedSession {
            minion: established.peer.minion,
            public_key: established.peer.public_key,
            sender: MessageSender::new(link.sender, established.sender, peer.clone()),
            receiver: MessageReceiver::new(link.receiver, established.receiver, peer),
            crypto_time: reply_time + verify_time,
            wait_time: received_at.saturating_sub(sent_at),
        })
    }
}

impl ServedSession {
    /// Runs the master's whole side of the handshake over `link`. It never tells the minion to come
    /// back later, however busy the master is.
    ///
    /// Fails if the link breaks, `timeout` passes, or the peer sends an invalid message or does not
    /// prove that it owns its key.
    pub async fn accept(
        link: Link,
        credentials: &MasterCredentials,
        entropy: &dyn Entropy,
        timeout: Duration,
    ) -> Result<Self, SessionError> {
        let peer = link.peer.clone();
        let serving = async {
            let caller = UnauthenticatedPeer::listen(link, timeout).await?;
            caller.serve(credentials, entropy, &SystemClock::new(), timeout).await
        };
        with_timeout(&peer, timeout, serving).await
    }
}
