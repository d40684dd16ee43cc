//! A master's HTTP API for operators.
//!
//! ```text
//!   server ─▶ http (authentication, deadlines) ─┬─▶ routes   JSON, events, metrics
//!                                               └─▶ pages    HTML, from the same handlers
//! ```
//!
//! This crate does not decide the effect of a write. Its handlers validate a request, propose a
//! command, and report the result of applying it.
//!
//! The pages are in the crate `saltern-web`. The program passes them in as [`routes::Pages`], so an
//! edit of a page does not compile this crate.
//!
//! # What is public
//!
//! - The program uses [`server`], the listeners in [`http`], and [`routes::Api`].
//! - The pages use the handlers in [`routes`] with their query types, and the middleware and the
//!   extractors in [`http`]. They also use a few reads that the handlers are built from, such as
//!   [`routes::job::view`], when a page needs more than one response holds.
//!
//! The function that proposes a command for an operator is private. A page makes such a change by
//! calling the handler, so it passes the same checks as a request to the API. Only the sign-out,
//! which the API does not have, is proposed by the web UI itself.

pub mod download;
pub mod http;
pub mod reports;
pub mod routes;
pub mod server;
