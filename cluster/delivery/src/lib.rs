//! Delivers jobs to minions, collects their returns, and tracks which master each minion uses.
//!
//! ```text
//!   submit ─▶ log ─▶ publish ─▶ minions ─▶ sessions ─▶ inbox ─▶ log ─▶ watch
//! ```
//!
//! Each master publishes the jobs that it applies to the minions that have a session with it.
//! Notifications of applied entries are only hints, so a subscriber that misses some catches up
//! from the tables. [`presence`], the record of which minion is connected where, is held in memory
//! and is not written to the log.
//!
//! This crate does not depend on Raft, the membership of masters or HTTP. It reaches the replicated
//! state only through [`saltern_consensus::replica::Replica`].

pub mod inbox;
pub mod presence;
pub mod publish;
pub mod sessions;
pub mod submit;
pub mod target;
pub mod watch;
