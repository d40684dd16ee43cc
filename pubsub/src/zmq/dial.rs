//! The minion's side of sessions (port 4506). Each session has its own connection at the ZMTP
//! proxy, and all sessions share one DEALER socket behind the proxy.

use super::client_sockets::{ClientSockets, DealerSendQueue, SharedSocket};
use super::connect::{Connected, Connector};
use super::mux::MuxConnectionId;
use super::proxy::{self, ReachedAddress};
use super::relay::{LinkGuard, LinkState, RelayConnection, RelayStreams, ZmqLinkReceiver, relay};
use bytes::Bytes;
use saltern_wire::io::{Address, Link, LinkSender, TransportError};
use std::sync::Arc;

/// Opens a session link to the master at `address`.
///
/// Fails if the master cannot be reached, or does not complete the ZMTP handshake within the
/// handshake timeout.
pub(super) async fn dial(
    address: &Address,
    connector: &Connector,
    sockets: &ClientSockets,
) -> Result<Link, TransportError> {
    let reached_address = ReachedAddress::default();
    let opening = open(address, connector, sockets, &reached_address);
    proxy::dial_with_timeout(
        address,
        connector.limits.handshake_timeout,
        &connector.violation_log,
        &reached_address,
        opening,
    )
    .await
}

/// Connects to a master, performs the ZMTP handshake, and starts a task that relays messages
/// between the connection and the shared ZeroMQ socket.
///
/// The caller applies the overall timeout. `reached_address` receives the master's IP address, so
/// that the caller can report it after a timeout.
async fn open(
    address: &Address,
    connector: &Connector,
    sockets: &ClientSockets,
    reached_address: &ReachedAddress,
) -> Result<Link, TransportError> {
    let peer = address.to_string();
    let closed = |cause: String| TransportError::Closed { peer: peer.clone(), cause };

    let Connected { socket: peer_socket, read_ahead, master } =
        connector.connect(address, ["DEALER", "ROUTER"], reached_address).await?;

    // Register the connection with the DEALER socket that all sessions share.
    let socket = sockets.dealer().await.map_err(closed)?;
    let (connection_id, queue) = socket.register_connection();
    let link_state = LinkState::new(peer.clone());
    let streams =
        RelayStreams { peer_socket, read_ahead, mux_channel: socket.mux.channel(connection_id) };
    let connection = RelayConnection {
        link_state: link_state.clone(),
        permit: None,
        peer: master,
        port: master.port(),
        limits: connector.limits.clone(),
    };

    // Relay messages between the connection and the DEALER in the background.
    let task_socket = socket.clone();
    let task_link_state = link_state.clone();
    let violation_log = connector.violation_log.clone();
    tokio::spawn(async move {
        relay(streams, connection, violation_log).await;
        // The last messages may still be passing through the socket, so keep it open until the link
        // is dropped.
        task_link_state.dropped().await;
        drop(task_socket);
    });

    let guard = Arc::new(LinkGuard(link_state.clone()));
    Ok(Link {
        sender: Box::new(DealerLinkSender {
            flow: link_state.clone(),
            connection_id,
            socket,
            _guard: guard.clone(),
        }),
        receiver: Box::new(ZmqLinkReceiver { link_state, queue, _guard: guard }),
        peer,
    })
}

/// The sending half of a minion's session link, which sends through the shared DEALER socket.
struct DealerLinkSender {
    flow: Arc<LinkState>,
    connection_id: MuxConnectionId,
    socket: Arc<SharedSocket<DealerSendQueue>>,
    _guard: Arc<LinkGuard>,
}

#[async_trait::async_trait]
impl LinkSender for DealerLinkSender {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        self.flow.reserve_outbound(message.len()).await?;
        if self.socket.send(self.connection_id, message) {
            Ok(())
        } else {
            Err(self.flow.closed_error())
        }
    }
}
