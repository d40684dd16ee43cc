//! One QUIC connection, with one stream in each direction.
//!
//! Three parties share it: the code that receives packets, the task that sends packets and runs the
//! timers, and the owner of its stream. Each of them works on the library's state under a short
//! lock, so there are no queues between them.

use super::config;
use super::cuts::{CutDetector, Cuts};
use bytes::{Bytes, BytesMut};
use quinn_proto::{
    ConnectionError, ConnectionEvent, Dir, EndpointEvent, Event, FrameStats, ReadError, Side,
    StreamEvent, StreamId, Transmit, VarInt, WriteError,
};
use saltern_system::lock::Mutex;
use saltern_system::{clock, panic};
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The time for which a connection may deliver its last bytes after its stream has been dropped.
const LINGER: Duration = Duration::from_secs(3);

/// The maximum number of packets that a connection sends before other tasks get their turn.
const PACKETS_PER_TURN_MAX: usize = 16;

/// The number of times that a peer may change its address, or retire a connection id, in one
/// connection. The library remembers its answer to each change until the peer acknowledges it, so
/// this limits that memory to some tens of KiB. A minion that moves more often connects again.
pub(super) const PATH_CHANGES_MAX: u64 = 200;

/// The error of a connection in which the library has panicked.
pub(super) const PANICKED: &str = "the QUIC library has panicked; this is a bug, please report it";

/// A QUIC connection.
pub(super) struct Connection {
    state: Mutex<State>,
    /// Notified when the connection may have packets to send.
    has_work: Notify,
    /// Notified when the [`Status`] has changed.
    changed: Notify,
    /// The observer of a minion's connection, from its handshake until its stream is dropped.
    cut_detector: Mutex<Option<CutDetector>>,
}

struct State {
    /// The library's state, or `None` once the library has panicked on it.
    quic: Option<quinn_proto::Connection>,
    status: Status,
}

/// The state of a connection that its owner can wait for.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Status {
    /// Whether a read may return bytes.
    pub(super) is_readable: bool,
    /// Whether a write may accept bytes.
    pub(super) is_writable: bool,
    /// Our stream, which is opened when the handshake is complete.
    pub(super) outgoing: Option<StreamId>,
    /// The peer's stream, once it has sent something.
    incoming: Option<StreamId>,
    /// The number of times that the peer has changed its address or its port.
    moves: u64,
    /// The time at which the connection closes, once its stream has been dropped.
    close_at: Option<Instant>,
    /// The kind and the message of the error with which the connection has ended.
    ended: Option<(ErrorKind, String)>,
}

impl Status {
    /// Records why the connection has ended, unless it has already.
    fn end(&mut self, kind: ErrorKind, message: &str) {
        self.ended.get_or_insert_with(|| (kind, message.to_owned()));
    }

    /// Returns the error with which the connection has ended, or `WouldBlock` while it is open.
    fn error(&self) -> io::Error {
        match &self.ended {
            Some((kind, message)) => io::Error::new(*kind, message.clone()),
            None => ErrorKind::WouldBlock.into(),
        }
    }
}

/// The work that one turn of a connection leaves for the task that drives it.
#[derive(Default)]
pub(super) struct Turn {
    /// The packets to send, each with its destination.
    pub(super) packets: Vec<(Transmit, Vec<u8>)>,
    /// The events for the connection's endpoint.
    pub(super) events: Vec<EndpointEvent>,
    /// The time at which the next turn is due, or `None` if the connection has ended.
    pub(super) next: Option<Instant>,
}

impl Connection {
    pub(super) fn new(quic: quinn_proto::Connection) -> Self {
        let state = Mutex::new(State { quic: Some(quic), status: Status::default() });
        Self {
            state,
            has_work: Notify::new(),
            changed: Notify::new(),
            cut_detector: Mutex::new(None),
        }
    }

    /// Makes the end of this connection update `cuts`.
    pub(super) fn count_in(&self, cuts: Cuts) {
        *self.cut_detector.lock() = Some(CutDetector::new(cuts, clock::instant()));
    }

    /// Passes a packet or another `event` from the endpoint to the connection.
    pub(super) fn handle_event(&self, event: ConnectionEvent) {
        self.change(|quic, status| {
            let address_before = quic.remote_address();
            quic.handle_event(event);
            status.moves += u64::from(quic.remote_address() != address_before);
        });
    }

    /// Runs the timers that are due, and returns the packets that can be sent now.
    pub(super) fn take_turn(&self) -> Turn {
        let turn = self.access(|quic, status| {
            let now = clock::instant();
            read_events(quic, status, now);
            let received = quic.stats().frame_rx;
            check_path_changes(quic.side(), &received, status);
            if let Some(detector) = self.cut_detector.lock().as_mut() {
                detector.note_acks(received.acks, now);
            }
            if status.ended.is_some() || status.close_at.is_some_and(|time| time <= now) {
                quic.close(now, VarInt::from_u32(0), Bytes::new());
            }

            let mut turn = Turn::default();
            let mut packet = Vec::new();
            while turn.packets.len() < PACKETS_PER_TURN_MAX
                && let Some(transmit) = quic.poll_transmit(now, 1, &mut packet)
            {
                turn.packets.push((transmit, std::mem::take(&mut packet)));
            }

            // The timers run after sending, as in quinn's own tasks. When the peer has just moved,
            // the loss timer is still that of the old path, and only a sent packet replaces it.
            let is_timer_due = quic.poll_timeout().is_some_and(|time| time <= now);
            quic.handle_timeout(now);

            // The task reports the end of the connection to the endpoint itself.
            let events = std::iter::from_fn(|| quic.poll_endpoint_events());
            turn.events = events.filter(|event| !event.is_drained()).collect();

            if is_timer_due || turn.packets.len() == PACKETS_PER_TURN_MAX {
                turn.next = Some(now);
            } else if !quic.is_closed() {
                turn.next = quic.poll_timeout().into_iter().chain(status.close_at).min();
            }
            turn
        });
        turn.unwrap_or_default()
    }

    /// Waits until the connection may have something to send, or until `deadline`. Cancel safe.
    pub(super) async fn wait_for_work(&self, deadline: Instant) {
        if deadline <= clock::instant() {
            return tokio::task::yield_now().await;
        }
        let _ = tokio::time::timeout_at(deadline.into(), self.has_work.notified()).await;
    }

    /// Waits until the status meets `condition`. Cancel safe.
    ///
    /// Fails if the connection has ended without meeting it.
    pub(super) async fn wait_until(&self, condition: impl Fn(&Status) -> bool) -> io::Result<()> {
        loop {
            let changed = self.changed.notified();
            let status = self.state.lock().status.clone();
            if condition(&status) {
                return Ok(());
            }
            if status.ended.is_some() {
                return Err(status.error());
            }
            changed.await;
        }
    }

    /// Fills the spare capacity of `buffer` from the peer's stream, and returns the number of bytes
    /// read. Zero means that the peer has finished its stream.
    ///
    /// Fails with `WouldBlock` if no bytes have arrived, and otherwise if the connection has ended.
    pub(super) fn try_read(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        let read = self.change(|quic, status| {
            let mut stream = quic.recv_stream(status.incoming.ok_or_else(|| status.error())?);
            let Ok(mut chunks) = stream.read(true) else { return Ok(0) };

            let len_before = buffer.len();
            while buffer.len() < buffer.capacity() {
                match chunks.next(buffer.capacity() - buffer.len()) {
                    Ok(Some(chunk)) => buffer.extend_from_slice(&chunk.bytes),
                    Ok(None) | Err(ReadError::Reset(_)) => break,
                    Err(ReadError::Blocked) => {
                        status.is_readable = false;
                        break;
                    }
                }
            }

            let count = buffer.len() - len_before;
            if count == 0 && !status.is_readable { Err(status.error()) } else { Ok(count) }
        });
        read.unwrap_or_else(|| Err(io::Error::other(PANICKED)))
    }

    /// Writes as much of `slices` to our stream as it accepts, and returns the number of bytes.
    ///
    /// Fails with `WouldBlock` if it accepts none, and otherwise if the connection has ended.
    pub(super) fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let written = self.change(|quic, status| {
            let open = status.outgoing.filter(|_| status.ended.is_none());
            let id = open.ok_or_else(|| status.error())?;

            quic.set_send_window(config::send_window(quic));

            let mut total = 0;
            for slice in slices {
                let count = match quic.send_stream(id).write(slice) {
                    Ok(count) => count,
                    Err(WriteError::Blocked) => {
                        status.is_writable = false;
                        0
                    }
                    Err(WriteError::Stopped(_) | WriteError::ClosedStream) => {
                        return Err(ErrorKind::BrokenPipe.into());
                    }
                };
                total += count;
                if count < slice.len() {
                    break;
                }
            }
            if total == 0 { Err(status.error()) } else { Ok(total) }
        });
        written.unwrap_or_else(|| Err(io::Error::other(PANICKED)))
    }

    /// Closes the connection as soon as the peer has acknowledged everything that was written.
    pub(super) fn finish(&self) {
        let detector = self.cut_detector.lock().take();
        if let Some(detector) = detector {
            detector.finish(clock::instant());
        }

        self.change(|quic, status| {
            let is_open = status.outgoing.is_some_and(|id| quic.send_stream(id).finish().is_ok());
            status.close_at =
                Some(clock::instant() + if is_open { LINGER } else { Duration::ZERO });
        });
    }

    /// Ends the connection with an error of this `kind`. Its next turn tells the peer.
    pub(super) fn abort(&self, kind: ErrorKind, message: &str) {
        self.change(|_, status| status.end(kind, message));
    }

    /// Ends the connection and returns its last packets. They begin with one turn's worth of unsent
    /// bytes, which the library discards when it closes.
    pub(super) fn close_now(&self) -> Vec<(Transmit, Vec<u8>)> {
        let mut packets = self.take_turn().packets;
        self.abort(ErrorKind::ConnectionAborted, "the connection was closed");
        packets.extend(self.take_turn().packets);
        packets
    }

    /// Returns the peer's current address, or `None` if the library has panicked.
    pub(super) fn peer(&self) -> Option<SocketAddr> {
        self.access(|quic, _| quic.remote_address())
    }

    /// Runs `call` on the library's state, and makes the task send what has become due. Returns
    /// `None` if the library has panicked on this connection.
    pub(super) fn change<T>(
        &self,
        call: impl FnOnce(&mut quinn_proto::Connection, &mut Status) -> T,
    ) -> Option<T> {
        let result = self.access(call);
        self.has_work.notify_one();
        result
    }

    fn access<T>(
        &self,
        call: impl FnOnce(&mut quinn_proto::Connection, &mut Status) -> T,
    ) -> Option<T> {
        let State { quic, status } = &mut *self.state.lock();
        let intact = quic.as_mut()?;
        let status_before = status.clone();

        let result = panic::catch(|| call(intact, status));
        if result.is_none() {
            *quic = None;
            status.end(ErrorKind::Other, PANICKED);
        }
        if *status != status_before {
            self.changed.notify_waiters();
        }
        result
    }
}

/// Applies the events that the library has collected to `status`.
fn read_events(quic: &mut quinn_proto::Connection, status: &mut Status, now: Instant) {
    while let Some(event) = quic.poll() {
        match event {
            Event::Connected => {
                status.outgoing = quic.streams().open(Dir::Uni);
                status.is_writable = true;
                if status.outgoing.is_none() && !quic.is_closed() {
                    status.end(ErrorKind::InvalidData, "the peer allows no QUIC stream");
                }
            }
            Event::Stream(StreamEvent::Opened { .. } | StreamEvent::Readable { .. }) => {
                status.incoming = status.incoming.or_else(|| quic.streams().accept(Dir::Uni));
                status.is_readable = status.incoming.is_some();
            }
            Event::Stream(StreamEvent::Writable { .. } | StreamEvent::Stopped { .. }) => {
                status.is_writable = true;
            }
            Event::Stream(StreamEvent::Finished { .. }) => status.close_at = Some(now),
            Event::ConnectionLost { reason } => {
                let (kind, message) = describe(&reason);
                status.end(kind, &message);
            }
            Event::HandshakeDataReady
            | Event::DatagramReceived
            | Event::DatagramsUnblocked
            | Event::Stream(StreamEvent::Available { .. }) => {}
        }
    }
}

/// Ends the connection in `status` if its peer misuses the means for changing the path. `side` is
/// our own side, and `received` counts the peer's frames.
fn check_path_changes(side: Side, received: &FrameStats, status: &mut Status) {
    // A minion never probes a path. The answer has 1,200 bytes and goes to the source of the probe,
    // so a peer that forges that source could use the master to multiply a flood.
    if side == Side::Server && received.path_challenge > 0 {
        status.end(ErrorKind::InvalidData, "the peer violated the QUIC protocol: it probed a path");
    }

    if status.moves.max(received.retire_connection_id) > PATH_CHANGES_MAX {
        let message = "the peer has changed its address or its connection id too often";
        status.end(ErrorKind::ConnectionAborted, message);
    }
}

/// Returns the kind and the message of the error for a lost connection. `InvalidData` means that
/// the peer has violated the protocol. The message has no text from the peer.
fn describe(reason: &ConnectionError) -> (ErrorKind, String) {
    match reason {
        ConnectionError::TransportError(error) => {
            (ErrorKind::InvalidData, format!("the peer violated the QUIC protocol: {}", error.code))
        }
        ConnectionError::ConnectionClosed(close) => {
            (ErrorKind::ConnectionAborted, format!("the peer aborted QUIC: {}", close.error_code))
        }
        ConnectionError::ApplicationClosed(_) | ConnectionError::Reset => {
            (ErrorKind::ConnectionReset, "the peer closed the connection".into())
        }
        ConnectionError::TimedOut => (ErrorKind::TimedOut, "the peer stopped answering".into()),
        ConnectionError::VersionMismatch
        | ConnectionError::LocallyClosed
        | ConnectionError::CidsExhausted => (ErrorKind::ConnectionAborted, reason.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_master_may_probe_a_path() {
        let mut received = FrameStats::default();
        received.path_challenge = 1;
        let error_at = |side| {
            let mut status = Status::default();
            check_path_changes(side, &received, &mut status);
            status.error().kind()
        };

        assert_eq!(error_at(Side::Server), ErrorKind::InvalidData);
        assert_eq!(error_at(Side::Client), ErrorKind::WouldBlock);
    }
}
