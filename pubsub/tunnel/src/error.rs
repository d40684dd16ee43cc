//! The ways in which a tunnel or one of its streams fails.

use saltern_wire::codec::CodecError;

/// The reason why a tunnel or one of its streams cannot be used any more.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TunnelError {
    /// The other end has dropped this stream. The tunnel may still work.
    #[error("the other end of the SSH connection stopped responding to the request")]
    Ended,
    /// One of the ends has closed the tunnel, or `ssh` has exited.
    #[error("the SSH connection was closed")]
    Closed,
    /// Nothing has arrived for too long.
    #[error("nothing has arrived over the SSH connection for {seconds} s; check the network")]
    Silent {
        /// The duration of the silence.
        seconds: u64,
    },
    /// The other end has sent bytes that are not frames of the tunnel.
    #[error("the SSH connection carried invalid data: {0}")]
    Protocol(String),
    /// A message is too long, or is not of the expected type.
    #[error(transparent)]
    Message(#[from] CodecError),
}
