//! `saltern-master`, the program: its subcommands ([`program`]) and the runtimes that it runs on
//! ([`isolation`]).
//!
//! ```text
//!   saltern_api ─▶ saltern_members ─▶ saltern_delivery ─▶ saltern_consensus      each imports only what stands right of it
//! ```
//!
//! This crate builds the real edges (disk, clock, ZeroMQ, TLS) and hands them to
//! [`saltern_node::Node`].

#[cfg(test)]
mod fuzz;
pub mod isolation;
pub mod program;
