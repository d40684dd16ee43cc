//! Puts a master together from the crates below it, and runs its background tasks.
//!
//! [`Node`] starts the parts of a master in order and stops them in reverse. Production, the tests
//! and the simulation all start a master this way. They differ only in the [`Dependencies`] that
//! they pass.
//!
//! ```text
//!   node              starts and stops the parts
//!   service           routes each request from another master to the part that handles it
//!   background        the background tasks that every master runs
//!   raft_watch        logs changes of leader and quorum
//!   audit_export      copies the audit log to a file or to syslog
//!   backup_schedule   makes periodic backups
//!   remote_write      sends the statistics of hosts to Prometheus
//! ```
//!
//! This crate serves no HTTP: `saltern_api` does that on top of a running [`Node`].

pub mod audit_export;
pub mod background;
pub mod backup_schedule;
mod error;
mod node;
mod raft_watch;
pub mod remote_write;
mod service;

pub use error::{NodeError, StartError};
pub use node::{Dependencies, DiskWatch, Node, NodeConfig, bind_address, removal_message};
pub use saltern_gateway::{Gateway, GatewayConfig};
