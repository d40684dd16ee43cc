//! The minion's side of guarded runs (ADR 148). `saltern_states::undo` decides whether a run is
//! confirmed or undone. This module tells it whether the host can still be managed, and makes sure
//! that some process takes that decision.
//!
//! - `prober` examines and repairs the agent. It compares with the `baseline` from before the run.
//! - `question` lets the installed program read the configuration and make the [`handshake`].
//! - `caches` keeps cached names and neighbours from hiding a fault.
//! - `process` finds the running agent, and `systemd` its service.
//! - `launcher` and `units` start `saltern-minion guard`, and `program` keeps that possible.
//!
//! The job's supervisor normally reaches the verdict. Otherwise `saltern-minion guard` does:
//!
//! | What is lost | Who starts the guard |
//! |---|---|
//! | the supervisor | the agent |
//! | the supervisor and the configuration | `saltern-minion run`, before it reads anything else |
//! | the supervisor and the agent | a transient unit of systemd |
//! | the power, while the agent's service is disabled | a unit that systemd starts at boot |
//!
//! Several guards may run at once, because they take turns under one lock.

pub(crate) mod baseline;
mod caches;
pub mod handshake;
pub(crate) mod launcher;
mod prober;
pub(crate) mod process;
mod program;
pub(crate) mod question;
mod systemd;
mod units;

pub use prober::HostProber;
pub(crate) use prober::is_unit_redefined;
