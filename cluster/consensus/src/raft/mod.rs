//! The replicated log, built on openraft. No other directory refers to openraft.
//!
//! ```text
//!  caller ──propose──▶ Group ──▶ openraft core ──▶ log      (store::Log, group commit)
//!                        ▲   batch    │      └───▶ machine  (store::Tables, one batch an apply)
//!                        │            ▼
//!   other masters ◀── network / service: append streams, heartbeats and votes, snapshots
//! ```
//!
//! The implementation follows these rules:
//! - An append is acknowledged only after its fsync.
//! - Pre-votes and leader transfers are sent as real messages, because openraft's default
//!   implementations of both silently do nothing.
//! - A stream of appends simply ends when its responses end. That end is never turned into an
//!   error.
//! - A storage error stops the process, because a master that cannot trust its disk must not vote.
//!
//! Even a patch release of openraft can change its behaviour, so its version is pinned exactly.
//! Every update of it must pass the tests in `jepsen/`.

mod batch;
pub mod compaction;
pub mod force_new_cluster;
pub mod group;
mod leader_contact;
pub mod log;
pub mod machine;
pub mod meters;
mod metrics_view;
pub mod network;
mod piggyback;
mod restart;
pub mod runtime;
pub mod service;
pub mod skip;
mod snapshot_transfer;
pub mod subscribers;
mod timers;
pub mod types;
mod writers;

/// The `tracing` target of openraft's own log messages.
pub const LOG_TARGET: &str = "openraft";

/// A log entry as it is stored on disk, for tools that read a log without running Raft.
pub type StoredEntry = types::LogRecord;

pub use group::{Group, GroupConfig, GroupError, LeaderState};
pub use leader_contact::LeaderContactTimes;
pub use metrics_view::LeaderSummary;
