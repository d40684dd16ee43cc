//! QUIC, as a second way to carry the frames of sessions and of the fan-out (ADR 94).
//!
//! ```text
//!   minion                                                  master
//!   QuicStream ─ Connection ─ client ══ UDP ══ server ─ Connection ─ QuicStream
//!                                                 └─ the port's limiter
//! ```
//!
//! A [`QuicStream`] is an ordered stream of bytes in both directions, like a TCP connection. Unlike
//! one, it survives a change of the minion's address. Everything above it is the code that also
//! serves TCP, so both protocols share their limits, their queues and their subscription tokens.
//!
//! TLS proves nothing here. The certificate is generated at each start and is never checked. The
//! session's own handshake authenticates and encrypts, exactly as it does over TCP.
//!
//! Only this directory uses quinn. It drives quinn's state machines itself, because a panic inside
//! quinn's own tasks cannot be caught. Every call into the library goes through
//! [`saltern_system::panic`], so a panic there ends connections, but not the process.

mod client;
mod config;
mod congestion;
mod connection;
mod cuts;
mod server;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use client::connect;
pub(crate) use config::ServerSettings;
pub(crate) use cuts::Cuts;
pub(crate) use server::serve;
pub(crate) use stream::QuicStream;

/// The `tracing` target of the QUIC library's own messages.
pub const LOG_TARGET: &str = "quinn_proto";
