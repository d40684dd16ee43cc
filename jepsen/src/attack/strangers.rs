//! Attacks on a master's ZeroMQ ports by strangers, which are peers without any credentials. The
//! attacks write raw bytes of ZMTP, ZeroMQ's wire protocol.

use super::testbed::{
    AttackRng, MasterAddresses, StrikeOutcome, Testbed, await_close, send_and_await_close, trickle,
};
use saltern_wire::cast;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// The number of connections that one flood attack opens.
const FLOOD_CONNECTIONS: usize = 50;

/// Returns a ZMTP 3.0 greeting that selects the NULL security mechanism.
pub fn greeting() -> Vec<u8> {
    let mut bytes = vec![0; 64];
    (bytes[0], bytes[9], bytes[10]) = (0xff, 0x7f, 3);
    bytes[12..16].copy_from_slice(b"NULL");
    bytes
}

/// Returns a complete ZMTP handshake (the greeting and the READY command) for the given socket type
/// and peer identity.
pub fn hello(socket: &str, identity: &[u8]) -> Vec<u8> {
    let mut body = b"\x05READY".to_vec();
    for (name, value) in [("Socket-Type", socket.as_bytes()), ("Identity", identity)] {
        body.push(cast::saturating::<u8>(name.len()));
        body.extend_from_slice(name.as_bytes());
        body.extend_from_slice(&cast::saturating::<u32>(value.len()).to_be_bytes());
        body.extend_from_slice(value);
    }

    let mut bytes = greeting();
    bytes.extend_from_slice(&[4, cast::saturating::<u8>(body.len())]);
    bytes.append(&mut body);
    bytes
}

/// Returns a ZMTP frame with the given `flags` and `body`, in the long form with a 64-bit length.
pub fn frame(flags: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![flags | 2];
    bytes.extend_from_slice(&(body.len() as u64).to_be_bytes());
    bytes.extend_from_slice(body);
    bytes
}

/// A kind of attack on a master's ZeroMQ ports by a peer without credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZmtpAttack {
    /// A greeting and a frame header that announces up to 2^62 bytes. These 73 bytes once made the
    /// ZeroMQ library abort.
    HugeFrame,
    /// Random bytes instead of a greeting.
    RubbishBefore,
    /// Random bytes after a valid greeting.
    RubbishAfter,
    /// A connection that sends nothing.
    Silent,
    /// A greeting that is sent one byte at a time.
    Trickle,
    /// A greeting and nothing more.
    GreetOnly,
    /// A complete ZMTP handshake and nothing more.
    HalfOpen,
    /// Many connections that are dropped immediately.
    Flood,
    /// Many connections that are reset in the middle of the greeting.
    Resets,
    /// A subscription to all messages of the master's PUB socket, without a capability (access
    /// token).
    NoCapability,
    /// A subscription with a capability (access token) that no master issued.
    WrongCapability,
    /// Thousands of subscriptions on one connection.
    Subscriptions,
    /// One message of many frames.
    Multipart,
    /// A handshake in which the peer chooses its own ZeroMQ identity.
    Named,
    /// A flood of ZMTP heartbeats.
    Pings,
    /// A flood of unknown ZMTP commands.
    Commands,
    /// A frame of the largest size that sessions allow, sent before authentication.
    LargeUnproven,
}

/// All attacks on the ZeroMQ ports without credentials, each with its name in the report.
pub const ZMTP_ATTACKS: [(ZmtpAttack, &str); 17] = [
    (ZmtpAttack::HugeFrame, "73-byte frame"),
    (ZmtpAttack::RubbishBefore, "rubbish for a greeting"),
    (ZmtpAttack::RubbishAfter, "rubbish after the greeting"),
    (ZmtpAttack::Silent, "silence"),
    (ZmtpAttack::Trickle, "slow trickle"),
    (ZmtpAttack::GreetOnly, "greeting only"),
    (ZmtpAttack::HalfOpen, "half-open"),
    (ZmtpAttack::Flood, "connection flood"),
    (ZmtpAttack::Resets, "reset storm"),
    (ZmtpAttack::NoCapability, "no capability"),
    (ZmtpAttack::WrongCapability, "wrong capability"),
    (ZmtpAttack::Subscriptions, "thousands of subscriptions"),
    (ZmtpAttack::Multipart, "huge multipart"),
    (ZmtpAttack::Named, "peer identity"),
    (ZmtpAttack::Pings, "heartbeat flood"),
    (ZmtpAttack::Commands, "unknown commands"),
    (ZmtpAttack::LargeUnproven, "large frames unproven"),
];

/// Performs one attack on ZMTP, the wire protocol of ZeroMQ, against a random master, and returns
/// its outcome. Attacks that suit both ZeroMQ ports (sessions and broadcasts) pick one at random.
///
/// `greeting` builds the opening bytes of ZMTP. `hello` builds the whole ZMTP handshake, from a
/// socket type and a socket identity.
pub async fn attack(kind: ZmtpAttack, testbed: &Testbed, rng: &mut AttackRng) -> StrikeOutcome {
    let target = rng.choose(&testbed.targets);
    let (address, socket_type) = rng.choose(&[(target.session, "DEALER"), (target.fanout, "SUB")]);
    match kind {
        ZmtpAttack::HugeFrame => {
            // The flags byte 2 starts a frame with a 64-bit length.
            let len = 1_u64 << rng.choose(&[35, 40, 62]);
            let bytes = [greeting(), vec![2], len.to_be_bytes().to_vec()].concat();
            send_and_await_close(testbed, rng.connect(address).await, &bytes).await
        }

        // Random bytes instead of the greeting, or (next) after it.
        ZmtpAttack::RubbishBefore => {
            let len = rng.number(64..5000);
            send_and_await_close(testbed, rng.connect(address).await, &rng.rubbish(len)).await
        }
        ZmtpAttack::RubbishAfter => {
            let len = rng.number(10..5000);
            let bytes = [greeting(), rng.rubbish(len)].concat();
            send_and_await_close(testbed, rng.connect(address).await, &bytes).await
        }
        ZmtpAttack::Silent => send_and_await_close(testbed, rng.connect(address).await, &[]).await,
        ZmtpAttack::Trickle => {
            trickle(testbed, rng.connect(address).await, &greeting(), Duration::from_millis(300))
                .await
        }
        ZmtpAttack::GreetOnly => {
            send_and_await_close(testbed, rng.connect(address).await, &greeting()).await
        }

        // Complete the ZMTP handshake, and then say nothing.
        ZmtpAttack::HalfOpen => {
            send_and_await_close(testbed, rng.connect(address).await, &hello(socket_type, b""))
                .await
        }
        ZmtpAttack::Flood => flood(address, rng, /* reset */ false).await,
        ZmtpAttack::Resets => flood(address, rng, /* reset */ true).await,
        ZmtpAttack::NoCapability | ZmtpAttack::WrongCapability | ZmtpAttack::Subscriptions => {
            subscribe(kind, testbed, target, rng).await
        }
        ZmtpAttack::Multipart => {
            // The frame flag 1 means that more frames of the same message follow.
            let mut bytes = hello("DEALER", b"");
            for _ in 0..200 {
                bytes.extend_from_slice(&frame(1, &[7; 4000]));
            }
            send_and_await_close(testbed, rng.connect(target.session).await, &bytes).await
        }

        // Claim a random socket identity.
        ZmtpAttack::Named => {
            send_and_await_close(
                testbed,
                rng.connect(address).await,
                &hello(socket_type, &rng.bytes::<9>()),
            )
            .await
        }

        // Send thousands of ZMTP PING commands. A command frame has the flags byte 4, its length,
        // the length of its name, the name and the data.
        ZmtpAttack::Pings => {
            let bytes =
                [hello("DEALER", b""), b"\x04\x0b\x04PING\x00\x64abcd".repeat(5000)].concat();
            send_and_await_close(testbed, rng.connect(target.session).await, &bytes).await
        }

        // Repeat a HELLO command after the handshake is over.
        ZmtpAttack::Commands => {
            let bytes = [hello(socket_type, b""), b"\x04\x06\x05HELLO".repeat(1000)].concat();
            send_and_await_close(testbed, rng.connect(address).await, &bytes).await
        }

        // Send a large message before authenticating.
        ZmtpAttack::LargeUnproven => {
            let bytes = [hello("DEALER", b""), frame(0, &[7; 65_535])].concat();
            send_and_await_close(testbed, rng.connect(target.session).await, &bytes).await
        }
    }
}

/// Sends the hostile subscriptions of the given kind to the fan-out port, and waits for the master
/// to close the connection.
async fn subscribe(
    kind: ZmtpAttack,
    testbed: &Testbed,
    target: MasterAddresses,
    rng: &mut AttackRng,
) -> StrikeOutcome {
    let mut bytes = hello("SUB", b"");
    if kind == ZmtpAttack::WrongCapability {
        bytes.extend_from_slice(&frame(0, &[&[1], &rng.bytes::<16>()[..]].concat()));
    } else if kind == ZmtpAttack::Subscriptions {
        for number in 0..5000_u32 {
            bytes.extend_from_slice(&frame(0, &[&[1], &number.to_be_bytes()[..]].concat()));
        }
    } else {
        bytes.extend_from_slice(&frame(0, &[1]));
    }

    send_and_await_close(testbed, rng.connect(target.fanout).await, &bytes).await
}

/// Opens many connections and then drops them all. With `reset`, each connection sends part of a
/// greeting and ends with a TCP reset.
async fn flood(to: SocketAddr, rng: &mut AttackRng, reset: bool) -> StrikeOutcome {
    let mut streams = Vec::new();
    for _ in 0..FLOOD_CONNECTIONS {
        let Some(mut stream) = rng.connect(to).await else { return StrikeOutcome::Unreached };
        if reset {
            let prefix_len = rng.number(1..64);
            // It does not matter whether the master has already closed the connection.
            let _ = stream.write_all(&greeting()[..prefix_len]).await;
            let _ = stream.set_zero_linger();
        }
        streams.push(stream);
    }
    StrikeOutcome::Done
}

/// Connects with a tiny receive buffer, writes `bytes`, and reads nothing for the duration `hold`.
/// Then waits for the master to close the connection.
pub async fn send_and_stall(
    testbed: &Testbed,
    to: SocketAddr,
    bytes: &[u8],
    rng: &mut AttackRng,
    hold: Duration,
) -> StrikeOutcome {
    let Some(mut stream) = rng.connect_with_tiny_buffer(to).await else {
        return StrikeOutcome::Unreached;
    };
    if stream.write_all(bytes).await.is_err() {
        return StrikeOutcome::Closed;
    }
    if !testbed.pause(hold).await {
        return StrikeOutcome::Cancelled;
    }

    // By now the master has either closed the connection or bounded its queue for it. If it did
    // neither, its memory use shows that.
    await_close(testbed, stream).await
}
