//! Makes the library panic while it handles a packet. No such packet is known for this version, so
//! the panics come from code that the library calls.

use crate::admission::limiter::ConnectionLimiter;
use crate::admission::limits::ConnectionLimits;
use crate::admission::violation::{ProxyCounters, ViolationLog};
use crate::quic::config::{self, MASTER_WINDOW_BYTES, ServerSettings};
use crate::quic::congestion::Factory;
use crate::quic::{QuicStream, connect, serve};
use bytes::BytesMut;
use quinn_proto::congestion::{Controller, ControllerFactory};
use saltern_system::panic::is_panic_caught;
use saltern_wait::Wait;
use std::io::IoSlice;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;
use tokio::sync::mpsc;

/// A source of congestion controllers that panics once after it has been armed.
#[derive(Default)]
struct Trap {
    is_armed: AtomicBool,
    /// Whether a panic hook would have let the process live.
    was_announced: AtomicBool,
}

impl ControllerFactory for Trap {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        self.was_announced.store(is_panic_caught(), Relaxed);
        assert!(!self.is_armed.swap(false, Relaxed), "a panic inside the library");
        Arc::new(Factory).build(now, mtu)
    }
}

struct Port {
    address: SocketAddr,
    accepted: mpsc::UnboundedReceiver<QuicStream>,
    counters: Arc<ProxyCounters>,
    trap: Arc<Trap>,
}

impl Port {
    fn open() -> Self {
        let trap = Arc::new(Trap::default());
        let mut transport = config::transport(MASTER_WINDOW_BYTES);
        transport.congestion_controller_factory(trap.clone());
        let mut settings = ServerSettings::generate().unwrap();
        Arc::make_mut(&mut settings.0).transport_config(Arc::new(transport));

        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let log = ViolationLog::default();
        let limiter =
            ConnectionLimiter::new(ConnectionLimits::default(), log.clone(), address.port());
        let (sender, accepted) = mpsc::unbounded_channel();
        let on_connection = move |stream, _, _| drop(sender.send(stream));
        serve(socket, settings, limiter, Default::default(), on_connection).unwrap();
        Self { address, accepted, counters: log.counters, trap }
    }

    /// Returns the minion's and the master's end of a new connection.
    async fn connect(&mut self) -> (QuicStream, QuicStream) {
        let minion = connect(self.address).await.unwrap();
        (minion, self.accepted.recv().await.unwrap())
    }
}

async fn assert_works((minion, master): &(QuicStream, QuicStream)) {
    minion.try_write(&[IoSlice::new(b"x")]).unwrap();
    master.readable().await.unwrap();
    assert_eq!(master.try_read(&mut BytesMut::with_capacity(8)).unwrap(), 1);
}

#[tokio::test]
async fn a_panic_on_a_first_packet_ends_the_connections_and_the_endpoint_starts_again() {
    let mut port = Port::open();
    let (minion, master) = port.connect().await;

    // The new endpoint answers the retransmission of the packet.
    port.trap.is_armed.store(true, Relaxed);
    assert_works(&port.connect().await).await;

    assert!(minion.readable().await.is_err() && master.readable().await.is_err());
    assert_eq!(port.counters.quic_panics.load(Relaxed), 1);
    assert!(port.trap.was_announced.load(Relaxed) && !is_panic_caught());
}

#[tokio::test]
async fn a_panic_in_one_connection_ends_only_that_connection() {
    let mut port = Port::open();
    let bystander = port.connect().await;
    let (minion, master) = port.connect().await;

    port.trap.is_armed.store(true, Relaxed);
    master.0.change(|quic, _| quic.path_changed(saltern_system::clock::instant()));

    assert!(master.readable().await.is_err() && minion.readable().await.is_err());
    Wait::here().assert(|| port.counters.quic_panics.load(Relaxed) == 1).await;
    assert_works(&bystander).await;
}
