//! How files and pillar get into the cluster, and how operators read them back.
//!
//! ```text
//!   git push ───────────── smart ──┐
//!   saltern files push ─── upload ─┤ layers
//!   file_roots ─────────── roots ──┼────────▶ publish: overlay ─▶ check ─▶ replicate and propose (cluster/fileserver)
//!   gitfs_remotes ──────── remote ─┘
//! ```
//!
//! **Invariants.** A change replaces all sources of one kind in one environment at once, and only
//! those that its maker had seen. What is refused, unreadable or away leaves the former revision in
//! place. Without configured sources nothing runs.
//!
//! **It refuses** to keep branches on disk: they are read from the truth, so they move by apply
//! alone.

mod accounts;
pub mod browse;
mod check;
mod follow;
mod publish;
mod remote;
mod roots;
pub mod smart;
mod spool;
mod turns;
mod unwatched;
pub mod upload;

pub use follow::Followers;
pub use publish::{Pusher, Sources};
pub use unwatched::UnwatchedRoots;

#[cfg(test)]
mod tests;
