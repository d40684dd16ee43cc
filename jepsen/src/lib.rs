//! Jepsen-style testing for Saltern. This crate injects faults into clusters, attacks them, and
//! checks that the promises still held.
//!
//! - [`real`] runs whole clusters of real processes on this machine.
//! - [`attack`] attacks every port, as an outsider and as a malicious minion, while a fleet works.
//! - [`check`] finds the violations in a history. The checkers are pure, with one property per
//!   file.
//! - [`disk`] moves and replaces the files of a running cluster.
//! - [`report`] renders a run as a web page.
//! - [`command`] holds the subcommands of `saltern-jepsen`.
//!
//! A run that exercised nothing does not pass. An outcome that the client never learned is never
//! guessed.

pub mod attack;
pub mod check;
pub mod command;
pub mod disk;
pub mod real;
pub mod report;
