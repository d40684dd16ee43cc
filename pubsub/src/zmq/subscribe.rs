//! The minion's side of a subscription to a master's fan-out (port 4505). Each subscription has its
//! own connection at the ZMTP proxy, and all share one SUB socket behind the proxy.
//!
//! The SUB socket subscribes to everything, but the proxy does not forward that. Instead, it sends
//! the master the minion's capability, a single-use secret, as the topic. The master's proxy
//! confirms the subscription with an empty frame, the welcome.

use super::client_sockets::{ClientSockets, SharedSocket};
use super::connect::{Connected, Connector};
use super::disconnect::DisconnectReason;
use super::frame::{FrameError, READY_BYTES_MAX, control_message, encode_message};
use super::mux::{MuxConnectionId, MuxSender};
use super::proxy::{self, ReachedAddress};
use super::relay::{CLOSED, LinkGuard, LinkState, ZmqLinkReceiver};
use super::socket::PeerSocket;
use super::stream::{FrameReader, StreamError, write_all};
use crate::admission::violation::ViolationLog;
use bytes::BytesMut;
use saltern_wire::io::{Address, Capability, LinkReceiver, TransportError};
use saltern_wire::limits::FANOUT_FRAME_BYTES_MAX;
use std::net::SocketAddr;
use std::sync::Arc;

/// The first byte of a subscription message in ZMTP 3.0.
pub(super) const SUBSCRIBE: u8 = 1;

/// Subscribes to the broadcasts of the master at `address`, presenting `capability`, the one-time
/// token that the master issued for this.
///
/// Fails if the master cannot be reached, rejects the capability, or does not confirm the
/// subscription within the handshake timeout.
pub(super) async fn subscribe(
    address: &Address,
    capability: Capability,
    connector: &Connector,
    sockets: &ClientSockets,
) -> Result<Box<dyn LinkReceiver>, TransportError> {
    let reached_address = ReachedAddress::default();
    let opening = open(address, capability, connector, sockets, &reached_address);
    proxy::dial_with_timeout(
        address,
        connector.limits.handshake_timeout,
        &connector.violation_log,
        &reached_address,
        opening,
    )
    .await
}

/// Connects to a master's broadcast port, presents the one-time token `capability`, waits for the
/// confirmation, and starts a task that relays the broadcasts.
///
/// The caller applies the overall timeout. `reached_address` receives the master's IP address, so
/// that the caller can report it after a timeout.
async fn open(
    address: &Address,
    capability: Capability,
    connector: &Connector,
    sockets: &ClientSockets,
    reached_address: &ReachedAddress,
) -> Result<Box<dyn LinkReceiver>, TransportError> {
    let peer = address.to_string();
    let closed = |cause: &dyn std::fmt::Display| TransportError::Closed {
        peer: peer.clone(),
        cause: cause.to_string(),
    };

    let Connected { socket: peer_socket, read_ahead, master } =
        connector.connect(address, ["SUB", "PUB"], reached_address).await?;
    let violation_log = &connector.violation_log;
    let record_violation = |error: StreamError| {
        violation_log.record_disconnect(master.ip(), master.port(), &error.into());
    };
    let mut reader = FrameReader::resume(&peer_socket, read_ahead, READY_BYTES_MAX);

    // Send the capability as the subscription's topic.
    let mut subscription = vec![SUBSCRIBE];
    subscription.extend_from_slice(&capability.0);
    write_all(&peer_socket, &mut encode_message(&subscription))
        .await
        .map_err(|error| closed(&error))?;

    // The master confirms with an empty frame, or rejects by closing the connection.
    let welcome = match reader.next().await {
        Ok(welcome) => welcome,
        Err(StreamError::Closed) => {
            return Err(closed(
                &"the master rejected the subscription: its one-time token is unknown or already \
                  used, or the connection reached a different master",
            ));
        }
        Err(error) => {
            let failure = closed(&error);
            record_violation(error);
            return Err(failure);
        }
    };

    // The confirmation (the welcome) must be a single data frame with an empty body.
    if welcome.is_command || welcome.has_more || !welcome.body().is_empty() {
        let cause = "the first frame is not a confirmation of the subscription".into();
        record_violation(FrameError::Command.into());
        return Err(TransportError::Protocol { peer, cause });
    }

    // Register with the SUB socket that all subscriptions share, and relay frames to it in the
    // background.
    let read_ahead = reader.into_buffer();
    let socket = sockets.subscriber().await.map_err(|error| closed(&error))?;
    let (connection_id, queue) = socket.register_connection();
    let link_state = LinkState::new(peer.clone());
    tokio::spawn(relay(
        peer_socket,
        read_ahead,
        socket,
        connection_id,
        link_state.clone(),
        violation_log.clone(),
        master,
    ));

    // Dropping the guard tells the relay task that the subscription has ended.
    let guard = Arc::new(LinkGuard(link_state.clone()));
    Ok(Box::new(ZmqLinkReceiver { link_state, queue, _guard: guard }))
}

/// Forwards broadcast frames from the master's connection to the SUB socket, until the
/// connection ends or the subscription is dropped.
///
/// If the application does not receive its frames, this task stops reading from TCP, and the master
/// eventually disconnects the subscriber. That bounds the memory used on this side.
async fn relay(
    peer_socket: PeerSocket,
    read_ahead: BytesMut,
    socket: Arc<SharedSocket<()>>,
    connection_id: MuxConnectionId,
    link_state: Arc<LinkState>,
    violation_log: ViolationLog,
    master: SocketAddr,
) {
    let to_socket = socket.mux.sender(connection_id);
    let reason = tokio::select! {
        reason = forward_frames(
            FrameReader::resume(&peer_socket, read_ahead, FANOUT_FRAME_BYTES_MAX),
            to_socket,
            &link_state,
        ) => reason,
        () = link_state.dropped() => DisconnectReason::Dropped,
    };

    drop(peer_socket);
    violation_log.record_disconnect(master.ip(), master.port(), &reason);
    link_state.end(&reason);

    // This fails only if the SUB socket is gone, and then it needs no notification.
    let _ = to_socket.send(control_message(CLOSED));

    // The last frames may still be passing through the socket, so keep it open until the
    // subscription is dropped.
    link_state.dropped().await;
}

/// Validates each frame from the master and forwards it to the SUB socket, pausing while the
/// connection's flow-control window is full. Returns the reason why the connection ended.
async fn forward_frames(
    mut frames: FrameReader<'_, PeerSocket>,
    to_socket: MuxSender<'_>,
    link_state: &LinkState,
) -> DisconnectReason {
    loop {
        let frame =
            match frames.next_with_progress(|bytes| link_state.set_partial_bytes(bytes)).await {
                Ok(frame) => frame,
                Err(error) => return error.into(),
            };

        // Only the master's initial confirmation may be empty, so a second empty frame violates the
        // protocol.
        let frame = match frame.require_single_frame_message() {
            Ok(frame) if frame.body().is_empty() => {
                return StreamError::from(FrameError::Command).into();
            }
            Ok(frame) => frame,
            Err(error) => return StreamError::from(error).into(),
        };

        if let Err(reason) = link_state.reserve_inbound(frame.body().len()).await {
            return reason;
        }
        if let Err(error) = to_socket.send(frame.raw) {
            return DisconnectReason::Failed(error);
        }
    }
}
