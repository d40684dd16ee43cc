//! Which masters belong to the cluster, and what becomes of its data.
//!
//! [`bootstrap`] makes a cluster and joins one, [`membership`] changes it, [`regions`] adapts it to
//! distances. [`backup`] and [`recover`] bring its data back, and [`drill`] injects faults on an
//! operator's request. `saltern_node` puts these together with the other parts of a master.
//!
//! **It refuses** to run without the credentials of a cluster, and to serve HTTP: errors are
//! [`saltern_wire::api::ApiError`].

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
