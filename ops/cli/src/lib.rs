//! The operator's command line: the program `saltern`.
//!
//! ```text
//!   main ─▶ cli/*      one file per noun: parses arguments, sends requests, picks the exit code
//!             │ requests
//!             ▼
//!    saltern_client    HTTP, JSON and server-sent events over a Unix socket or TLS, with failover
//!             │ responses (saltern_api_types)
//!             ▼
//!          output/*    one file per format: nested (Salt's), json, yaml, ndjson, table
//! ```
//!
//! Data goes to stdout and everything else goes to stderr. Every kind of failure has one exit code
//! ([`cli::CliError::exit_code`]). Every write carries a request id, so retrying it at another
//! master is harmless.
//!
//! When the program is invoked under the name of one of Salt's programs, it has that program's
//! flags and output. See [`compat`].
//!
//! [`demo`] runs a guided tour on a local cluster from [`saltern_fleet`].
//!
//! This crate does not deal with Raft, RocksDB or ZeroMQ. It talks to masters only through
//! [`saltern_api_types`].

// These macros panic if the reader has closed the pipe. Use `saltern_system::stdio` instead.
#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod cli;
pub mod compat;
pub mod demo;
pub mod output;
pub mod termination;
