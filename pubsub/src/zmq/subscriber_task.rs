//! The task that serves one subscriber's connection to a master's fan-out. It admits the subscriber
//! if its capability is valid, and then writes the frames from the subscriber's queue to it.

use super::disconnect::DisconnectReason;
use super::frame::{FrameError, READY_BYTES_MAX};
use super::proxy;
use super::pub_reader::{QueueCloseReason, Registration, Subscribers};
use super::publish::FanoutHub;
use super::socket::PeerSocket;
use super::stream::{FrameReader, Stream, StreamError};
use super::subscribe::SUBSCRIBE;
use crate::admission::limiter::Permit;
use bytes::BytesMut;
use saltern_wire::io::Capability;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Serves one accepted connection to the fan-out until it ends, and records why it ended.
pub(super) async fn serve(
    hub: Arc<FanoutHub>,
    peer_socket: PeerSocket,
    peer: SocketAddr,
    permit: Arc<Permit>,
) {
    let timeout = hub.limits.handshake_timeout;
    let eviction = permit.eviction_token();
    let admitted = tokio::select! {
        biased;
        () = eviction.cancelled() => Err(DisconnectReason::TooManyUnauthenticated),
        admitted = tokio::time::timeout(timeout, admit(&hub, &peer_socket)) => {
            admitted.unwrap_or(Err(DisconnectReason::TimedOut(timeout.as_millis())))
        }
    };

    let reason = match admitted {
        Ok(admitted) => {
            permit.mark_authenticated();
            permit.allow_moves();
            send_frames(&hub, &peer_socket, admitted).await
        }
        Err(reason) => reason,
    };

    hub.violation_log.record_disconnect(peer.ip(), hub.port, &reason);
    tracing::debug!(%peer, %reason, "subscriber disconnected from the publish port");
}

/// A subscriber to a master's broadcasts that has presented a valid one-time token.
struct AdmittedSubscriber {
    _capability_guard: CapabilityGuard,
    revoked: CancellationToken,
    registration: Registration,
}

/// A guard that makes the master forget a subscriber's one-time token when its connection ends.
struct CapabilityGuard {
    hub: Arc<FanoutHub>,
    capability: Capability,
}

impl Drop for CapabilityGuard {
    fn drop(&mut self) {
        self.hub.forget(self.capability);
    }
}

/// Performs the ZMTP handshake with a subscriber, and checks and uses up its capability (a one-time
/// token). Registers a queue of broadcasts for it, as soon as the task that fills such queues is
/// connected to the PUB socket.
async fn admit(
    hub: &Arc<FanoutHub>,
    peer_socket: &PeerSocket,
) -> Result<AdmittedSubscriber, DisconnectReason> {
    if let PeerSocket::Tcp(tcp) = peer_socket {
        proxy::set_socket_options(tcp, &hub.limits.congestion)
            .and_then(|()| proxy::probe_while_idle(tcp))
            .map_err(|error| DisconnectReason::Failed(error.into()))?;
    }
    let read_ahead = peer_socket.greet("PUB", "SUB").await?;
    let mut reader = FrameReader::resume(peer_socket, read_ahead, READY_BYTES_MAX);

    // The first message must be a subscription with the capability as its topic, and nothing may
    // follow it.
    let first = reader.next().await?.require_single_frame_message().map_err(StreamError::from)?;
    let topic = first.body().strip_prefix(&[SUBSCRIBE]).and_then(|topic| topic.try_into().ok());
    let capability = Capability(topic.ok_or(StreamError::Frame(FrameError::Subscription))?);
    let revoked = hub.redeem(capability)?;
    let capability_guard = CapabilityGuard { hub: hub.clone(), capability };
    if !reader.into_buffer().is_empty() {
        return Err(StreamError::Frame(FrameError::Subscription).into());
    }

    // The queue only gets every frame once the PUB reader's own subscription is in effect.
    let mut reader_subscribed = hub.reader_subscribed.subscribe();
    if reader_subscribed.wait_for(|subscribed| *subscribed).await.is_err() {
        return Err(DisconnectReason::Dropped);
    }

    Ok(AdmittedSubscriber {
        _capability_guard: capability_guard,
        revoked,
        registration: Subscribers::register(hub),
    })
}

/// Writes queued frames to an admitted subscriber until its connection ends, and returns the
/// reason.
async fn send_frames(
    hub: &FanoutHub,
    peer_socket: &PeerSocket,
    admitted: AdmittedSubscriber,
) -> DisconnectReason {
    let AdmittedSubscriber { _capability_guard: _guard, revoked, registration } = admitted;

    // A subscriber that accepts no bytes between two ticks is disconnected, however short its queue
    // is. This takes one to two stall timeouts.
    let mut stall_timer = tokio::time::interval(hub.limits.stall_timeout);
    stall_timer.reset();

    let mut written_at_last_tick = None;
    loop {
        // Write whatever the connection accepts now, and stop if the queue was closed.
        tokio::task::consume_budget().await;
        let status = match registration.flush(peer_socket) {
            Ok(status) => status,
            Err(error) => return error.into(),
        };
        match status.close_reason {
            Some(QueueCloseReason::Evicted) => return DisconnectReason::Evicted,
            Some(QueueCloseReason::FrameLost) => return DisconnectReason::FrameLost,
            None => {}
        }

        tokio::select! {
            biased;
            () = revoked.cancelled() => return DisconnectReason::Revoked,
            // The queue may be closed while the connection accepts no bytes.
            () = registration.queue().changed() => {}
            writable = peer_socket.writable(), if status.has_pending => {
                if let Err(error) = writable {
                    return StreamError::from(error).into();
                }
            }
            _ = stall_timer.tick() => {
                let status = registration.queue().status();

                // Record the progress only while bytes are waiting, because an idle subscriber is
                // not stalled.
                let written = status.has_pending.then_some(status.written);
                if written.is_some() && written == written_at_last_tick {
                    return DisconnectReason::Evicted;
                }
                written_at_last_tick = written;
            }
            // A subscriber must not send anything more. Reading also detects that it has left.
            error = wait_for_close_or_data(peer_socket) => return error.into(),
        }
    }
}

/// Waits until the subscriber closes the connection or sends data, which violates the protocol.
/// Returns the corresponding error.
async fn wait_for_close_or_data(peer_socket: &PeerSocket) -> StreamError {
    loop {
        if let Err(error) = peer_socket.readable().await {
            return error.into();
        }

        match peer_socket.try_read(&mut BytesMut::with_capacity(1)) {
            Ok(0) => return StreamError::Closed,
            Ok(_) => return FrameError::Command.into(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return error.into(),
        }
    }
}
