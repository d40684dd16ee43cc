//! The replicated log that masters share. Callers propose commands, read the tables, and subscribe
//! to applied entries.
//!
//! ```text
//!   propose ─▶ handle ─▶ raft ⇄ mesh ⇄ other masters
//!                ▲         └─▶ saltern_store
//!                └── applied entries, to every subscriber
//! ```
//!
//! The [`handle`] module is the only way to change the replicated state. Only [`raft`] depends on
//! the Raft library. [`replica`] defines the subset of the handle that higher crates need, as a
//! trait that tests implement in memory. [`pki`] and [`ca`] establish the identities of the
//! masters.
//!
//! Only proposals are forwarded to the leader. A master serves reads from its own copy of the
//! tables and reports how fresh that copy is. A proposal is never acknowledged before a majority
//! has stored it.
//!
//! This crate does not deal with minion sessions or HTTP.

pub mod admission;
pub mod ca;
pub mod feature_level;
pub mod handle;
pub mod integrity;
pub mod logical_clock;
pub mod mesh;
pub mod period;
pub mod pki;
pub mod quarantine;
pub mod raft;
pub mod replica;
pub mod space;
#[cfg(any(test, debug_assertions))]
pub mod testing;
pub mod upkeep;
