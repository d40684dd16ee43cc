//! The minion: attaches to any master of a cluster, runs jobs at most once, and delivers their
//! outcomes.
//!
//! ```text
//!   main · cli · config          what an operator types and writes
//!   agent                        the loop; everything below is what it decides with and acts through
//!     trust · rules · ledger     whom to obey, what to run            pure
//!     attach · delivery          where to attach, what to send        pure
//!     directory · journal · outbox  what is on disk
//!     mine · grains              what it publishes of itself
//!     executor · supervisor      where jobs run
//!     refusals                   what was not taken, counted
//!     modules                    what they can do
//!     saltern_states             runs of states, and how they reach the masters
//! ```
//!
//! **Invariants.** A job starts at most once in the life of a data directory. An outcome leaves the
//! disk only after the truth has it. Only masters of the newest verified master list are obeyed.
//! The end of the agent is not the end of its jobs.
//!
//! **It refuses** Raft and RocksDB, trust on first use, and to guess: a job lost in a crash is
//! reported as interrupted, and what exceeds a limit is refused with the reason.

pub mod agent;
pub mod attach;
pub mod cli;
pub mod config;
pub mod credit;
pub mod delivery;
pub mod executor;
pub mod freshness;
pub mod journal;
pub mod ledger;
pub mod mine;
pub mod outbox;
pub mod refusals;
pub mod reserve;
pub mod rules;
pub mod supervisor;
pub mod trust;

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod testing;

pub use agent::{Agent, AgentHandle, StartError, Status};
pub use config::Config;
pub use executor::{Executor, InProcess};
pub use saltern_modules as modules;
pub use saltern_modules::{dir, grains};
