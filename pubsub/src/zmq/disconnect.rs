//! The reasons why a connection ends, and the counter that each of them increments.

use super::frame::FrameError;
use super::stream::StreamError;
use crate::admission::violation::{ProxyCounters, ViolationLog, increment};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;

/// The reason why a connection between a minion and a master ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum DisconnectReason {
    #[error("{0}")]
    Stream(StreamError),
    #[error("the peer did not finish the handshake within {0} ms")]
    TimedOut(u128),
    #[error(
        "the master closed this connection because too many connections are unauthenticated, and \
         this was one of the oldest"
    )]
    TooManyUnauthenticated,
    #[error("the one-time subscription token is unknown or already used")]
    BadCapability,
    #[error("the one-time subscription token is for another master, or was withdrawn")]
    Misrouted,
    #[error("the minion's subscription to broadcasts was revoked")]
    Revoked,
    #[error("the minion read the master's broadcasts too slowly and its queue filled up")]
    Evicted,
    #[error("the subscribed minion missed a broadcast message")]
    FrameLost,
    #[error("the stock minion has stopped answering pings")]
    Silent,
    #[error("the stock minion sent a request too slowly while others waited for its memory")]
    SlowRequest,
    #[error("local error: {0}")]
    Failed(StreamError),
    #[error("this process closed the connection on purpose")]
    Dropped,
}

impl From<StreamError> for DisconnectReason {
    fn from(error: StreamError) -> Self {
        Self::Stream(error)
    }
}

impl DisconnectReason {
    /// Returns the counter for this reason and, if the peer is at fault, the name under which to
    /// record the violation. Returns `None` if this side closed the connection normally.
    fn counter_and_violation<'a>(
        &self,
        counters: &'a ProxyCounters,
    ) -> Option<(&'a AtomicU64, Option<&'static str>)> {
        let (counter, violation_name) = match self {
            // This is how QUIC reports a second stream, a datagram or any other violation.
            Self::Stream(StreamError::Io(error)) if error.kind() == ErrorKind::InvalidData => {
                (&counters.bad_frame, Some("bad_frame"))
            }
            Self::Stream(StreamError::Closed | StreamError::Io(_)) => (&counters.closed, None),
            Self::Stream(StreamError::Frame(error)) => match error {
                FrameError::Greeting(_) => (&counters.bad_greeting, Some("bad_greeting")),
                FrameError::Large { .. } => (&counters.oversized, Some("oversized")),
                FrameError::Identity => (&counters.bad_identity, Some("bad_identity")),
                FrameError::Subscription => (&counters.bad_capability, Some("bad_capability")),
                FrameError::Flags(_)
                | FrameError::Ready(_)
                | FrameError::SocketType { .. }
                | FrameError::Command
                | FrameError::Unexpected(_)
                | FrameError::Multipart => (&counters.bad_frame, Some("bad_frame")),
            },
            Self::Silent => (&counters.closed, None),
            Self::TimedOut(_) | Self::SlowRequest => (&counters.timed_out, Some("timed_out")),
            Self::TooManyUnauthenticated => (&counters.refused_unproven, Some("refused_unproven")),
            Self::BadCapability => (&counters.bad_capability, Some("bad_capability")),
            Self::Misrouted => (&counters.misrouted, None),
            Self::Revoked => (&counters.revoked, None),
            Self::Evicted => (&counters.evicted, Some("evicted")),
            Self::FrameLost => (&counters.gapped, None),
            Self::Failed(_) => (&counters.failed, None),
            Self::Dropped => return None,
        };

        Some((counter, violation_name))
    }
}

impl ViolationLog {
    /// Counts a connection with `peer` that ended for `reason`, and records a violation if the peer
    /// is at fault. `port` is the port on the master's side.
    pub(super) fn record_disconnect(&self, peer: IpAddr, port: u16, reason: &DisconnectReason) {
        let Some((counter, violation_name)) = reason.counter_and_violation(&self.counters) else {
            return;
        };
        increment(counter);
        if let Some(violation_name) = violation_name {
            self.violations.record(peer, port, violation_name);
        }
    }
}
