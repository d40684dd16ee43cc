//! Brings files and pillar data into the cluster, and lets operators browse them.
//!
//! An environment can have several sources. Each source contributes a *layer*, which is a git
//! commit with its files. A revision of the environment is the overlay of all its layers.
//!
//! ```text
//!   git push ───────────── smart ──┐
//!   saltern files push ─── upload ─┤ layers
//!   file_roots ─────────── roots ──┼────────▶ publish: overlay ─▶ check ─▶ replicate and propose
//!   gitfs_remotes ──────── remote ─┘                                       (cluster/fileserver)
//! ```
//!
//! A change replaces all sources of one kind in one environment at once, and only if they are still
//! the ones that its author started from. If a source is rejected, unreadable or offline, it keeps
//! its previous layer, and the environment is recorded as stale. Without configured sources,
//! nothing is scanned or fetched.
//!
//! Git branches are not stored on disk. They are derived from the replicated state, so they only
//! move when a log entry is applied.

mod accounts;
pub mod binaries;
pub mod branch;
pub mod browse;
mod check;
mod follow;
pub mod git_http;
mod isolate;
mod missing;
mod publish;
mod remote;
mod rollback;
mod roots;
mod slots;
mod spool;
mod stale;
mod unwatched;
pub mod upload;

pub use follow::Followers;
pub use publish::{Pusher, Sources};
pub use unwatched::UnwatchedRoots;

#[cfg(test)]
mod tests;
