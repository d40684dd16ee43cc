//! The model of the replicated state: the records that masters store, and the rules that need no
//! tables. `saltern-store` applies the log to these records, and the API returns many of them.
//!
//! ```text
//!   automation       rules, schedules, returners, orchestrations, rollouts and their windows
//!   event            the events in the log; `event_types` lists the kinds
//!   job, host        the outcome of a job, and the state runs and drift of a host
//!   key              the keys of minions
//!   environment      the revisions and sources of each environment
//!   rollback         the selection of earlier revisions, and the hold after a rollback
//!   binary           the minion binaries that admins upload for upgrades
//!   cloud            the machines that the cluster creates at providers
//!   saved_command    jobs that are stored under a name, to be run again
//!   webhook          HTTP requests from other systems that become events
//!   settings         the settings of the cluster
//!   profile          timing profiles for the latency between masters
//!   audit            the hash-chained audit log
//!   archive          the backup format: all replicated state in one file
//!   refusal, reason  why a command was refused, and why something failed, as codes with values
//!   api_error        the error that a client gets for a refusal or a failure
//! ```
//!
//! Minions do not link this crate. What they exchange with masters is in `saltern-wire`. Like that
//! crate, this one performs no I/O, and links neither RocksDB nor Raft, so clients can use it.

pub mod api_error;
pub mod archive;
pub mod audit;
pub mod automation;
pub mod binary;
#[cfg(debug_assertions)]
#[cfg(test)]
mod build_table_tests;
pub mod cloud;
pub mod environment;
pub mod event;
pub mod event_types;
pub mod host;
pub mod job;
pub mod key;
mod message;
pub mod profile;
pub mod reason;
pub mod refusal;
pub mod rollback;
pub mod saved_command;
pub mod settings;
pub mod webhook;
