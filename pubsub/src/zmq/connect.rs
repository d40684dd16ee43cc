//! Opens a minion's connection to a port of a master, over QUIC if that is configured and possible.
//!
//! ```text
//!   QUIC ───────────────────────────────────────────────────▶  the first to finish is used
//!   head start ─▶ TCP connects ─┬─▶ grace ─▶ ZMTP handshake ─▶
//!                               └─▶ QUIC once more ──────────▶
//! ```
//!
//! A firewall usually drops UDP in silence, so TCP cannot wait for QUIC to fail. The second attempt
//! starts when the master is known to be reachable. A lost packet, or a master that has only just
//! come back, thus does not leave a minion on TCP. Every new connection tries QUIC again,
//! unless the last ones were cut right after their handshake (see [`quic::Cuts`]).

use super::disconnect::DisconnectReason;
use super::proxy::{self, ReachedAddress};
use super::socket::PeerSocket;
use crate::admission::limits::ConnectionLimits;
use crate::admission::violation::ViolationLog;
use crate::quic;
use bytes::BytesMut;
use saltern_system::lock::Mutex;
use saltern_wire::io::{Address, TransportError, TransportKind, TransportStatus};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The part of the handshake timeout for which QUIC is tried alone, as a divisor. By default that
/// is 0.7 s, which covers a round trip over a geostationary satellite.
const HEAD_START_DIVISOR: u32 = 7;

/// The part of the handshake timeout by which the second attempt of QUIC is ahead, as a divisor.
const GRACE_DIVISOR: u32 = 20;

/// The results of a minion's attempts to use QUIC. It dials only the two ports of each master.
#[derive(Default)]
pub(super) struct Fallbacks {
    /// The reason why the last connection to each address has used TCP, or `None` if it has used
    /// QUIC.
    reasons: Mutex<BTreeMap<Address, Option<String>>>,
    cuts: Mutex<BTreeMap<Address, quic::Cuts>>,
}

impl Fallbacks {
    /// Records the reason why a new connection to `address` uses TCP, or `None` if it uses QUIC.
    /// Logs a change of the protocol.
    fn record(&self, address: &Address, fallback: Option<String>) {
        let previous = self.reasons.lock().insert(address.clone(), fallback.clone()).flatten();
        match (previous, fallback) {
            (None, Some(reason)) => tracing::warn!("using TCP instead of QUIC: {reason}"),
            (Some(_), None) => tracing::info!(%address, "QUIC works again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }
}

/// The settings and the records of a process's outgoing connections.
#[derive(Clone)]
pub(super) struct Connector {
    pub(super) limits: ConnectionLimits,
    pub(super) violation_log: ViolationLog,
    /// The results of the attempts to use QUIC, or `None` if QUIC is not configured.
    pub(super) quic: Option<Arc<Fallbacks>>,
}

/// A connection to a master that is ready for its first message.
pub(super) struct Connected {
    pub(super) socket: PeerSocket,
    /// The bytes that were read beyond the handshake.
    pub(super) read_ahead: BytesMut,
    pub(super) master: SocketAddr,
}

impl Connector {
    /// Connects to `address`. `types` has the ZeroMQ socket types of this side and of the master.
    /// The caller applies the overall timeout, and `reached` tells it whom to blame for one.
    ///
    /// Fails with the error of TCP if neither protocol works.
    pub(super) async fn connect(
        &self,
        address: &Address,
        types: [&'static str; 2],
        reached: &ReachedAddress,
    ) -> Result<Connected, TransportError> {
        let candidates = proxy::resolve(address).await?;
        let tcp = proxy::connect(address, &candidates, &self.limits);
        let Some(fallbacks) = &self.quic else {
            return self.greet(tcp.await?, address, types, reached).await;
        };

        let cuts = fallbacks.cuts.lock().entry(address.clone()).or_default().clone();
        if cuts.take_fallback() {
            let connected = self.greet(tcp.await?, address, types, reached).await?;
            let reason = format!(
                "{address} stops answering over UDP right after the handshake; let all firewalls \
                 pass QUIC on that port"
            );
            fallbacks.record(address, Some(reason));
            return Ok(connected);
        }

        let (connected, quic_error) = race(
            connect_quic(candidates[0]),
            self.limits.handshake_timeout / HEAD_START_DIVISOR,
            async {
                let tcp = tcp.await?;
                let again = connect_quic(reached.record(&tcp)?);
                let grace = self.limits.handshake_timeout / GRACE_DIVISOR;
                Ok(race(again, grace, self.greet(tcp, address, types, reached)).await?.0)
            },
        )
        .await?;

        match &connected.socket {
            PeerSocket::Tcp(_) => {
                fallbacks.record(address, Some(explain_fallback(address, quic_error)));
            }
            PeerSocket::Quic(stream) => {
                stream.count_in(cuts);
                fallbacks.record(address, None);
            }
        }
        Ok(connected)
    }

    /// Returns the protocol of the last connection that was opened to `address`.
    pub(super) fn status(&self, address: &Address) -> TransportStatus {
        match self.quic.as_ref().and_then(|known| known.reasons.lock().get(address).cloned()) {
            Some(None) => TransportStatus { kind: TransportKind::Quic, fallback: None },
            Some(fallback) => TransportStatus { kind: TransportKind::Zeromq, fallback },
            None => TransportStatus::default(),
        }
    }

    /// Performs the ZMTP handshake on `tcp`, a new connection to `address`.
    async fn greet(
        &self,
        tcp: TcpStream,
        address: &Address,
        [our_type, their_type]: [&'static str; 2],
        reached: &ReachedAddress,
    ) -> Result<Connected, TransportError> {
        let closed = |cause: String| TransportError::Closed { peer: address.to_string(), cause };
        proxy::limit_unsent(&tcp).map_err(|error| closed(error.to_string()))?;
        let master = reached.record(&tcp)?;

        let socket = PeerSocket::Tcp(tcp);
        let read_ahead = socket.greet(our_type, their_type).await.map_err(|error| {
            let reason = DisconnectReason::from(error);
            self.violation_log.record_disconnect(master.ip(), master.port(), &reason);
            closed(reason.to_string())
        })?;
        Ok(Connected { socket, read_ahead, master })
    }
}

async fn connect_quic(master: SocketAddr) -> io::Result<Connected> {
    let socket = PeerSocket::Quic(quic::connect(master).await?);
    Ok(Connected { socket, read_ahead: BytesMut::new(), master })
}

/// Runs `quic` alone for `head_start`, and then beside `fallback`. Returns the first connection,
/// with the error of `quic` if it has failed by then.
///
/// Fails as soon as `fallback` does, so that the minion can try its next master.
async fn race(
    quic: impl Future<Output = io::Result<Connected>>,
    head_start: Duration,
    fallback: impl Future<Output = Result<Connected, TransportError>>,
) -> Result<(Connected, Option<io::Error>), TransportError> {
    let mut quic = pin!(quic);
    let mut fallback = pin!(fallback);
    let quic_result = match timeout(head_start, &mut quic).await {
        Ok(result) => result,
        Err(_) => tokio::select! {
            biased;
            result = quic => result,
            connected = &mut fallback => return Ok((connected?, None)),
        },
    };

    match quic_result {
        Ok(connected) => Ok((connected, None)),
        Err(error) => Ok((fallback.await?, Some(error))),
    }
}

/// Says why QUIC to `address` has failed, and what to do. `error` is `None` if nothing answered.
fn explain_fallback(address: &Address, error: Option<io::Error>) -> String {
    let remedy = "set `quic: true` on that master, and allow the port for UDP in all firewalls";
    match error {
        None => format!("{address} does not answer over UDP; {remedy}"),
        Some(error) if error.kind() == ErrorKind::ConnectionRefused => {
            format!("{address} is closed for UDP; {remedy}")
        }
        Some(error) => format!("QUIC to {address} failed: {error}; see the log of that master"),
    }
}
