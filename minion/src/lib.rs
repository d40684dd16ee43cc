//! The minion. It attaches to any master of a cluster, runs each job at most once, and delivers the
//! outcomes.
//!
//! | Modules | Purpose |
//! |---|---|
//! | `main`, `cli`, `config` | The command line and the configuration file |
//! | `agent` | The event loop, which drives all modules below |
//! | `trust`, `job_rules`, `ledger` | Which masters to trust and which jobs to run (no I/O) |
//! | `attach`, `delivery` | Which master to attach to and which outcomes to send (no I/O) |
//! | `dir`, `journal`, `outbox`, `event_outbox` | The files in the data directory |
//! | `mine`, `grains` | The data that the minion publishes about itself |
//! | `schedule` | When the minion's own schedules run, and which runs are not reported yet |
//! | `beacons` | The checks with which the minion reports trouble on its host |
//! | `statistics` | When the host is sampled, and which rows the masters still need |
//! | `executor`, `supervisor` | The processes that run jobs |
//! | `guard` | The probes and processes with which a host recovers from a run that cuts it off |
//! | `packages` | The decisions on when the host's packages are listed and reported |
//! | `refusals` | Counters of rejected messages |
//! | `modules` | The execution functions |
//! | `saltern_states` | State runs and their requests to the masters |
//!
//! **Invariants.** A job starts at most once in the lifetime of a data directory. An outcome is
//! deleted from disk only after the masters have committed it. The minion obeys only the masters in
//! the newest verified master list. Jobs keep running when the agent exits.
//!
//! The minion does not depend on Raft or RocksDB, and does not trust a master on first use. It
//! never guesses: a job that was lost in a crash is reported as interrupted, and anything that
//! exceeds a limit is refused with the reason.

// These macros panic if the reader has closed the pipe. Use `saltern_system::stdio` instead.
#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod agent;
pub mod attach;
pub mod beacons;
pub mod cli;
pub mod config;
pub mod credit;
pub mod delivery;
pub mod disk_reserve;
pub mod event_outbox;
pub mod executor;
pub mod freshness;
pub mod guard;
pub mod job_rules;
pub mod journal;
pub mod ledger;
pub mod mine;
pub mod outbox;
pub mod packages;
mod record_file;
pub mod refusals;
pub mod schedule;
pub mod statistics;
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
pub use saltern_states::definitions;
