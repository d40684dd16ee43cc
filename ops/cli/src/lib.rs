//! The operator's command line: the program `saltern`.
//!
//! ```text
//!   main ─▶ cli/*      one noun a file: reads arguments, asks, decides the exit code
//!             │ asks
//!             ▼
//!    saltern_client    HTTP + JSON + server-sent events over a unix socket or TLS; goes on to the next master by itself
//!             │ answers of saltern_wire::api
//!             ▼
//!          output/*    one format a file: nested (Salt's), json, yaml, ndjson, table
//! ```
//!
//! **Invariants.** Data goes to stdout and everything else to stderr. Every way to end has one exit
//! code ([`cli::CliError::exit_code`]). Every write carries a request id, so that asking another
//! master is harmless.
//!
//! Called by the name of one of Salt's programs it has that program's flags and output: [`compat`].
//!
//! [`demo`] gives its tour on a cluster of [`saltern_lab`].
//!
//! **It refuses** to know about Raft, RocksDB or ZeroMQ: it speaks [`saltern_wire::api`] and
//! nothing else.

pub mod cli;
pub mod compat;
pub mod demo;
pub mod ending;
pub mod output;
