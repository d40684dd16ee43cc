//! The transport of the operators' API: JSON over HTTP/1.1, on a Unix socket and on HTTPS. Both use
//! the same router.
//!
//! ```text
//!   Unix socket ── peer credentials ─┐
//!                                    ├─ Caller ── authorise ── role ── deadline ── routes::router
//!   TCP ── TLS 1.3 ── bearer token ──┘    │
//!                                         └─ unauthenticated: /livez /readyz /v1/cluster/join
//! ```
//!
//! The number of connections and the size of bodies are limited. Handshakes and headers have
//! timeouts, and every request except a stream has a deadline
//! ([`request_context`](mod@request_context)). No client can take more connections, streams or
//! reads than it leaves for others.
//!
//! Every error response is a [`saltern_api_types::ApiErrorBody`]. The replicated state is not read
//! before the caller is authenticated. The unauthenticated paths are the exception, and they reveal
//! nothing but health and the ways of signing in. A webhook under `/hook/` is authenticated by its
//! own secret.
//!
//! This module never takes over a socket file on which another process still listens. It does not
//! support HTTP/2. Each connection carries one request at a time, so the limit on connections also
//! limits requests.

pub mod authorise;
mod catch_up;
pub mod cluster;
pub mod error;
pub mod extract;
pub mod guesses;
pub mod json;
pub mod listen;
pub mod origin;
pub mod panic;
pub mod rate;
pub mod request_context;
pub mod scope;
pub mod serve;
pub mod stall;
mod unread_body;
pub mod users;
mod verified;

pub use authorise::{Authenticator, Caller, Operator};
pub use error::HttpError;
pub use extract::{JsonBody, PathPart, Query};
pub use listen::{ListenError, bind_tcp, bind_unix};
pub use request_context::{DeadlineState, current_request};
pub use serve::{ConnectionContext, serve_plain, serve_tls, serve_unix};

#[cfg(test)]
mod tests;
