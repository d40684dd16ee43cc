//! The minion's side of sessions (port 4506). Each session has its own TCP connection at the ZMTP
//! proxy, and all sessions share one DEALER socket behind the proxy.

use super::frame::READY_BYTES_MAX;
use super::limits::ConnectionLimits;
use super::mux::Number;
use super::proxy::{self, Called};
use super::relay::{Connection, Flow, Inbox, LinkGuard, Streams, relay};
use super::shared::{Dealer, Shared, Sockets};
use super::stream::{FrameReader, shake_hands};
use super::violation::{CutReason, ViolationLog};
use bytes::Bytes;
use saltern_wire::io::{Address, Link, LinkSender, TransportError};
use std::sync::Arc;

/// Opens a session link to the master at `address`.
///
/// Fails if the master cannot be reached, or does not complete the ZMTP handshake within the
/// handshake timeout.
pub(super) async fn dial(
    address: &Address,
    limits: &ConnectionLimits,
    violation_log: ViolationLog,
    sockets: &Sockets,
) -> Result<Link, TransportError> {
    let reached_address = Called::default();
    let opening = open(address, limits, &violation_log, sockets, &reached_address);
    proxy::in_time(address, limits.handshake_timeout, &violation_log, &reached_address, opening)
        .await
}

/// Connects to a master, performs the ZMTP handshake and starts the relay task. The caller applies
/// the overall timeout.
async fn open(
    address: &Address,
    limits: &ConnectionLimits,
    violation_log: &ViolationLog,
    sockets: &Sockets,
    reached_address: &Called,
) -> Result<Link, TransportError> {
    let peer = address.to_string();
    let closed = |cause: String| TransportError::Closed { peer: peer.clone(), cause };

    // Connect, and check that the peer is a ROUTER socket.
    let tcp = proxy::connect(address, limits).await?;
    proxy::limit_unsent(&tcp).map_err(|error| closed(error.to_string()))?;
    let master = reached_address.reached(&tcp)?;
    let mut reader = FrameReader::new(&tcp, READY_BYTES_MAX);
    if let Err(error) = shake_hands(&mut reader, "DEALER", &[], "ROUTER").await {
        let reason = CutReason::from(error);
        violation_log.ended(master.ip(), master.port(), &reason);
        return Err(closed(reason.to_string()));
    }

    // Register the connection with the DEALER socket that all sessions share.
    let read_ahead = reader.into_buffer();
    let socket = sockets.dealer().await.map_err(closed)?;
    let (connection_id, queue) = socket.connection();
    let flow = Flow::new(peer.clone());
    let streams =
        Streams { outer: tcp, outer_ahead: read_ahead, behind: socket.mux.channel(connection_id) };
    let connection = Connection {
        flow: flow.clone(),
        place: None,
        peer: master,
        port: master.port(),
        limits: limits.clone(),
    };

    // Relay messages between the TCP connection and the DEALER in the background.
    let task_socket = socket.clone();
    let task_flow = flow.clone();
    let violation_log = violation_log.clone();
    tokio::spawn(async move {
        relay(streams, connection, violation_log).await;
        // The last messages may still be passing through the socket, so keep it open until the link
        // is dropped.
        task_flow.dropped().await;
        drop(task_socket);
    });

    let guard = Arc::new(LinkGuard(flow.clone()));
    Ok(Link {
        sender: Box::new(DealtSender {
            flow: flow.clone(),
            number: connection_id,
            socket,
            _guard: guard.clone(),
        }),
        receiver: Box::new(Inbox { flow, queue, _guard: guard }),
        peer,
    })
}

/// The sending half of a minion's session link, which sends through the shared DEALER socket.
struct DealtSender {
    flow: Arc<Flow>,
    number: Number,
    socket: Arc<Shared<Dealer>>,
    _guard: Arc<LinkGuard>,
}

#[async_trait::async_trait]
impl LinkSender for DealtSender {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        self.flow.reserve(message.len()).await?;
        if self.socket.send(self.number, message) { Ok(()) } else { Err(self.flow.closed()) }
    }
}
