//! Helpers that all tests of the suite share, including the list of transports to test.

use bytes::Bytes;
use saltern_pubsub::memory::MemoryNetwork;
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_wait::Wait;
use saltern_wire::io::{
    Address, Capability, Fanout, Link, LinkReceiver, Listener, Transport, TransportError,
    TransportKind,
};
use saltern_wire::limits::NOISE_MESSAGE_BYTES_MAX;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// The time after which a waiting test fails. Nothing on loopback takes this long, even on a busy
/// machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(90);

/// Returns the transports that must give the same guarantees, each with its name.
pub fn transports() -> [(&'static str, Arc<dyn Transport>); 4] {
    let quic = quic_transport(lenient_limits());
    let zmq = zmq_transport(lenient_limits());
    let over_quic = (quic.clone(), TransportKind::Quic);
    let over_tcp = (zmq.clone(), TransportKind::Zeromq);
    [
        ("memory", Arc::new(MemoryNetwork::new().host("127.0.0.1"))),
        ("zmq", Arc::new(zmq)),
        ("quic", Arc::new(Fleet::new(quic.clone(), vec![over_quic.clone()]))),
        ("mixed", Arc::new(Fleet::new(quic, vec![over_quic, over_tcp]))),
    ]
}

/// A master whose connections come from several minions in turn. Each connection must use the
/// protocol of its minion, so that a fallback to TCP cannot hide a fault in QUIC.
struct Fleet {
    master: ZmqTransport,
    minions: Vec<(ZmqTransport, TransportKind)>,
    turn: AtomicUsize,
}

impl Fleet {
    fn new(master: ZmqTransport, minions: Vec<(ZmqTransport, TransportKind)>) -> Self {
        Self { master, minions, turn: AtomicUsize::new(0) }
    }

    fn next_minion(&self) -> &(ZmqTransport, TransportKind) {
        &self.minions[self.turn.fetch_add(1, Relaxed) % self.minions.len()]
    }
}

#[async_trait::async_trait]
impl Transport for Fleet {
    async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
        let (minion, kind) = self.next_minion();
        minion.dial(address).await.inspect(|_| assert_eq!(minion.status(address).kind, *kind))
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn Listener>, TransportError> {
        self.master.listen(bind).await
    }

    async fn subscribe(
        &self,
        address: &Address,
        capability: Capability,
    ) -> Result<Box<dyn LinkReceiver>, TransportError> {
        let (minion, kind) = self.next_minion();
        let subscribed = minion.subscribe(address, capability).await;
        subscribed.inspect(|_| assert_eq!(minion.status(address).kind, *kind))
    }

    async fn fanout(&self, bind: &Address) -> Result<Arc<dyn Fanout>, TransportError> {
        self.master.fanout(bind).await
    }
}

/// Returns a transport that both accepts and prefers QUIC.
pub fn quic_transport(limits: ConnectionLimits) -> ZmqTransport {
    let mut transport = zmq_transport(limits);
    transport.accept_quic().expect("a certificate");
    transport.prefer_quic();
    transport
}

/// Returns limits for tests. Even a busy machine does not reach their timeouts, and links accept
/// full-size messages without a session handshake.
pub fn lenient_limits() -> ConnectionLimits {
    ConnectionLimits {
        connections_max: 1000,
        unauthenticated_frame_bytes_max: NOISE_MESSAGE_BYTES_MAX,
        handshake_timeout: TEST_TIMEOUT / 2,
        stall_timeout: TEST_TIMEOUT / 2,
        ..ConnectionLimits::default()
    }
}

pub fn zmq_transport(limits: ConnectionLimits) -> ZmqTransport {
    ZmqTransport::new(limits).expect("a private directory")
}

/// Returns a loopback address that binds to any free port.
pub fn any_port() -> Address {
    Address::new("127.0.0.1", 0)
}

/// Awaits `future` and returns its output. Panics with `what` in the message if that takes longer
/// than the test timeout.
pub async fn within_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TEST_TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("{what}: nothing came within {TEST_TIMEOUT:?}"),
    }
}

/// Polls `condition` until it is true, with tokio's clock paused so that timeouts fire without a
/// real wait.
pub async fn fast_forward(what: &str, condition: impl FnMut() -> bool) {
    tokio::time::pause();
    Wait::new(what).within(TEST_TIMEOUT).every(Duration::from_millis(5)).assert(condition).await;
    tokio::time::resume();
}

/// Opens a new link to `listener`, and returns the dialling end and the accepting end.
pub async fn connect_pair(transport: &dyn Transport, listener: &mut dyn Listener) -> (Link, Link) {
    let address = listener.address();
    let (ours, theirs) = within_timeout("connect", async {
        tokio::join!(transport.dial(&address), listener.accept())
    })
    .await;
    (ours.expect("dial"), theirs.expect("accept"))
}

/// Discards the remaining messages of `receiver`, and returns the error with which it ends.
pub async fn drain_until_error(receiver: &mut dyn LinkReceiver) -> TransportError {
    within_timeout("the end of a link", async {
        loop {
            if let Err(error) = receiver.recv().await {
                return error;
            }
        }
    })
    .await
}

/// Returns `len` bytes of test data, whose content depends on `number`.
pub fn test_bytes(number: usize, len: usize) -> Bytes {
    (0..len).map(|at| u8::try_from((at * 31 + number * 7) % 251).expect("below 251")).collect()
}
