//! A subscription (4505), the minion's side: all of them over one SUB ([`super::shared`]), each a
//! connection of its own behind the ZMTP proxy.
//!
//! The SUB subscribes to everything; the ZMTP proxy keeps that to itself and shows the master the
//! capability instead. The subscription is established when the master's ZMTP proxy says so with an
//! empty frame.

use super::frame::{FrameError, READY_BYTES_MAX, control, message};
use super::limits::ConnectionLimits;
use super::mux::{MuxSender, Number};
use super::proxy::{self, Called};
use super::relay::{CLOSED, Flow, Inbox, LinkGuard};
use super::shared::{Shared, Sockets};
use super::stream::{FrameReader, StreamError, shake_hands, write_all};
use super::violation::{CutReason, ViolationLog};
use bytes::BytesMut;
use saltern_wire::io::{Address, Capability, LinkReceiver, TransportError};
use saltern_wire::limits::FANOUT_FRAME_BYTES_MAX;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;

/// First byte of a subscription in ZMTP 3.0.
pub(super) const SUBSCRIBE: u8 = 1;

/// Subscribes to a master's fan-out.
pub(super) async fn subscribe(
    address: &Address,
    capability: Capability,
    limits: &ConnectionLimits,
    violation_log: ViolationLog,
    sockets: &Sockets,
) -> Result<Box<dyn LinkReceiver>, TransportError> {
    let called = Called::default();
    let opening = open(address, capability, &violation_log, sockets, &called, limits);
    proxy::in_time(address, limits.handshake_timeout, &violation_log, &called, opening).await
}

async fn open(
    address: &Address,
    capability: Capability,
    violation_log: &ViolationLog,
    sockets: &Sockets,
    called: &Called,
    limits: &ConnectionLimits,
) -> Result<Box<dyn LinkReceiver>, TransportError> {
    let peer = address.to_string();
    let closed = |cause: &dyn std::fmt::Display| TransportError::Closed {
        peer: peer.clone(),
        cause: cause.to_string(),
    };
    let outer = proxy::connect(address, limits).await?;
    let master = called.reached(&outer)?;
    let blame = |error: StreamError| {
        violation_log.ended(master.ip(), master.port(), &error.into());
    };
    let mut reader = FrameReader::new(&outer, READY_BYTES_MAX);
    if let Err(error) = shake_hands(&mut reader, "SUB", &[], "PUB").await {
        let refused = closed(&error);
        blame(error);
        return Err(refused);
    }

    let mut key = vec![SUBSCRIBE];
    key.extend_from_slice(&capability.0);
    write_all(&outer, &mut message(&key)).await.map_err(|error| closed(&error))?;

    let welcome = match reader.next().await {
        Ok(welcome) => welcome,
        Err(StreamError::Closed) => {
            return Err(closed(
                &"the ZMTP proxy closed it: the capability is unknown or used, \
                  or another master answered",
            ));
        }
        Err(error) => {
            let refused = closed(&error);
            blame(error);
            return Err(refused);
        }
    };

    if welcome.command || welcome.more || !welcome.body().is_empty() {
        let cause = "its first frame is no welcome".into();
        blame(FrameError::Command.into());
        return Err(TransportError::Protocol { peer, cause });
    }

    let outer_ahead = reader.into_buffer();
    let socket = sockets.subscriber().await.map_err(|error| closed(&error))?;
    let (number, queue) = socket.connection();
    let flow = Flow::new(peer.clone());
    tokio::spawn(relay(
        (outer, outer_ahead),
        (socket, number),
        flow.clone(),
        violation_log.clone(),
        master,
    ));

    let guard = Arc::new(LinkGuard(flow.clone()));
    Ok(Box::new(Inbox { flow, queue, _guard: guard }))
}

/// Carries frames from the master to the SUB until either end is gone. One whose frames are not
/// taken stops the reading from TCP, and then the master cuts this subscriber off: that is the
/// bound.
async fn relay(
    (outer, ahead): (TcpStream, BytesMut),
    (socket, number): (Arc<Shared<()>>, Number),
    flow: Arc<Flow>,
    violation_log: ViolationLog,
    master: SocketAddr,
) {
    let inward = socket.mux.sender(number);
    let reason = tokio::select! {
        reason = carry(FrameReader::resume(&outer, ahead, FANOUT_FRAME_BYTES_MAX), inward, &flow) => reason,
        () = flow.dropped() => CutReason::Dropped,
    };
    drop(outer);
    violation_log.ended(master.ip(), master.port(), &reason);
    flow.end(&reason);

    // It fails if the socket behind is gone, which is no loss.
    let _ = inward.send(control(CLOSED));

    // The last frames are on their way through the socket.
    flow.dropped().await;
}

async fn carry(
    mut frames: FrameReader<'_, TcpStream>,
    inward: MuxSender<'_>,
    flow: &Flow,
) -> CutReason {
    loop {
        let frame = match frames.next_with_progress(|bytes| flow.set_partial_bytes(bytes)).await {
            Ok(frame) => frame,
            Err(error) => return error.into(),
        };

        let frame = match frame.whole_message() {
            Ok(frame) if frame.body().is_empty() => {
                return StreamError::from(FrameError::Command).into();
            }
            Ok(frame) => frame,
            Err(error) => return StreamError::from(error).into(),
        };

        if let Err(reason) = flow.admit(frame.body().len()).await {
            return reason;
        }
        if let Err(error) = inward.send(frame.raw) {
            return CutReason::Failed(error);
        }
    }
}
