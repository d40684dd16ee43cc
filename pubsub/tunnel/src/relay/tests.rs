//! Tests of the relay, between a tunnel in memory and masters on the in-memory network.

use super::*;
use crate::{End, Tunnel};
use bytes::Bytes;
use saltern_pubsub::memory::MemoryNetwork;
use saltern_wire::io::Transport;
use std::sync::Arc;
use tokio::sync::watch;

/// Starts a relay on `network`. Returns the host's transport, and the sender of the allowed
/// addresses.
fn start_relay(network: &MemoryNetwork) -> (TunnelTransport, watch::Sender<MasterAddresses>) {
    let (near, far) = tokio::io::duplex(4096);
    let (reader, writer) = tokio::io::split(near);
    let caller = Tunnel::new(reader, writer, End::Caller);
    let (reader, writer) = tokio::io::split(far);
    let host = Tunnel::new(reader, writer, End::Host);

    let (masters, receiver) = watch::channel(MasterAddresses {
        sessions: [Address::new("m1", 4506)].into(),
        fanouts: [Address::new("m1", 4505)].into(),
    });
    let transport = Arc::new(network.host("caller"));
    tokio::spawn(async move { serve(&caller, transport, receiver).await });
    (TunnelTransport::new(host), masters)
}

#[tokio::test]
async fn a_session_carries_messages_in_both_directions_until_the_master_closes_it() {
    let network = MemoryNetwork::new();
    let address = Address::new("m1", 4506);
    let mut listener = network.host("m1").listen(&address).await.unwrap();
    let (transport, _masters) = start_relay(&network);

    let mut link = transport.dial(&address).await.unwrap();
    link.sender.send(Bytes::from("hello")).await.unwrap();
    let mut served = listener.accept().await.unwrap();
    assert_eq!(served.receiver.recv().await.unwrap(), "hello");
    served.sender.send(Bytes::from("bye")).await.unwrap();
    assert_eq!(link.receiver.recv().await.unwrap(), "bye");

    drop(served);
    let error = link.receiver.recv().await.unwrap_err().to_string();
    assert!(error.ends_with("lost the master"), "{error}");
}

#[tokio::test]
async fn a_subscription_carries_broadcasts() {
    let network = MemoryNetwork::new();
    let address = Address::new("m1", 4505);
    let fanout = network.host("m1").fanout(&address).await.unwrap();
    let capability = Capability([7; 16]);
    fanout.admit(capability);
    let (transport, _masters) = start_relay(&network);

    let mut subscription = transport.subscribe(&address, capability).await.unwrap();
    let frame = Bytes::from(vec![1; 400 * 1024]);
    fanout.publish(frame.clone());

    assert_eq!(subscription.recv().await.unwrap(), frame);
}

#[tokio::test]
async fn a_host_reaches_only_the_current_masters() {
    let network = MemoryNetwork::new();
    let others = [Address::new("m1", 4511), Address::new("m2", 4506)];
    let _api = network.host("m1").listen(&others[0]).await.unwrap();
    let _new_master = network.host("m2").listen(&others[1]).await.unwrap();
    let (transport, masters) = start_relay(&network);

    for address in &others {
        let dialled = transport.dial(address).await.err();
        let subscribed = transport.subscribe(address, Capability([7; 16])).await.err();
        for error in [dialled, subscribed] {
            let error = error.expect("a refusal").to_string();
            assert!(error.ends_with("not the address of one of the cluster's masters"), "{error}");
        }
    }

    masters.send_modify(|masters| masters.sessions.extend([others[1].clone()]));
    assert!(transport.dial(&others[1]).await.is_ok());
}

#[tokio::test]
async fn the_host_learns_why_a_master_is_unreachable() {
    let (transport, _masters) = start_relay(&MemoryNetwork::new());

    let error = transport.dial(&Address::new("m1", 4506)).await.err().expect("nothing listens");

    assert!(error.to_string().contains("cannot reach the master"), "{error}");
}
