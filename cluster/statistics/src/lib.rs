//! Keeps the statistics of all hosts on a master.
//!
//! ```text
//!   this master's minions ── receive ──┐                  ┌─▶ newest, rows ─▶ graphs, scraping
//!                                      ├─▶ database ──────┤
//!   other masters ──── replication ────┘       ▲          └─▶ feed ─▶ other masters, remote write
//!                                            upkeep
//! ```
//!
//! Every master stores the rows of every host, in a database of its own next to the replicated
//! state. Statistics never enter the Raft log, and need no quorum (ADR 86).
//!
//! # Invariants
//!
//! - Storing a row twice changes nothing, and rows may arrive in any order.
//! - A row that one living master has reaches every master that has room for it.
//! - No failure here stops the master. A damaged database is deleted and copied again.
//! - Statistics give way to the log: they are refused first under load, and their oldest rows are
//!   deleted before the disk reaches its reserve.

mod cluster;
mod cutoffs;
mod database;
mod error;
pub mod export;
mod feed;
mod forecast;
pub mod graphs;
mod handle;
mod receive;
pub mod remote_write;
mod replication;
mod row;
mod status;
pub mod summary;
#[cfg(test)]
mod test_hosts;
#[cfg(test)]
mod tests;
mod upkeep;

pub use error::StatisticsError;
pub use feed::{FeedEntry, FeedPage, FeedPosition, FeedScope};
pub use handle::{Statistics, StoreConfig};
pub use row::{COARSE_STEP, Newest, Resolution, StoredRow};
pub use status::{Refusal, StoreStatus};
