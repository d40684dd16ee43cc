//! A master's HTTP API for operators, and its web UI.
//!
//! ```text
//!   server ─▶ http (authentication, deadlines) ─┬─▶ routes      JSON, events, metrics
//!                                               └─▶ dashboard   HTML, from the same handlers
//! ```
//!
//! This crate does not decide the effect of a write. Its handlers validate a request, propose a
//! command, and report the result of applying it.

pub mod dashboard;
pub mod download;
pub mod http;
pub mod reports;
pub mod routes;
pub mod server;
