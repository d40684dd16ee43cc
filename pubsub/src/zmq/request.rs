//! Sessions (4506), the master's side: one ROUTER behind the ZMTP proxy.
//!
//! The ZMTP proxy gives every connection a number, which stands in front of each message between
//! ZMTP proxy and ROUTER ([`super::mux`]): one TCP connection is one number is one [`Link`]; none
//! is ever used again. A control message from the ZMTP proxy opens and closes it.

use super::frame::READY_BYTES_MAX;
use super::inner::{self, PrivateDirectory};
use super::limiter::{ConnectionLimiter, Permit};
use super::limits::ConnectionLimits;
use super::mux::{Mux, Number, own};
use super::proxy;
use super::relay::{CLOSED, Connection, Flow, Inbox, LinkGuard, OPENED, Streams, relay};
use super::stream::{FrameReader, shake_hands};
use super::violation::{CutReason, ViolationLog};
use bytes::Bytes;
use parking_lot::Mutex;
use saltern_wire::io::{Address, Link, LinkSender, Listener, TransportError};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use zeromq::{
    RouterRecvHalf, RouterSendHalf, RouterSocket, Socket, SocketRecv, SocketSend, ZmqMessage,
};

/// Identity of the ZMTP proxy at the ROUTER.
const PROXY: &[u8] = b"gate";

/// The address of a connection as the ROUTER sees it: the ZMTP proxy, and the connection's number.
#[derive(Clone)]
struct RoutingId {
    proxy: Bytes,
    number: Bytes,
}

fn number(frame: &[u8]) -> Option<Number> {
    Some(u64::from_be_bytes(frame.try_into().ok()?))
}

/// What the ZMTP proxy of one port needs for each connection.
struct Entrance {
    /// Kept for as long as the ROUTER is bound in it.
    _dir: Arc<PrivateDirectory>,
    mux: Mux,
    limits: ConnectionLimits,
    violation_log: ViolationLog,
    port: u16,
    numbers: AtomicU64,
    /// Connections that are through the ZMTP proxy and not yet seen by the ROUTER's loop.
    arriving: Mutex<BTreeMap<Number, Arc<Flow>>>,
}

impl Entrance {
    /// One connection, from accept to end.
    async fn serve(self: Arc<Self>, outer: TcpStream, peer: SocketAddr, place: Permit) {
        let number = self.numbers.fetch_add(1, Relaxed);
        let within = self.limits.handshake_timeout;
        let cut = place.cut();
        let ready = tokio::select! {
            ready = tokio::time::timeout(within, self.admit(outer, number)) => {
                ready.unwrap_or(Err(CutReason::TimedOut(within.as_millis())))
            }
            () = cut.cancelled() => Err(CutReason::Crowded),
        };

        let streams = match ready {
            Ok(streams) => streams,
            Err(reason) => {
                self.violation_log.ended(peer.ip(), self.port, &reason);
                tracing::debug!(%peer, %reason, "a session connection was refused");
                return;
            }
        };

        let flow = Flow::new(peer.to_string());
        self.arriving.lock().insert(number, flow.clone());
        let port = self.port;
        let limits = self.limits.clone();
        let connection = Connection { flow, place: Some(place), peer, port, limits };
        relay(streams, connection, self.violation_log.clone()).await;
        self.arriving.lock().remove(&number);
    }

    /// The stranger's handshake.
    async fn admit(&self, outer: TcpStream, number: Number) -> Result<Streams, CutReason> {
        proxy::tune(&outer, &self.limits.congestion)
            .map_err(|error| CutReason::Failed(error.into()))?;
        proxy::limit_unsent(&outer).map_err(|error| CutReason::Failed(error.into()))?;
        let mut reader = FrameReader::new(&outer, READY_BYTES_MAX);
        shake_hands(&mut reader, "ROUTER", &[], "DEALER").await?;
        let outer_ahead = reader.into_buffer();
        Ok(Streams { outer, outer_ahead, behind: self.mux.channel(number) })
    }
}

/// The master's port for sessions.
struct SessionListener {
    address: Address,
    links: mpsc::Receiver<Link>,
    port: std::net::TcpListener,
    /// Ends accepting. The tasks that serve open links end with these.
    _closing: DropGuard,
}

#[async_trait::async_trait]
impl Listener for SessionListener {
    async fn accept(&mut self) -> Result<Link, TransportError> {
        let gone = || TransportError::Closed {
            peer: self.address.to_string(),
            cause: "the listener is gone".into(),
        };
        self.links.recv().await.ok_or_else(gone)
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}

impl Drop for SessionListener {
    fn drop(&mut self) {
        proxy::close_port(&self.port);
    }
}

/// Opens the port. Runs on the caller's runtime.
pub(super) async fn listen(
    bind: &Address,
    limits: ConnectionLimits,
    violation_log: ViolationLog,
    dir: Arc<PrivateDirectory>,
) -> Result<Box<dyn Listener>, TransportError> {
    let refuse = |source| TransportError::Address { address: bind.clone(), source };
    let (port, address) = proxy::bind(bind).await?;
    let listener = TcpListener::from_std(port.try_clone().map_err(refuse)?).map_err(refuse)?;
    let (private, router) = dir.listen().map_err(refuse)?;
    let mut socket = RouterSocket::new();
    socket
        .bind_listener(private)
        .await
        .map_err(|error| refuse(std::io::Error::other(error.to_string())))?;

    // It ends with the ROUTER, which ends with its last link.
    let entered = inner::enter(&router, "DEALER", PROXY, "ROUTER").await;
    let (stream, ahead) =
        entered.map_err(|error| refuse(std::io::Error::other(error.to_string())))?;
    let mux = Mux::new(stream, ahead);
    let closing = CancellationToken::new();
    let (accepted, links) = mpsc::channel(limits.connections_max.clamp(1, 1 << 16));
    let limiter = ConnectionLimiter::new(limits.clone(), violation_log.clone(), address.port());

    let entrance = Arc::new(Entrance {
        _dir: dir,
        mux,
        limits,
        violation_log,
        port: address.port(),
        numbers: AtomicU64::new(0),
        arriving: Mutex::default(),
    });

    let (sender, receiver) = socket.split();
    tokio::spawn(route(sender, receiver, entrance.clone(), accepted, closing.clone()));
    let serving = closing.clone();
    tokio::spawn(proxy::accept(listener, limiter, closing.clone(), move |outer, peer, place| {
        tokio::spawn(entrance.clone().serve(outer, peer, place));
    }));
    Ok(Box::new(SessionListener { address, links, port, _closing: serving.drop_guard() }))
}

/// The ROUTER's loop: opens and closes links, and gives each its messages. Ends with the last link
/// after `closing`.
async fn route(
    sender: RouterSendHalf,
    mut receiver: RouterRecvHalf,
    entrance: Arc<Entrance>,
    accepted: mpsc::Sender<Link>,
    closing: CancellationToken,
) {
    let mut links: BTreeMap<Number, mpsc::UnboundedSender<Bytes>> = BTreeMap::new();
    loop {
        if closing.is_cancelled() && links.is_empty() {
            return;
        }

        let message = tokio::select! {
            message = receiver.recv() => message,
            () = closing.cancelled(), if links.is_empty() => return,
        };

        let frames = match message {
            Ok(message) => message.into_vec(),
            Err(error) => {
                tracing::error!(%error, "the session socket failed");
                return;
            }
        };

        match frames.as_slice() {
            [_, from, body] => {
                let link = number(from).and_then(|number| links.get(&number));
                // A link whose receiver is dropped is about to be closed; its messages are
                // discarded.
                let _ = link.map(|link| link.send(own(body)));
            }
            [proxy, from, _, sign] => {
                let Some(number) = number(from) else { continue };
                if **sign == [OPENED] {
                    let Some(flow) = entrance.arriving.lock().remove(&number) else { continue };
                    let (messages, queue) = mpsc::unbounded_channel();
                    let link = routed_link(
                        flow,
                        RoutingId { proxy: proxy.clone(), number: from.clone() },
                        sender.clone(),
                        queue,
                    );

                    if accepted.try_send(link).is_ok() {
                        links.insert(number, messages);
                    }
                } else if **sign == [CLOSED] {
                    links.remove(&number);
                }
            }
            _ => tracing::error!(
                frames = frames.len(),
                "the session socket gave a message of a wrong shape"
            ),
        }
    }
}

/// The master's end of a link.
fn routed_link(
    flow: Arc<Flow>,
    routing_id: RoutingId,
    router: RouterSendHalf,
    queue: mpsc::UnboundedReceiver<Bytes>,
) -> Link {
    let guard = Arc::new(LinkGuard(flow.clone()));
    Link {
        sender: Box::new(RoutedSender {
            flow: flow.clone(),
            routing_id,
            router,
            _guard: guard.clone(),
        }),
        receiver: Box::new(Inbox { flow: flow.clone(), queue, _guard: guard }),
        peer: flow.peer.clone(),
    }
}

struct RoutedSender {
    flow: Arc<Flow>,
    routing_id: RoutingId,
    router: RouterSendHalf,
    _guard: Arc<LinkGuard>,
}

#[async_trait::async_trait]
impl LinkSender for RoutedSender {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        self.flow.reserve(message.len()).await?;
        let mut addressed = ZmqMessage::from(self.routing_id.proxy.clone());
        addressed.push_back(self.routing_id.number.clone());
        addressed.push_back(message);
        self.router.send(addressed).await.map_err(|_| self.flow.closed())
    }
}
