//! Cluster membership, and the backup and recovery of the cluster's data.
//!
//! [`bootstrap`] creates or joins a cluster, and [`membership`] adds and removes masters.
//! [`regions`] adapts the cluster to the latency between its masters. [`backup`] and [`recover`]
//! bring back lost data, and [`drill`] injects faults at an operator's request. `saltern_node`
//! combines these with the other parts of a master.
//!
//! This crate does not run without a cluster's credentials. It does not serve HTTP either, but
//! reports errors as [`saltern_api_types::ApiError`].

pub mod backup;
pub mod bootstrap;
pub mod drill;
pub mod http;
mod master_list;
pub mod membership;
pub mod new_cluster;
pub mod recover;
pub mod regions;
pub mod settings;
