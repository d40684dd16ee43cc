//! The transport between minions and masters. It carries each minion's encrypted two-way session
//! (port 4506) and each master's fan-out, which broadcasts to all its minions (port 4505).
//!
//! ```text
//!   minion                                          master
//!   call::Session ── Noise, chunks ── Link ──────── serve::ServedSession
//!   subscriber::Subscriber ◀── sealed frames ────── publisher::Publisher
//!            └────────── wire::io::Transport ──────────┘
//!                 zmq (ZeroMQ behind the ZMTP proxy)   ·   memory (tests, simulation)
//!                  └─ over TCP or quic
//! ```
//!
//! Only `zmq` uses ZeroMQ.
//!
//! The identity of a session's peer is the one that it proved in the handshake. Data from a socket
//! is checked against a size limit before it is stored, and decrypted before it is decoded. A link
//! or subscription is finished after its first failure. This crate never reconnects or retries,
//! because the minion decides which master to try next. Only within one attempt does it fall back
//! from QUIC to TCP.
//!
//! The transport does not interpret jobs and stores nothing on disk.

mod admission;
pub mod call;
pub mod channel;
pub mod congestion;
pub mod memory;
pub mod publisher;
pub mod quic;
pub mod refusal;
pub mod serve;
pub mod subscriber;
pub mod zmq;
