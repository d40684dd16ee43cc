//! The test laboratory: the surroundings in which tests and benchmarks run a fleet of
//! `saltern-fleet`. No shipped program links this crate.
//!
//! [`net`] gives each process its own virtual host, within the Linux namespaces that [`namespaces`]
//! creates. [`postgres`] starts a database for returners, and [`ssh`] starts hosts with an OpenSSH
//! server. [`stock`] runs Salt's own minion and master. [`schema`] validates the output of
//! commands.
//!
//! This crate does not link the master or the minion. It runs their programs and uses the API.

pub mod namespaces;
pub mod net;
pub mod postgres;
pub mod schema;
pub mod ssh;
pub mod stock;
