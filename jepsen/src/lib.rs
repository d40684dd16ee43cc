//! The attacker: breaks everything below on purpose, and judges what came of it.
//!
//! ```text
//!   real     whole clusters of real processes on this machine
//!   attack   the attack list: strangers and rogues at every port while a fleet works
//!   check    what a history breaks: pure, one property a file
//!   report   a run as a page that people can look at
//!   command  the subcommands of `saltern-jepsen`
//! ```
//!
//! **It refuses** to pass a run that showed nothing, or to guess an outcome that the client never
//! learned.

pub mod attack;
pub mod check;
pub mod command;
pub mod real;
pub mod report;
