//! Tests of a minion that prefers QUIC, but cannot reach its master over UDP.

use crate::support::{any_port, connect_pair, lenient_limits, quic_transport, zmq_transport};
use saltern_pubsub::zmq::ConnectionLimits;
use saltern_wire::io::{Capability, Transport, TransportKind, TransportStatus};
use std::net::UdpSocket;
use std::time::Duration;

#[track_caller]
fn assert_fell_back(status: &TransportStatus, expected: &str) {
    let has_reason = status.fallback.as_ref().is_some_and(|reason| reason.contains(expected));
    assert!(status.kind == TransportKind::Zeromq && has_reason, "{status:?}");
}

#[tokio::test]
async fn a_minion_uses_tcp_until_its_master_accepts_quic() {
    let minion = quic_transport(lenient_limits());
    let mut listener = zmq_transport(lenient_limits()).listen(&any_port()).await.expect("listen");
    let address = listener.address();
    connect_pair(&minion, &mut *listener).await;
    assert_fell_back(&minion.status(&address), "is closed for UDP; set `quic: true`");

    drop(listener);
    let mut listener = quic_transport(lenient_limits()).listen(&address).await.expect("listen");
    connect_pair(&minion, &mut *listener).await;
    assert_eq!(
        minion.status(&address),
        TransportStatus { kind: TransportKind::Quic, fallback: None }
    );
}

#[tokio::test]
async fn a_minion_subscribes_over_tcp_if_udp_is_dropped_in_silence() {
    let fanout = zmq_transport(lenient_limits()).fanout(&any_port()).await.expect("bind");
    let address = fanout.address();
    let _black_hole = UdpSocket::bind(address.to_string()).expect("a free UDP port");
    let capability = Capability([1; 16]);
    fanout.admit(capability);

    let limits =
        ConnectionLimits { handshake_timeout: Duration::from_secs(10), ..lenient_limits() };
    let minion = quic_transport(limits);
    let mut subscription = minion.subscribe(&address, capability).await.expect("subscribe");
    fanout.publish("job".into());
    assert_eq!(subscription.recv().await.expect("a frame"), "job");
    assert_fell_back(&minion.status(&address), "does not answer over UDP");
}

#[tokio::test]
async fn a_master_does_not_fall_back_if_its_udp_port_is_taken() {
    let address =
        zmq_transport(lenient_limits()).listen(&any_port()).await.expect("listen").address();

    // If this fails, another process has taken the port, which serves as well.
    let _taken = UdpSocket::bind(address.to_string());
    let error = quic_transport(lenient_limits()).listen(&address).await.err().expect("an error");
    assert!(error.to_string().contains("cannot bind the UDP port for QUIC"), "{error}");
}
