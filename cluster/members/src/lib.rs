//! Which masters belong to the cluster, and what becomes of its data.
//!
//! [`founding`] makes a cluster and joins one, [`membership`] changes it, [`regions`] adapts it to distances. [`backup`] and
//! [`recover`] bring its data back, and [`drill`] injects faults on an operator's request. [`node`] starts all parts of a master in
//! order and stops them in reverse.
//!
//! **It refuses** to run without the credentials of a cluster, and to serve HTTP: errors are [`saltern_wire::api::ApiError`].

pub mod audit_export;
pub mod backup;
mod core_watch;
mod directory;
pub mod drill;
pub mod duties;
mod failure;
pub mod founding;
pub mod membership;
pub mod node;
pub mod recover;
pub mod regions;
pub mod service;
pub mod settings;
pub mod succession;
