//! What the ZMTP proxy lets through, and how much of it.

use crate::congestion::Congestion;
use saltern_wire::cast;
use saltern_wire::limits::{FANOUT_FRAME_BYTES_MAX, HANDSHAKE_TIMEOUT_MS};
use std::time::Duration;

/// How long sent bytes may stay unacknowledged, in milliseconds: longer than any rerouting that a
/// session should survive, shorter than the minute after which an operator would look.
pub(super) const UNACKNOWLEDGED_MS_MAX: u64 = 20_000;

/// File descriptors of one minion at a master: the TCP sockets of its session and of its
/// subscription. Behind the ZMTP proxy all of a port share one stream.
pub(super) const DESCRIPTORS_PER_MINION: u64 = 2;

/// File descriptors that are left for everything else in the process: databases, peers, operators.
pub(super) const DESCRIPTORS_RESERVED: u64 = 2_000;

/// What the ZMTP proxy lets through, per port. All are bounds against strangers as much as against
/// accidents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Most connections at one time.
    pub connections_max: usize,
    /// Most connections from one source: an IPv4 address, or the /64 network of an IPv6 one.
    /// Loopback is no exception: for a fleet on one host, or behind one address, set it to that
    /// fleet's size.
    pub connections_per_address_max: usize,
    /// New connections from one source, a second, once its burst is used up.
    pub arrivals_per_address_per_second: u32,
    /// New connections from one source at once.
    pub arrivals_per_address_burst: u32,
    /// Most connections that have not proved anything yet. Each holds some tens of KiB
    /// at most.
    pub unproven_max: usize,
    /// Largest frame of a session's peer, in bytes, until it was sent a second message, which means
    /// that its handshake was good: the messages of a handshake and the first one after it have
    /// some hundred bytes. It bounds what strangers make a master keep.
    pub unproven_frame_bytes_max: usize,
    /// How long a connection may take to greet, to make ready and to show its capability; also how
    /// long a dial may take.
    pub handshake_timeout: Duration,
    /// How long a peer may take nothing of what is being written to it.
    pub stall_timeout: Duration,
    /// Most bytes that wait for one subscriber; above it the subscriber is cut.
    pub subscriber_queue_bytes_max: usize,
    /// The congestion control algorithm of every connection.
    pub congestion: Congestion,
}

impl ConnectionLimits {
    /// Most unauthenticated connections: what a reconnecting fleet needs at one time, and some tens
    /// of MiB. Any limit on handshakes behind the ZMTP proxy must allow this many, so that the ZMTP
    /// proxy is what decides.
    pub const UNPROVEN_MAX: usize = 4096;

    /// Most connections that have not proved anything, of so many in all. They give way to others
    /// when all are taken.
    pub(super) fn unproven_of(connections_max: usize) -> usize {
        (connections_max / 4 * 3).clamp(1, Self::UNPROVEN_MAX)
    }
}

impl Default for ConnectionLimits {
    /// As many connections as the process has descriptors for, shared between the two ports; one
    /// address never takes all.
    fn default() -> Self {
        let descriptors = rustix::process::getrlimit(rustix::process::Resource::Nofile)
            .current
            .unwrap_or(1 << 20);

        // A small limit still serves a few.
        let usable = descriptors.saturating_sub(DESCRIPTORS_RESERVED).max(descriptors / 2);
        let connections_max = cast::saturating::<usize>(usable / DESCRIPTORS_PER_MINION);
        Self {
            connections_max,
            connections_per_address_max: connections_max / 4 * 3,
            // A fleet of thousands that comes back at once fits: its handshakes take a core a
            // second or two.
            arrivals_per_address_per_second: 1000,
            arrivals_per_address_burst: 4096,
            unproven_max: Self::unproven_of(connections_max),
            unproven_frame_bytes_max: 4 * 1024,
            handshake_timeout: Duration::from_millis(HANDSHAKE_TIMEOUT_MS),
            stall_timeout: Duration::from_millis(UNACKNOWLEDGED_MS_MAX),
            subscriber_queue_bytes_max: 4 * FANOUT_FRAME_BYTES_MAX,
            congestion: Congestion::default(),
        }
    }
}

/// Raises this process's limit of open files to the most that the system allows, and gives it. For
/// `main`, before anything is opened; [`ConnectionLimits::default`] goes by it.
pub fn raise_descriptor_limit() -> std::io::Result<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    setrlimit(Resource::Nofile, raised)?;
    Ok(limit.maximum.unwrap_or(u64::MAX))
}
