//! A master's storage: its copy of the replicated log, the tables that result from applying the
//! log, and their snapshots.
//!
//! ```text
//!                  consensus (Raft glue)
//!          append, read │          │ apply                    create, stream, install
//!                       ▼          ▼                                    ▼
//!                   log::Log   tables::Tables ─ view (reads)     snapshot::Snapshots
//!                       │          │
//!                       │          └─ machine: the only code that changes the replicated state
//!                       │               ├─ table: the rows
//!                       │               ├─ overlay: the changes of one call
//!                       │               └─ index: frequently used data, in memory
//!                       └────┬─────┘
//!                            kv: rocks (production) | memory (simulation)
//! ```
//!
//! Around these, `dir` opens the log, tables and snapshots together, and `archive` exports and
//! imports the rows for backups. `mark` records how far the log was synced, `health` records
//! detected corruption, and `check` verifies a data directory offline.
//!
//! The state machine is deterministic: equal logs produce equal rows, on either engine. The changes
//! of one apply call are written in the same batch as the new applied position. The log
//! acknowledges only entries that are synced to disk.
//!
//! Everything stored has a version and a checksum, either ours or that of the engine's blocks.
//! Data with a wrong checksum is recorded in [`StoreHealth`] and stops this master, so it is never
//! served, voted on or replicated. A row that has the right checksum but does not decode is a
//! [`bad_row`], which fails only what needs it. This crate cannot detect that a whole data
//! directory was replaced by an older copy.
//!
//! This crate does not use tokio, sockets, Raft or the wall clock. Its calls block, so a caller
//! that must not block needs a dedicated thread.
//!
//! There are two limitations. The minion id of every ordinal (a minion's dense number) is stored
//! forever, at about 60 bytes each. A job's returns are read in pages, so a job that changes during
//! the read is seen at two points in time.

pub mod archive;
pub mod bad_row;
pub mod check;
pub mod clock;
pub mod command;
pub mod dir;
pub mod error;
mod fair_limit;
pub mod feature_level;
mod frame;
#[cfg(test)]
mod fuzz;
pub mod gateway;
pub mod grains;
mod health;
mod index;
mod job_catalog;
pub mod kv;
pub mod log;
mod machine;
mod mark;
mod package_catalog;
pub mod packages;
pub mod pillar;
mod priority;
pub mod quota;
pub mod repair;
pub mod returns;
pub mod secret;
pub mod snapshot;
mod table;
pub mod tables;
pub mod view;
pub mod webhook;

pub use check::{CheckItem, CheckReport, CheckVerdict, check};
pub use dir::Stores;
pub use error::StoreError;
pub use health::StoreHealth;
pub use log::{FlushBy, Log, LogEntry};
pub use priority::raise_priority;
pub use snapshot::{IncomingSnapshot, Manifest, Snapshot, Snapshots};
pub use table::chain::HashSample;
pub use tables::{AppliedEntry, CommittedEntry, Payload, Tables, entry_being_applied};
