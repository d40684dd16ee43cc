//! The model of the replicated state: the records that masters store, and the rules that need no
//! tables. `saltern-store` applies the log to these records, and the API returns many of them.
//!
//! ```text
//! Permissions and secrets
//!   access              roles, grants, API tokens and the access rules of users
//!   sealed_call         the arguments of calls that are sensitive, and their sealing
//!   secret              the records of secrets, and the minions that may read them
//!   audit               the hash-chained audit log
//!
//! Minions
//!   key                 the keys of minions
//!   stock               the keys of stock minions, and their answers to a gateway's queries
//!   enrolment           the secrets with which new minions get their keys accepted
//!   label               the rules for the labels of minions
//!   host                the state runs and the drift of a host
//!   packages            the summary of a host's packages, and its patch status
//!   freeze              bans on state runs and on new revisions, with their scopes
//!   binary              the minion binaries that admins upload for upgrades
//!   cloud               the machines that the cluster creates at providers
//!
//! Jobs, events and automations
//!   job, batch          the outcome of a job, and the rules and progress of a batch
//!   saved_command       jobs that are stored under a name, to be run again
//!   event, event_types  the events in the log, and the description of each type
//!   webhook             HTTP requests from other systems that become events
//!   automation          rules, schedules, returners, orchestrations and maintenance windows
//!   rollout             the waves, the budget and the progress of rollouts
//!   http_request        the URLs and headers that a master may send
//!
//! Files
//!   environment         the revisions of each environment
//!   lacking             the rule for whether a host has a revision
//!   rollback            the selection of earlier revisions, and the freeze of an environment
//!   open_work           the work that a freeze or a rollback of an environment pauses
//!   staging             the staged revisions of protected environments, and their promotion
//!
//! The cluster
//!   settings            the settings of the cluster
//!   profile             timing profiles for the latency between masters
//!   remote_write        the state of remote write, as masters report it to each other
//!   backup_format       the archive of a backup: all replicated state in one file
//!
//! Refusals and failures
//!   refusal, reason     why a command was refused, and why something failed, as codes with values
//!   message             a reason inside a record that is both stored and returned by the API
//!   api_error           the error that a client gets for a refusal or a failure
//! ```
//!
//! Minions do not link this crate. What they exchange with masters is in `saltern-wire`. Like that
//! crate, this one performs no I/O, and links neither RocksDB nor Raft, so clients can use it.

pub mod access;
pub mod api_error;
pub mod audit;
pub mod automation;
pub mod backup_format;
pub mod batch;
pub mod binary;
#[cfg(debug_assertions)]
#[cfg(test)]
mod build_table_tests;
pub mod cloud;
pub mod enrolment;
pub mod environment;
pub mod event;
pub mod event_types;
pub mod freeze;
pub mod host;
pub mod http_request;
pub mod job;
pub mod key;
pub mod label;
pub mod lacking;
#[cfg(test)]
mod library_tests;
mod message;
pub mod open_work;
pub mod packages;
pub mod profile;
pub mod reason;
pub mod refusal;
pub mod remote_write;
pub mod rollback;
pub mod rollout;
pub mod saved_command;
pub mod sealed_call;
pub mod secret;
pub mod settings;
pub mod staging;
pub mod stock;
pub mod webhook;
