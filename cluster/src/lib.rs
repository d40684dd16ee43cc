//! The `saltern-master` program: its subcommands ([`program`]), its Tokio runtimes
//! ([`isolation`]) and the settings of its [`allocator`].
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

pub mod allocator;
#[cfg(test)]
mod fuzz;
pub mod isolation;
pub mod program;
