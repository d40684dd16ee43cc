//! Tests of tunnels whose ends are connected in memory.

use crate::{End, STREAMS_MAX, Tunnel, TunnelError};
use futures::FutureExt;
use saltern_wire::codec::CodecError;
use tokio::io::{AsyncWriteExt, DuplexStream};

fn start(pipe: DuplexStream, end: End) -> Tunnel {
    let (reader, writer) = tokio::io::split(pipe);
    Tunnel::new(reader, writer, end)
}

/// Returns the caller's end and the host's end of a new tunnel.
fn pair() -> (Tunnel, Tunnel) {
    let (near, far) = tokio::io::duplex(4096);
    (start(near, End::Caller), start(far, End::Host))
}

/// Returns a data frame of yamux that opens the stream `id` with the message `x`.
fn opening_frame(id: u32) -> Vec<u8> {
    let flags_syn = [0, 0, 0, 1];
    [&flags_syn[..], &id.to_be_bytes(), &5_u32.to_be_bytes(), b"\0\0\0\x01x"].concat()
}

#[tokio::test]
async fn a_stream_that_is_not_read_does_not_hold_up_another() {
    let (caller, host) = pair();
    let mut large = caller.open().await.unwrap();
    let sending = tokio::spawn(async move { large.send_bytes(&vec![7; 2 << 20]).await });
    let mut unread = host.accept().await.unwrap();

    let mut small = host.open().await.unwrap();
    small.send_bytes(b"ping").await.unwrap();
    let mut accepted = caller.accept().await.unwrap();
    assert_eq!(accepted.receive_bytes(4).await.unwrap(), "ping");
    accepted.send_bytes(b"pong").await.unwrap();
    assert_eq!(small.receive_bytes(4).await.unwrap(), "pong");
    assert!(!sending.is_finished(), "the sender waits for the reader");

    assert!(unread.receive_bytes(2 << 20).await.unwrap() == vec![7; 2 << 20]);
    let ended = unread.receive_bytes(1).await.unwrap_err();
    assert_eq!(ended, TunnelError::Ended);
}

#[tokio::test]
async fn messages_that_were_sent_before_closing_arrive() {
    let (caller, host) = pair();
    let mut stream = host.open().await.unwrap();
    stream.send_bytes(&[1; 100_000]).await.unwrap();

    host.close().await;

    assert_eq!(caller.closed().await, TunnelError::Closed);
    let mut accepted = caller.accept().await.unwrap();
    assert_eq!(accepted.receive_bytes(100_000).await.unwrap().len(), 100_000);
    assert_eq!(accepted.receive_bytes(1).await, Err(TunnelError::Closed));
    assert_eq!(stream.receive_bytes(1).await, Err(TunnelError::Closed));
    assert!(caller.open().await.is_err());
}

#[tokio::test]
async fn the_last_message_arrives_although_the_other_end_no_longer_reads() {
    let (near, mut far) = tokio::io::duplex(4096);
    far.write_all(&opening_frame(2)).await.unwrap();
    drop(far);

    let caller = start(near, End::Caller);

    assert_eq!(caller.accept().await.unwrap().receive_bytes(1).await.unwrap(), "x");
}

#[tokio::test]
async fn a_long_message_is_refused_before_it_has_arrived() {
    let (caller, host) = pair();
    let mut stream = host.open().await.unwrap();
    tokio::spawn(async move { stream.send_bytes(&vec![0; 1 << 20]).await });

    let mut receiver = caller.accept().await.unwrap().split().1;
    let error = receiver.receive_bytes(100).await.unwrap_err();

    assert_eq!(error, TunnelError::Message(CodecError::Large { len: 1 << 20, max: 100 }));
    assert!(receiver.partial_bytes() < 100_000);
}

#[tokio::test]
async fn opening_waits_at_the_limit_of_streams() {
    let (caller, _host) = pair();
    let mut streams = Vec::new();
    for _ in 0..STREAMS_MAX {
        streams.push(caller.open().await.unwrap());
    }

    let mut one_more = std::pin::pin!(caller.open());
    for _ in 0..100 {
        assert!((&mut one_more).now_or_never().is_none());
        tokio::task::yield_now().await;
    }

    streams.pop();
    assert!(one_more.await.is_ok());
}

#[tokio::test]
async fn a_flood_of_streams_is_cut_off() {
    let (near, mut far) = tokio::io::duplex(1 << 20);
    for number in 1..=1000 {
        far.write_all(&opening_frame(2 * number)).await.unwrap();
    }
    drop(far);

    let caller = start(near, End::Caller);
    let mut held = Vec::new();
    while let Ok(stream) = caller.accept().await {
        held.push(stream);
    }

    assert_eq!(held.len(), 2 * STREAMS_MAX);
}

#[tokio::test]
async fn bytes_that_are_not_frames_close_the_tunnel() {
    let (near, mut far) = tokio::io::duplex(4096);
    far.write_all(b"You have new mail.\n").await.unwrap();

    let reason = start(near, End::Caller).closed().await;

    assert!(matches!(reason, TunnelError::Protocol(_)), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn a_silent_link_counts_as_dead() {
    let (near, _far) = tokio::io::duplex(4096);
    let caller = start(near, End::Caller);
    let mut stream = caller.open().await.unwrap();

    assert_eq!(stream.receive_bytes(1).await, Err(TunnelError::Silent { seconds: 60 }));
}
