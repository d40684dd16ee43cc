//! One subscriber's connection at the fan-out's ZMTP proxy: lets it in on a capability, and carries
//! frames to it from its queue.

use super::frame::{FrameError, READY_BYTES_MAX};
use super::limiter::Permit;
use super::proxy;
use super::pub_reader::{QueueEnd, Registration, Subscribers};
use super::publish::Hub;
use super::stream::{FrameReader, StreamError, shake_hands};
use super::subscribe::SUBSCRIBE;
use super::violation::CutReason;
use saltern_wire::io::Capability;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

/// One connection, from accept to end.
pub(super) async fn serve(hub: Arc<Hub>, outer: TcpStream, peer: SocketAddr, mut place: Permit) {
    let within = hub.limits.handshake_timeout;
    let cut = place.cut();
    let admitted = tokio::select! {
        admitted = tokio::time::timeout(within, admit(&hub, &outer)) => {
            admitted.unwrap_or(Err(CutReason::TimedOut(within.as_millis())))
        }
        () = cut.cancelled() => Err(CutReason::Crowded),
    };

    let reason = match admitted {
        Ok(admitted) => {
            place.prove();
            attend(&hub, &outer, admitted).await
        }
        Err(reason) => reason,
    };

    hub.violation_log.ended(peer.ip(), hub.port, &reason);
    tracing::debug!(%peer, %reason, "a subscriber's connection ended");
}

/// A connection that showed a good capability.
struct Admitted {
    _ticket: Ticket,
    revoked: CancellationToken,
    registration: Registration,
}

/// A capability in use; forgotten with its connection.
struct Ticket {
    hub: Arc<Hub>,
    capability: Capability,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.hub.forget(self.capability);
    }
}

/// Handshake, capability, and a queue of its own once the PUB reader is connected.
async fn admit(hub: &Arc<Hub>, outer: &TcpStream) -> Result<Admitted, CutReason> {
    proxy::tune(outer, &hub.limits.congestion).map_err(|error| CutReason::Failed(error.into()))?;
    let mut reader = FrameReader::new(outer, READY_BYTES_MAX);
    shake_hands(&mut reader, "PUB", &[], "SUB").await?;
    let first = reader.next().await?.whole_message().map_err(StreamError::from)?;
    let key = first.body().strip_prefix(&[SUBSCRIBE]).and_then(|key| key.try_into().ok());
    let capability = Capability(key.ok_or(StreamError::Frame(FrameError::Subscription))?);
    let revoked = hub.redeem(capability)?;
    let ticket = Ticket { hub: hub.clone(), capability };
    if !reader.into_buffer().is_empty() {
        return Err(StreamError::Frame(FrameError::Subscription).into());
    }

    let mut in_force = hub.in_force.subscribe();
    if in_force.wait_for(|in_force| *in_force).await.is_err() {
        return Err(CutReason::Dropped);
    }

    Ok(Admitted { _ticket: ticket, revoked, registration: Subscribers::join(hub) })
}

/// Carries frames until the connection ends.
async fn attend(hub: &Hub, outer: &TcpStream, admitted: Admitted) -> CutReason {
    let Admitted { _ticket, revoked, registration } = admitted;

    // A peer that takes nothing is cut after one to two of these, however little waits for it.
    let mut looks = tokio::time::interval(hub.limits.stall_timeout);
    looks.reset();

    let mut stuck = None;
    loop {
        tokio::task::consume_budget().await;
        let now = match registration.flush(outer) {
            Ok(now) => now,
            Err(error) => return error.into(),
        };
        match now.end {
            Some(QueueEnd::Evicted) => return CutReason::Evicted,
            Some(QueueEnd::Gapped) => return CutReason::Gapped,
            None => {}
        }

        tokio::select! {
            biased;
            () = revoked.cancelled() => return CutReason::Revoked,
            // The queue may be closed while the connection accepts no bytes.
            () = registration.queue().rung() => {}
            writable = outer.writable(), if now.waits => {
                if let Err(error) = writable {
                    return StreamError::from(error).into();
                }
            }
            _ = looks.tick() => {
                let now = registration.queue().status();
                let written = now.waits.then_some(now.written);
                if written.is_some() && written == stuck {
                    return CutReason::Evicted;
                }
                stuck = written;
            }
            // A subscriber has nothing more to say: it is here to be noticed when it leaves.
            error = silence(outer) => return error.into(),
        }
    }
}

/// Waits until the other side closes, or says something, which it must not.
async fn silence(outer: &TcpStream) -> StreamError {
    loop {
        if let Err(error) = outer.readable().await {
            return error.into();
        }

        match outer.try_read(&mut [0; 1]) {
            Ok(0) => return StreamError::Closed,
            Ok(_) => return FrameError::Command.into(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return error.into(),
        }
    }
}
