//! The attacker: breaks everything below on purpose, and judges what came of it.
//!
//! ```text
//!   sim      masters and minions in one thread under one seed: every fault repeats
//!   real     whole clusters of real processes on this machine
//!   attack   the attack list: strangers and rogues at every port while a fleet works
//!   history  what happened, one line an operation: the form that all of them write
//!   check    what a history breaks: pure, one property a file
//!   report   a run as a page that people can look at
//!   command  the subcommands of `saltern-jepsen`
//! ```
//!
//! **It refuses** to call a run good that showed nothing, and an outcome known that nobody heard of.

pub mod attack;
pub mod check;
pub mod command;
pub mod history;
pub mod real;
pub mod report;
pub mod sim;
