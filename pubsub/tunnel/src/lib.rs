//! Carries streams between `saltern` and a minion that it has started through `ssh`.
//!
//! The *caller* is the process that runs `ssh`, and the *host* is the machine that it logs in to.
//! There, `saltern-minion stdio` has the other end of the standard input and output of `ssh`. A
//! [`Tunnel`] divides this one connection into many [`Stream`]s with yamux. Each stream has its own
//! flow control, so a large file does not hold up a small message.
//!
//! The caller opens the first stream and sends a [`Start`], which says what the host has to do.
//! Ids, arguments, settings and tokens therefore never appear on a command line.
//!
//! The caller does not trust the host. The number of streams, their buffers and the length of each
//! message are bounded.

pub mod attach;
pub mod call;
mod error;
pub mod install;
pub mod pillar;
mod pipes;
pub mod relay;
mod start;
mod stream;
#[cfg(test)]
mod tests;
mod tunnel;

pub use error::TunnelError;
pub use start::{START_BYTES_MAX, Start};
pub use stream::{Stream, StreamReceiver, StreamSender};
pub use tunnel::{End, STREAMS_MAX, Tunnel};

/// The line that `saltern-minion stdio` writes before the tunnel begins. A caller that has not seen
/// it knows that the minion did not start, and so that nothing has run.
pub const GREETING: &str = "saltern-tunnel 1\n";
