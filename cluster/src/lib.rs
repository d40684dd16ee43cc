//! The `saltern-master` program: its subcommands ([`program`]) and its Tokio runtimes
//! ([`isolation`]).
//!
//! Each of the master's main crates imports only those to its right:
//!
//! ```text
//!   saltern_web ─▶ saltern_api ─▶ saltern_members ─▶ saltern_delivery ─▶ saltern_consensus
//! ```
//!
//! This crate builds the real dependencies (disk, clock, ZeroMQ, TLS) and passes them to
//! [`saltern_node::Node`].

// These macros panic if the reader has closed the pipe. Use `saltern_system::stdio` instead.
#![warn(clippy::print_stdout, clippy::print_stderr)]

#[cfg(test)]
mod fuzz;
pub mod isolation;
pub mod program;
