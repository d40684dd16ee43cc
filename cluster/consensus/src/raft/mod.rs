//! The replicated log, by openraft: the only directory that knows its name.
//!
//! ```text
//!   truth ──propose──▶ Group ──▶ openraft core ──▶ log      (store::Log, group commit)
//!                        ▲   batch    │      └───▶ machine  (store::Tables, one batch an apply)
//!                        │            ▼
//!   other masters ◀── network / service: append streams, heartbeats and votes, snapshots
//! ```
//!
//! **Invariants.** An append is acknowledged only after its fsync. Pre-vote and leader transfer are
//! real messages here; openraft's defaults for both silently do nothing. A stream of appends ends
//! with the end of its responses, never with an error made up from it. A storage error stops the
//! process: a master that cannot trust its disk must not vote.
//!
//! **Caveat.** openraft is an alpha, pinned exactly; `jepsen/` is the gate for every update of it.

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
mod shipping;
pub mod subscribers;
mod timers;
pub mod types;

/// The target under which the library below writes its own log lines.
pub const LOG_TARGET: &str = "openraft";

/// An entry as it stands in the log, for tools that read a log without running it.
pub type StoredEntry = types::LogRecord;

pub use group::{Group, GroupConfig, GroupError, LeaderState};
pub use leader_contact::Heard;
pub use metrics_view::Leading;
