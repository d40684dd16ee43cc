//! The limits that the ZMTP proxy enforces on connections.

use crate::congestion::Congestion;
use saltern_wire::cast;
use saltern_wire::limits::{FANOUT_FRAME_BYTES_MAX, HANDSHAKE_TIMEOUT_MS};
use std::time::Duration;

/// The time for which bytes sent over TCP may stay unacknowledged before the connection is closed,
/// in milliseconds. It is longer than any rerouting that a session should survive, and shorter than
/// the minute after which an operator would investigate. It is also the idle timeout of QUIC.
pub(crate) const UNACKNOWLEDGED_MS_MAX: u64 = 20_000;

/// The number of file descriptors that a master needs per minion: one TCP socket for the session
/// and one for the subscription to broadcasts.
pub(crate) const DESCRIPTORS_PER_MINION: u64 = 2;

/// The number of connections to the request port that are provided for each stock minion: one that
/// stays open, and two for its jobs.
pub(crate) const STOCK_REQUEST_CONNECTIONS: u64 = 3;

/// The number of file descriptors per minion on a master that also serves stock minions. Each port
/// has its own limit, so all four ports must be able to fill up at once.
pub(crate) const DESCRIPTORS_WITH_GATEWAY: u64 =
    DESCRIPTORS_PER_MINION + STOCK_REQUEST_CONNECTIONS + 1;

/// The number of file descriptors reserved for the rest of the process, such as databases, other
/// masters and API clients.
pub(crate) const DESCRIPTORS_RESERVED: u64 = 2_000;

/// The limits on the connections of each port, over TCP and QUIC together. They protect against
/// both attacks and accidents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// The maximum number of open connections.
    pub connections_max: usize,
    /// The maximum number of open connections from one source, which is an IPv4 address or an IPv6
    /// /64 network.
    ///
    /// Loopback is not exempt. For a fleet on one host, or behind one address, set this to the size
    /// of that fleet.
    pub connections_per_address_max: usize,
    /// The number of new connections per second that one source address may open, after it has used
    /// up `arrivals_per_address_burst`.
    pub arrivals_per_address_per_second: u32,
    /// The number of new connections that one source address may open at once, before its rate is
    /// limited.
    pub arrivals_per_address_burst: u32,
    /// The maximum number of connections that have not authenticated yet. Each uses at most a few
    /// tens of KiB.
    pub unauthenticated_max: usize,
    /// The maximum size of a frame from an unauthenticated session peer, in bytes. It bounds the
    /// memory that such peers can make a master hold.
    ///
    /// The limit applies until the master sends a message after the handshake to a peer whose key
    /// is accepted. It fits the handshake messages, and every message of a minion with a pending
    /// key.
    pub unauthenticated_frame_bytes_max: usize,
    /// The time within which a peer must send its ZMTP greeting, its READY command and, if it
    /// subscribes to broadcasts, its one-time token. It also limits the duration of an outgoing
    /// dial.
    pub handshake_timeout: Duration,
    /// The time for which a write to a peer may be blocked before the peer is disconnected.
    pub stall_timeout: Duration,
    /// The maximum number of bytes queued for one subscriber. Above it, the subscriber is
    /// disconnected.
    pub subscriber_queue_bytes_max: usize,
    /// The congestion control algorithm of every TCP connection.
    pub congestion: Congestion,
}

impl ConnectionLimits {
    /// The upper bound on unauthenticated connections. It is enough for a fleet that reconnects all
    /// at once, and costs a few tens of MiB.
    ///
    /// Code that limits concurrent handshakes at a higher layer must allow at least this many, so
    /// that this limit is the effective one.
    pub const UNAUTHENTICATED_MAX: usize = 4096;

    /// Returns the limit on unauthenticated connections for a port that allows `connections_max` in
    /// total: three quarters of that, but at most [`Self::UNAUTHENTICATED_MAX`].
    pub(crate) fn unauthenticated_limit(connections_max: usize) -> usize {
        (connections_max / 4 * 3).clamp(1, Self::UNAUTHENTICATED_MAX)
    }
}

impl Default for ConnectionLimits {
    /// Allows as many connections as the process has file descriptors for, split between the
    /// session port and the broadcast port. One address can never use all of them.
    fn default() -> Self {
        let descriptors = rustix::process::getrlimit(rustix::process::Resource::Nofile)
            .current
            .unwrap_or(1 << 20);

        // Use at least half of the descriptors, so that a small limit still serves a few minions.
        let usable = descriptors.saturating_sub(DESCRIPTORS_RESERVED).max(descriptors / 2);
        let connections_max = cast::saturating::<usize>(usable / DESCRIPTORS_PER_MINION);
        Self {
            connections_max,
            connections_per_address_max: connections_max / 4 * 3,
            // This admits a fleet of thousands that reconnects at once. Its handshakes take one
            // core a second or two.
            arrivals_per_address_per_second: 1000,
            arrivals_per_address_burst: 4096,
            unauthenticated_max: Self::unauthenticated_limit(connections_max),
            unauthenticated_frame_bytes_max: 4 * 1024,
            handshake_timeout: Duration::from_millis(HANDSHAKE_TIMEOUT_MS),
            stall_timeout: Duration::from_millis(UNACKNOWLEDGED_MS_MAX),
            subscriber_queue_bytes_max: 4 * FANOUT_FRAME_BYTES_MAX,
            congestion: Congestion::default(),
        }
    }
}

/// Raises this process's soft limit on open files to the hard limit, and returns the new limit.
///
/// Call it from `main` before anything is opened, because [`ConnectionLimits::default`] is derived
/// from this limit.
///
/// Fails if the system rejects the `setrlimit` call.
pub fn raise_descriptor_limit() -> std::io::Result<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    setrlimit(Resource::Nofile, raised)?;
    Ok(limit.maximum.unwrap_or(u64::MAX))
}
