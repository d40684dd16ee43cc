//! Sessions (4506), the minion's side: all of them over one DEALER ([`super::shared`]), each a
//! connection of its own behind the ZMTP proxy.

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

/// Opens a session link to a master.
pub(super) async fn dial(
    address: &Address,
    limits: &ConnectionLimits,
    violation_log: ViolationLog,
    sockets: &Sockets,
) -> Result<Link, TransportError> {
    let called = Called::default();
    let opening = open(address, limits, &violation_log, sockets, &called);
    proxy::in_time(address, limits.handshake_timeout, &violation_log, &called, opening).await
}

async fn open(
    address: &Address,
    limits: &ConnectionLimits,
    violation_log: &ViolationLog,
    sockets: &Sockets,
    called: &Called,
) -> Result<Link, TransportError> {
    let peer = address.to_string();
    let closed = |cause: String| TransportError::Closed { peer: peer.clone(), cause };
    let outer = proxy::connect(address, limits).await?;
    proxy::limit_unsent(&outer).map_err(|error| closed(error.to_string()))?;
    let called = called.reached(&outer)?;
    let mut reader = FrameReader::new(&outer, READY_BYTES_MAX);
    if let Err(error) = shake_hands(&mut reader, "DEALER", &[], "ROUTER").await {
        let reason = CutReason::from(error);
        violation_log.ended(called.ip(), called.port(), &reason);
        return Err(closed(reason.to_string()));
    }

    let outer_ahead = reader.into_buffer();
    let socket = sockets.dealer().await.map_err(closed)?;
    let (number, queue) = socket.connection();
    let flow = Flow::new(peer.clone());
    let streams = Streams { outer, outer_ahead, behind: socket.mux.channel(number) };
    let flow_here = flow.clone();
    let limits = limits.clone();
    let connection =
        Connection { flow: flow_here, place: None, peer: called, port: called.port(), limits };

    let standing = socket.clone();
    let needed = flow.clone();
    let violation_log = violation_log.clone();
    tokio::spawn(async move {
        relay(streams, connection, violation_log).await;
        // The last messages are on their way through the socket.
        needed.dropped().await;
        drop(standing);
    });

    let guard = Arc::new(LinkGuard(flow.clone()));
    Ok(Link {
        sender: Box::new(DealtSender { flow: flow.clone(), number, socket, _guard: guard.clone() }),
        receiver: Box::new(Inbox { flow, queue, _guard: guard }),
        peer,
    })
}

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
