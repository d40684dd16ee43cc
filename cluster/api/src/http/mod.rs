//! The transport of the operators' API: HTTP/1.1 with JSON on a unix socket and on HTTPS, the same
//! router on both.
//!
//! ```text
//!   unix socket ── peer credentials ──┐
//!                                     ├─ connection ── Caller ── authorise ── role ── deadline ── routes::router
//!   TCP ── TLS 1.3 ── bearer token ───┘                  │
//!                                                        └─ unauthenticated: /livez /readyz /v1/cluster/join
//! ```
//!
//! **Invariants.** Connections are bounded in number, handshakes and headers in time, bodies in
//! bytes; a request is bounded in time ([`asking`](mod@asking)) unless it is a stream. One client
//! never has more of the connections, streams and reads than it leaves to others. Every
//! unsuccessful answer is a [`saltern_wire::api::ApiErrorBody`]. Nothing is read from the truth
//! before the caller is known, except by the open paths, which give away no more than health.
//!
//! **It refuses** to take a socket file from a process that still listens on it, and HTTP/2: one
//! connection carries one request at a time, so the bound on connections is the bound on requests.

pub mod asking;
pub mod authorise;
pub mod cluster;
pub mod error;
pub mod extract;
pub mod listen;
pub mod rate;
pub mod serve;
pub mod sight;
pub mod stall;

pub use asking::{Patience, asking};
pub use authorise::{Authenticator, Caller, Operator};
pub use error::HttpError;
pub use extract::{JsonBody, PathPart, Query};
pub use listen::{ListenError, bind_tcp, bind_unix};
pub use serve::{ConnectionContext, serve_tls, serve_unix};

#[cfg(test)]
mod tests;
