//! One replicated log between masters: propose a command, read the tables, follow what is applied.
//!
//! ```text
//!   propose ─▶ truth ─▶ raft ⇄ mesh ⇄ other masters
//!                ▲        └─▶ saltern_store
//!                └── applied entries, to every subscriber
//! ```
//!
//! [`handle`] is the only way to change anything. [`raft`] is the only directory that knows the
//! Raft library. [`replica`] is the part of the truth that the crates above need, as a trait that
//! tests implement in memory. [`pki`] and [`ca`] say who the masters are.
//!
//! **Invariants.** Only proposals are forwarded to the leader; a master answers reads from its own
//! copy and says how fresh that is.
//!
//! **It refuses** to acknowledge what no majority holds, and to know about minions' sessions or
//! HTTP.

pub mod admission;
pub mod ca;
pub mod handle;
pub mod integrity;
pub mod level;
pub mod mesh;
pub mod period;
pub mod pki;
pub mod quarantine;
pub mod raft;
pub mod replica;
pub mod space;
pub mod stamper;
#[cfg(feature = "testing")]
pub mod testing;
pub mod upkeep;
