//! A deterministic simulation of an entire cluster and its minions, in one thread and from one
//! seed.
//!
//! ```text
//!   shape, plan (pure) ──▶ world ── steps turmoil, injects and heals faults
//!                            ├── machine ── real masters and minions, on net and sim_io
//!                            ├── operator, miner, script, … ── send requests
//!                            ├── watch ── checks invariants after each step ──▶ violations
//!                            └── history ── lines ──▶ check (pure) ──▶ violations
//! ```
//!
//! **Invariants.** The same seed gives the same history, byte for byte. This crate does not read
//! the host's clock, use its random source or run threads concurrently. Neither does the product
//! code when it is given the simulated I/O.
//!
//! **Caveats.** The simulation differs from production in these ways:
//!
//! - RocksDB is replaced by the in-memory engine, ZeroMQ by turmoil's TCP, TLS by an id that is
//!   trusted, child processes by tasks, and HTTP by the calls that the API makes.
//! - An operation on a small file is never torn, because the single thread is not interrupted in
//!   it. A crash keeps a prefix of the unsynced writes to a log or to the tables.
//! - Machines crash between two steps, that is, between any two awaits that wait for a message or
//!   for time. A step takes one millisecond, or a few in a large cluster.
//! - The network never duplicates a message, because the transport is TCP. A request arrives twice
//!   only if it was sent twice, to one master after another or to two at once.
//! - All machines run the same build. An upgrade only raises the feature level that a master claims
//!   to support.

pub mod check;
pub mod cloud;
pub mod command;
pub mod history;
pub mod hunt;
pub mod list;
pub mod lockstep;
pub mod machine;
pub mod mine_writer;
pub mod net;
pub mod operator;
pub mod parallel;
pub mod plan;
pub mod process;
pub mod pusher;
pub mod reactor;
pub mod reactor_client;
pub mod reads;
pub mod requests;
pub mod revisions;
pub mod schedules;
pub mod script;
pub mod seeds;
pub mod sim_io;
pub mod socket;
pub mod state_runs;
pub mod thief;
pub mod volume;
pub mod watch;
pub mod workflow_jobs;
pub mod world;

pub use plan::Nemesis;
pub use world::{Options, Run, RunError, run};
