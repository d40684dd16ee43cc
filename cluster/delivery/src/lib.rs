//! Jobs out, returns in, and which minion is attached where.
//!
//! ```text
//!   submit ─▶ log ─▶ publish ─▶ minions ─▶ sessions ─▶ inbox ─▶ log ─▶ watch
//! ```
//!
//! **Invariants.** Each master publishes what it applies to the minions that are attached to it.
//! Applied entries are hints: a subscriber that missed some repairs itself from the tables.
//! [`presence`] stays in memory.
//!
//! **It refuses** to know about Raft, the membership of masters, or HTTP: it holds a
//! [`saltern_consensus::replica::Replica`].

pub mod inbox;
pub mod presence;
pub mod publish;
pub mod sessions;
pub mod submit;
pub mod target;
pub mod watch;
