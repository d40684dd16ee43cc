//! The sockets of the dialling side: one DEALER for all its sessions, and one SUB for all its
//! subscriptions.
//!
//! A minion has three connections, and a swarm thousands in one process. They are numbered as a
//! master's are, and share one stream to their socket ([`super::mux`]): what comes for many at one
//! time is read and written at once.
//!
//! **Invariants.** A socket is opened for the first connection that needs it, and ends with the
//! transport and its last connection. One that broke ends its connections; the next one gets a new
//! socket. What waits for a connection is bounded by its own window.

use super::frame::{READY_BYTES_MAX, control};
use super::inner::{self, PrivateDirectory};
use super::mux::{Mux, Number, own};
use super::relay::{CLOSED, OPENED};
use super::stream::{FrameReader, write_all};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared as Awaited};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::io::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use zeromq::{DealerSendHalf, DealerSocket, Socket, SocketRecv, SocketSend, SubSocket, ZmqMessage};

/// Who waits for the messages of each connection.
#[derive(Default)]
struct Inboxes(Mutex<HashMap<Number, mpsc::UnboundedSender<Bytes>>>);

impl Inboxes {
    fn lock(&self) -> MutexGuard<'_, HashMap<Number, mpsc::UnboundedSender<Bytes>>> {
        self.0.lock()
    }

    /// Hands over what the ZMTP proxy says: a connection's number, and its message or the sign that
    /// nothing more will come.
    fn deliver(&self, frames: &[Bytes]) {
        let number = |frame: &Bytes| frame.as_ref().try_into().ok().map(Number::from_be_bytes);
        match frames {
            [from, message] => {
                if let Some(inbox) =
                    number(from).and_then(|number| self.lock().get(&number).cloned())
                {
                    // Messages for a dropped link are discarded.
                    let _ = inbox.send(own(message));
                }
            }
            [from, _, sign] if **sign == [CLOSED] => {
                number(from).and_then(|number| self.lock().remove(&number));
            }
            _ => {}
        }
    }
}

/// A socket, and the connections that use it.
pub(super) struct Shared<S> {
    /// The stream to it.
    pub(super) mux: Mux,
    sender: S,
    numbers: AtomicU64,
    inboxes: Arc<Inboxes>,
    _end: DropGuard,
}

impl<S> Shared<S> {
    /// Serves `receiver`, to which `mux` leads, until this is dropped or the mux ends.
    fn new(mux: Mux, sender: S, receiver: impl SocketRecv + Send + 'static) -> Arc<Self> {
        let end = CancellationToken::new();
        let inboxes = Arc::new(Inboxes::default());
        let served = Served { inboxes: inboxes.clone(), over: mux.over().clone() };
        tokio::spawn(serve(receiver, served, end.clone()));
        Arc::new(Self { mux, sender, numbers: AtomicU64::new(0), inboxes, _end: end.drop_guard() })
    }

    /// A new connection, and what will come for it.
    pub(super) fn connection(&self) -> (Number, mpsc::UnboundedReceiver<Bytes>) {
        let number = self.numbers.fetch_add(1, Relaxed);
        let (inbox, queue) = mpsc::unbounded_channel();
        let mut inboxes = self.inboxes.lock();

        // One that comes after the end is over at once.
        if !self.mux.over().is_cancelled() {
            inboxes.insert(number, inbox);
        }

        drop(inboxes);
        (number, queue)
    }
}

/// Tells all connections that a socket is not served any more, also if its task ends in another way
/// than by returning.
struct Served {
    inboxes: Arc<Inboxes>,
    over: CancellationToken,
}

impl Drop for Served {
    fn drop(&mut self) {
        // Later connections find the mux closed.
        self.over.cancel();
        self.inboxes.lock().clear();
    }
}

async fn serve(mut receiver: impl SocketRecv, served: Served, end: CancellationToken) {
    loop {
        let message = tokio::select! {
            message = receiver.recv() => message,
            () = end.cancelled() => return,
            () = served.over.cancelled() => return,
        };
        match message {
            Ok(message) => served.inboxes.deliver(&message.into_vec()),
            Err(error) => return tracing::error!(%error, "a socket failed"),
        }
    }
}

/// A queue to the task that owns the DEALER's sending half. A lock would pass to the next waiter,
/// and a swarm's frozen minion would never release it. The windows of the sessions bound the queue.
pub(super) struct Dealer(mpsc::UnboundedSender<ZmqMessage>);

impl Dealer {
    fn new(mut socket: DealerSendHalf, over: CancellationToken) -> Self {
        let (queue, mut waiting) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let _over = over.drop_guard();
            while let Some(message) = waiting.recv().await {
                if let Err(error) = socket.send(message).await {
                    return tracing::debug!(%error, "the session socket takes nothing more");
                }
            }
        });
        Self(queue)
    }
}

impl Shared<Dealer> {
    /// Sends `message` to the connection `number`; false if the socket is over.
    pub(super) fn send(&self, number: Number, message: Bytes) -> bool {
        let mut addressed = ZmqMessage::from(Bytes::copy_from_slice(&number.to_be_bytes()));
        addressed.push_back(message);
        self.sender.0.send(addressed).is_ok()
    }
}

/// A socket, or why there is none. Opened by a task of its own: the caller may be frozen or give
/// up.
type Opening<S> = Awaited<BoxFuture<'static, Result<Arc<Shared<S>>, String>>>;

/// A socket that is opened when it is needed.
type LazySocket<S> = Mutex<Option<Opening<S>>>;

/// The sockets of one transport.
pub(super) struct Sockets {
    dir: Arc<PrivateDirectory>,
    dealer: LazySocket<Dealer>,
    subscriber: LazySocket<()>,
}

impl Sockets {
    /// None yet; they will be bound in `dir`.
    pub(super) fn new(dir: Arc<PrivateDirectory>) -> Self {
        Self { dir, dealer: LazySocket::default(), subscriber: LazySocket::default() }
    }

    /// The DEALER.
    pub(super) async fn dealer(&self) -> Result<Arc<Shared<Dealer>>, String> {
        get_or_open(&self.dealer, || open_dealer(self.dir.clone())).await
    }

    /// The SUB.
    pub(super) async fn subscriber(&self) -> Result<Arc<Shared<()>>, String> {
        get_or_open(&self.subscriber, || open_subscriber(self.dir.clone())).await
    }
}

fn get_or_open<S, F>(place: &LazySocket<S>, open: impl FnOnce() -> F) -> Opening<S>
where
    S: Send + Sync + 'static,
    F: Future<Output = std::io::Result<Arc<Shared<S>>>> + Send + 'static,
{
    let mut place = place.lock();
    let is_over = |opened: &Result<Arc<Shared<S>>, _>| {
        opened.as_ref().map_or(true, |socket| socket.mux.over().is_cancelled())
    };
    match &*place {
        Some(opening) if !opening.peek().is_some_and(is_over) => opening.clone(),
        _ => {
            let task = tokio::spawn(open());
            let opening = async move {
                task.await.map_err(Error::other).flatten().map_err(|error| error.to_string())
            };
            place.insert(opening.boxed().shared()).clone()
        }
    }
}

async fn open_dealer(dir: Arc<PrivateDirectory>) -> std::io::Result<Arc<Shared<Dealer>>> {
    let (private, path) = dir.listen()?;
    let mut socket = DealerSocket::new();
    socket.bind_listener(private).await.map_err(Error::other)?;
    let (stream, ahead) =
        inner::enter(&path, "ROUTER", &[], "DEALER").await.map_err(Error::other)?;

    // A message that comes through shows that the socket has taken the connection.
    write_all(&stream, &mut control(OPENED)).await.map_err(Error::other)?;
    socket.recv().await.map_err(Error::other)?;
    socket.unbind_all().await;
    let mux = Mux::new(stream, ahead);
    let (sender, receiver) = socket.split();
    let dealer = Dealer::new(sender, mux.over().clone());
    Ok(Shared::new(mux, dealer, receiver))
}

async fn open_subscriber(dir: Arc<PrivateDirectory>) -> std::io::Result<Arc<Shared<()>>> {
    let (private, path) = dir.listen()?;
    let mut socket = SubSocket::new();
    socket.subscribe("").await.map_err(Error::other)?;
    socket.bind_listener(private).await.map_err(Error::other)?;
    let (stream, ahead) = inner::enter(&path, "PUB", &[], "SUB").await.map_err(Error::other)?;

    // Its subscription shows that the socket has taken the connection; it goes no further than
    // this.
    let mut reader = FrameReader::resume(&stream, ahead, READY_BYTES_MAX);
    reader.next().await.map_err(Error::other)?;
    let ahead = reader.into_buffer();
    socket.unbind_all().await;
    let mux = Mux::new(stream, ahead);
    Ok(Shared::new(mux, (), socket))
}

#[cfg(test)]
mod tests {
    use super::super::frame::message;
    use super::*;
    use std::time::Duration;

    /// What comes next, which must not take for ever.
    async fn next(queue: &mut mpsc::UnboundedReceiver<Bytes>) -> Option<Bytes> {
        tokio::time::timeout(Duration::from_secs(20), queue.recv()).await.expect("something comes")
    }

    #[tokio::test]
    async fn each_connection_gets_its_own_messages_until_its_end() {
        let sockets = Sockets::new(Arc::new(PrivateDirectory::make().expect("a directory")));
        let socket = sockets.subscriber().await.expect("a socket");
        assert!(Arc::ptr_eq(&socket, &sockets.subscriber().await.expect("the same")));

        let (one, mut first) = socket.connection();
        let (other, mut second) = socket.connection();
        for (number, body) in [(one, "a"), (other, "b"), (one, "c")] {
            socket.mux.sender(number).send(message(body.as_bytes())).expect("it is carried");
        }

        socket.mux.sender(one).send(control(CLOSED)).expect("it is carried");
        socket.mux.sender(one).send(message(b"late")).expect("it is carried");
        assert_eq!(next(&mut first).await.as_deref(), Some(b"a".as_slice()));
        assert_eq!(next(&mut first).await.as_deref(), Some(b"c".as_slice()));
        assert_eq!(next(&mut first).await, None, "nothing comes after its end");
        assert_eq!(
            next(&mut second).await.as_deref(),
            Some(b"b".as_slice()),
            "the other one goes on"
        );
    }

    #[tokio::test]
    async fn a_socket_that_is_over_ends_its_connections_and_gives_way_to_a_new_one() {
        let sockets = Sockets::new(Arc::new(PrivateDirectory::make().expect("a directory")));
        let socket = sockets.dealer().await.expect("a socket");
        let (_, mut queue) = socket.connection();
        socket.mux.over().cancel();
        assert_eq!(next(&mut queue).await, None);

        let (_, mut late) = socket.connection();
        assert_eq!(next(&mut late).await, None, "one that comes after the end is over at once");
        let new = sockets.dealer().await.expect("a new one");
        assert!(!Arc::ptr_eq(&socket, &new) && !new.mux.over().is_cancelled());
    }
}
