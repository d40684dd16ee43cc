//! The zeromq sockets of the dialling side: one DEALER for all of its sessions, and one SUB for all
//! of its subscriptions.
//!
//! A minion has three connections, and a swarm of simulated minions has thousands in one process.
//! As on a master, the connections have ids and share one stream to their socket ([`super::mux`]),
//! so messages for many connections are read and written in batches.
//!
//! A socket is opened for the first connection that needs it. It closes once the transport and the
//! socket's last connection are gone. If a socket fails, its connections end, and the next
//! connection gets a new socket. Each connection's flow-control window bounds the data queued for
//! it.

use super::frame::{READY_BYTES_MAX, control_message};
use super::mux::{Mux, MuxConnectionId, detach_from_buffer};
use super::private_socket::{self, PrivateDirectory};
use super::relay::{CLOSED, OPENED};
use super::stream::{FrameReader, write_all};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared as Awaited};
use saltern_system::lock::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::io::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use zeromq::{DealerSendHalf, DealerSocket, Socket, SocketRecv, SocketSend, SubSocket, ZmqMessage};

/// The queues of incoming messages for all connections of one socket, by connection id.
#[derive(Default)]
struct Inboxes(Mutex<HashMap<MuxConnectionId, mpsc::UnboundedSender<Bytes>>>);

impl Inboxes {
    fn lock(&self) -> MutexGuard<'_, HashMap<MuxConnectionId, mpsc::UnboundedSender<Bytes>>> {
        self.0.lock()
    }

    /// Dispatches one message that arrived on the shared ZeroMQ socket. `frames` is a connection id
    /// followed by either a payload for that connection's queue, or a control message that closes
    /// the connection.
    fn deliver(&self, frames: &[Bytes]) {
        let parse_id =
            |frame: &Bytes| frame.as_ref().try_into().ok().map(MuxConnectionId::from_be_bytes);
        match frames {
            [id_frame, message] => {
                let Some(id) = parse_id(id_frame) else { return };
                let inbox = self.lock().get(&id).cloned();
                if let Some(inbox) = inbox {
                    // Messages for a dropped link are discarded.
                    let _ = inbox.send(detach_from_buffer(message));
                }
            }
            [id_frame, _, code] if **code == [CLOSED] => {
                let Some(id) = parse_id(id_frame) else { return };
                let removed = self.lock().remove(&id);
                drop(removed);
            }
            _ => {}
        }
    }
}

/// A DEALER or SUB socket that all outgoing connections of a transport share. `S` is the socket's
/// sending half, or `()` for SUB.
pub(super) struct SharedSocket<S> {
    /// The unix stream that carries the messages of all TCP connections to and from this socket.
    pub(super) mux: Mux,
    sender: S,
    next_connection_id: AtomicU64,
    inboxes: Arc<Inboxes>,
    _stop_on_drop: DropGuard,
}

impl<S> SharedSocket<S> {
    /// Wraps the two halves of a ZeroMQ socket. `mux` is the stream that carries all connections'
    /// messages to that socket.
    ///
    /// Spawns a task that dispatches the messages from `receiver` until the returned value is
    /// dropped or `mux` closes.
    fn new(mux: Mux, sender: S, receiver: impl SocketRecv + Send + 'static) -> Arc<Self> {
        let stop = CancellationToken::new();
        let inboxes = Arc::new(Inboxes::default());
        let close_guard = CloseConnectionsOnDrop {
            inboxes: inboxes.clone(),
            mux_closed: mux.closed_token().clone(),
        };
        tokio::spawn(receive_loop(receiver, close_guard, stop.clone()));
        Arc::new(Self {
            mux,
            sender,
            next_connection_id: AtomicU64::new(0),
            inboxes,
            _stop_on_drop: stop.drop_guard(),
        })
    }

    /// Registers a new connection. Returns its id and the queue of its incoming messages.
    pub(super) fn register_connection(&self) -> (MuxConnectionId, mpsc::UnboundedReceiver<Bytes>) {
        let connection_id = self.next_connection_id.fetch_add(1, Relaxed);
        let (inbox, queue) = mpsc::unbounded_channel();
        let mut inboxes = self.inboxes.lock();

        // If the mux has already closed, the sender is dropped, which closes the new queue.
        if !self.mux.closed_token().is_cancelled() {
            inboxes.insert(connection_id, inbox);
        }

        drop(inboxes);
        (connection_id, queue)
    }
}

/// A guard that closes all connections of a socket when the socket's receive task ends, even if the
/// task panics or is aborted.
struct CloseConnectionsOnDrop {
    inboxes: Arc<Inboxes>,
    mux_closed: CancellationToken,
}

impl Drop for CloseConnectionsOnDrop {
    fn drop(&mut self) {
        // Later connections find the mux closed.
        self.mux_closed.cancel();
        self.inboxes.lock().clear();
    }
}

/// Passes each message from the ZeroMQ socket to its connection's queue, until `stop` is cancelled,
/// or the socket fails or loses the stream that feeds it.
async fn receive_loop(
    mut receiver: impl SocketRecv,
    close_guard: CloseConnectionsOnDrop,
    stop: CancellationToken,
) {
    loop {
        let message = tokio::select! {
            message = receiver.recv() => message,
            () = stop.cancelled() => return,
            () = close_guard.mux_closed.cancelled() => return,
        };
        match message {
            Ok(message) => close_guard.inboxes.deliver(&message.into_vec()),
            Err(error) => {
                tracing::error!(%error, "cannot receive from an internal ZeroMQ socket; closing \
                                         the connections to masters that use it and reconnecting, \
                                         so no action is needed unless this repeats");
                return;
            }
        }
    }
}

/// A queue to the task that owns the sending half of the ZeroMQ DEALER socket. The sessions'
/// flow-control windows bound the queue.
///
/// An async lock around the socket would not work. Load tests run many minions in one process and
/// stop polling some of them, and a lock that passed to such a minion would never be released.
pub(super) struct DealerSendQueue(mpsc::UnboundedSender<ZmqMessage>);

impl DealerSendQueue {
    /// Spawns the task that sends queued messages on `socket`. The task cancels `mux_closed` when
    /// it ends.
    fn new(mut socket: DealerSendHalf, mux_closed: CancellationToken) -> Self {
        let (queue, mut waiting) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let _close_on_exit = mux_closed.drop_guard();
            while let Some(message) = waiting.recv().await {
                if let Err(error) = socket.send(message).await {
                    tracing::debug!(%error, "cannot send to the internal ZeroMQ session socket; \
                                             closing its connections");
                    return;
                }
            }
        });
        Self(queue)
    }
}

impl SharedSocket<DealerSendQueue> {
    /// Queues `message` for the given connection. Returns `false` if the socket has closed.
    pub(super) fn send(&self, connection_id: MuxConnectionId, message: Bytes) -> bool {
        let mut addressed = ZmqMessage::from(Bytes::copy_from_slice(&connection_id.to_be_bytes()));
        addressed.push_back(message);
        self.sender.0.send(addressed).is_ok()
    }
}

/// A cloneable future that yields an open socket or an error message. A separate task opens the
/// socket, because the caller may stop polling the future or drop it.
type SocketFuture<S> = Awaited<BoxFuture<'static, Result<Arc<SharedSocket<S>>, String>>>;

/// A socket that is opened when it is needed.
type LazySocket<S> = Mutex<Option<SocketFuture<S>>>;

/// The DEALER and SUB sockets for one transport's outgoing connections. Each is opened on first
/// use.
pub(super) struct ClientSockets {
    dir: Arc<PrivateDirectory>,
    dealer: LazySocket<DealerSendQueue>,
    subscriber: LazySocket<()>,
}

impl ClientSockets {
    /// Creates the set of client sockets without opening any yet. They will be bound in `dir`.
    pub(super) fn new(dir: Arc<PrivateDirectory>) -> Self {
        Self { dir, dealer: LazySocket::default(), subscriber: LazySocket::default() }
    }

    /// Returns the DEALER socket for sessions, and opens it if necessary. Fails if it cannot be
    /// opened.
    pub(super) async fn dealer(&self) -> Result<Arc<SharedSocket<DealerSendQueue>>, String> {
        get_or_open(&self.dealer, || open_dealer(self.dir.clone())).await
    }

    /// Returns the SUB socket for subscriptions, and opens it if necessary. Fails if it cannot be
    /// opened.
    pub(super) async fn subscriber(&self) -> Result<Arc<SharedSocket<()>>, String> {
        get_or_open(&self.subscriber, || open_subscriber(self.dir.clone())).await
    }
}

/// Returns a future for the socket in `slot`. Calls `open` for a new socket if the slot is empty,
/// or if its socket failed to open or has closed.
fn get_or_open<S, F>(slot: &LazySocket<S>, open: impl FnOnce() -> F) -> SocketFuture<S>
where
    S: Send + Sync + 'static,
    F: Future<Output = std::io::Result<Arc<SharedSocket<S>>>> + Send + 'static,
{
    let mut slot = slot.lock();
    let is_unusable = |opened: &Result<Arc<SharedSocket<S>>, _>| {
        opened.as_ref().map_or(true, |socket| socket.mux.closed_token().is_cancelled())
    };
    match &*slot {
        Some(opening) if !opening.peek().is_some_and(is_unusable) => opening.clone(),
        _ => {
            let task = tokio::spawn(open());
            let opening = async move {
                task.await.map_err(Error::other).flatten().map_err(|error| error.to_string())
            };
            slot.insert(opening.boxed().shared()).clone()
        }
    }
}

/// Binds a ZeroMQ DEALER socket in `dir`, and connects the unix stream over which the messages of
/// all sessions reach it.
async fn open_dealer(
    dir: Arc<PrivateDirectory>,
) -> std::io::Result<Arc<SharedSocket<DealerSendQueue>>> {
    let (private_listener, path) = dir.listen()?;
    let mut socket = DealerSocket::new();
    socket.bind_listener(private_listener).await.map_err(Error::other)?;
    let (stream, read_ahead) =
        private_socket::connect(&path, "ROUTER", &[], "DEALER").await.map_err(Error::other)?;

    // Pass one message through, to be sure that the socket has accepted the connection before it
    // stops listening.
    write_all(&stream, &mut control_message(OPENED)).await.map_err(Error::other)?;
    socket.recv().await.map_err(Error::other)?;
    socket.unbind_all().await;
    let mux = Mux::new(stream, read_ahead);
    let (sender, receiver) = socket.split();
    let dealer = DealerSendQueue::new(sender, mux.closed_token().clone());
    Ok(SharedSocket::new(mux, dealer, receiver))
}

/// Binds a ZeroMQ SUB socket in `dir`, and connects the unix stream over which the messages of all
/// subscriptions reach it.
async fn open_subscriber(dir: Arc<PrivateDirectory>) -> std::io::Result<Arc<SharedSocket<()>>> {
    let (private_listener, path) = dir.listen()?;
    let mut socket = SubSocket::new();
    socket.subscribe("").await.map_err(Error::other)?;
    socket.bind_listener(private_listener).await.map_err(Error::other)?;
    let (stream, read_ahead) =
        private_socket::connect(&path, "PUB", &[], "SUB").await.map_err(Error::other)?;

    // The SUB's subscription message shows that it has accepted the connection. That message is not
    // forwarded.
    let mut reader = FrameReader::resume(&stream, read_ahead, READY_BYTES_MAX);
    reader.next().await.map_err(Error::other)?;
    let read_ahead = reader.into_buffer();
    socket.unbind_all().await;
    let mux = Mux::new(stream, read_ahead);
    Ok(SharedSocket::new(mux, (), socket))
}

#[cfg(test)]
mod tests {
    use super::super::frame::encode_message;
    use super::*;
    use std::time::Duration;

    /// Returns the next message from `queue`, or `None` if the queue is closed. Panics after 20
    /// seconds.
    async fn next(queue: &mut mpsc::UnboundedReceiver<Bytes>) -> Option<Bytes> {
        tokio::time::timeout(Duration::from_secs(20), queue.recv()).await.expect("no timeout")
    }

    #[tokio::test]
    async fn each_connection_gets_its_own_messages_until_its_end() {
        let sockets =
            ClientSockets::new(Arc::new(PrivateDirectory::create().expect("a directory")));
        let socket = sockets.subscriber().await.expect("a socket");
        assert!(Arc::ptr_eq(&socket, &sockets.subscriber().await.expect("the same")));

        let (one, mut first) = socket.register_connection();
        let (other, mut second) = socket.register_connection();
        for (connection_id, body) in [(one, "a"), (other, "b"), (one, "c")] {
            socket
                .mux
                .sender(connection_id)
                .send(encode_message(body.as_bytes()))
                .expect("the stream is open");
        }

        socket.mux.sender(one).send(control_message(CLOSED)).expect("the stream is open");
        socket.mux.sender(one).send(encode_message(b"late")).expect("the stream is open");
        assert_eq!(next(&mut first).await.as_deref(), Some(b"a".as_slice()));
        assert_eq!(next(&mut first).await.as_deref(), Some(b"c".as_slice()));
        assert_eq!(next(&mut first).await, None, "nothing comes after its end");
        assert_eq!(
            next(&mut second).await.as_deref(),
            Some(b"b".as_slice()),
            "the other connection stays open"
        );
    }

    #[tokio::test]
    async fn a_closed_socket_ends_its_connections_and_is_replaced() {
        let sockets =
            ClientSockets::new(Arc::new(PrivateDirectory::create().expect("a directory")));
        let socket = sockets.dealer().await.expect("a socket");
        let (_, mut queue) = socket.register_connection();
        socket.mux.closed_token().cancel();
        assert_eq!(next(&mut queue).await, None);

        let (_, mut late) = socket.register_connection();
        assert_eq!(next(&mut late).await, None, "a connection on a closed socket ends at once");
        let new = sockets.dealer().await.expect("a new one");
        assert!(!Arc::ptr_eq(&socket, &new) && !new.mux.closed_token().is_cancelled());
    }
}
