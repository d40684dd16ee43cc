//! Storage: the replicated log of this master, and the truth that applying it makes.
//!
//! ```text
//!                  consensus (Raft glue)    
//!          append, read │          │ apply                    create, stream, install
//!                       ▼          ▼                                    ▼
//!                   log::Log   state::Tables ─ view (reads)      snapshot::Snapshots
//!                       │          │
//!                       │          └─ machine: the only place where truth changes
//!                       │               └─ table: rows · overlay: changes of one call · index: what is hot, in memory
//!                       └────┬─────┘
//!                            kv: rocks (the real one) | memory (the simulation)
//!
//!   archive: a state as rows, out and in · directory: the three opened together · mark: how far the log had come · sound: corruption seen · check: offline
//! ```
//!
//! **Invariants.** [`machine`] is deterministic: equal logs make equal rows, on either engine.
//! Effects of a call and the position behind them are one batch. The log acknowledges only what is
//! synced. Everything stored is versioned and has a checksum, of ours or of the engine's blocks;
//! what cannot be read is noted in [`StoreHealth`] and stops this master instead of being served,
//! voted on or sent. What this crate cannot see is a data directory that was put back as a whole.
//!
//! **It refuses** to know about tokio, sockets, Raft or the wall clock. Calls block; a caller that
//! must not block uses a thread of its own.
//!
//! **Caveats.** Names behind ordinals are kept for ever (some 60 bytes each). A list of returns is
//! read in pages, so that a job which changes meanwhile is seen at two points in time.

pub mod archive;
pub mod check;
pub mod command;
pub mod dir;
pub mod error;
mod frame;
#[cfg(test)]
mod fuzz;
mod health;
mod index;
pub mod kv;
pub mod level;
pub mod log;
mod machine;
mod mark;
pub mod pillar;
mod priority;
pub mod secret;
mod shares;
pub mod snapshot;
mod table;
pub mod tables;
pub mod view;

pub use check::{CheckItem, CheckReport, Verdict, check};
pub use dir::Stores;
pub use error::StoreError;
pub use health::StoreHealth;
pub use log::{FlushBy, Log, LogEntry};
pub use priority::raise_priority;
pub use snapshot::{Manifest, Receiving, Snapshot, Snapshots};
pub use table::chain::Check;
pub use tables::{AppliedEntry, Item, Payload, Tables};
