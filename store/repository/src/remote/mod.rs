//! Git remotes of states and pillar, as in Salt's `gitfs_remotes` and `git_pillar`.
//!
//! ```text
//!   configuration ── WrittenRemotes ─▶ Remote ── Refs, RefMapping ─▶ a commit per environment
//!                                                                      │
//!                                    a master: a layer, from its own mirror
//!                                    any other program: a directory, from `check_out`
//! ```
//!
//! All programs share the rules for entries, for refs and for git's environment (ADR 140).

mod checkout;
pub mod contact;
mod entry;
mod refs;
mod written;

pub use checkout::{
    Checkout, CheckoutError, FailedEnvironments, check_out, check_out_each, overlay, pillar_sources,
};
pub use entry::{
    CredentialStore, InvalidRemote, Location, Locations, Password, RefType, Remote, RemoteEntry,
    RemoteOptions, Remotes, WrittenRemotes,
};
pub use refs::{RefMapping, Refs};

use serde::Deserialize;

/// An item of `fileserver_backend`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Backend {
    /// The directories in `file_roots`.
    Roots,
    /// The repositories in `gitfs_remotes`.
    #[serde(alias = "git")]
    Gitfs,
}

impl Backend {
    /// Returns whether this backend is in use with the `fileserver_backend` in `backends`. An empty
    /// list enables all backends.
    pub fn is_enabled_by(self, backends: &[Self]) -> bool {
        backends.is_empty() || backends.contains(&self)
    }

    /// Returns whether `backends` gives the files of remotes precedence over `file_roots`.
    pub fn are_remotes_first(backends: &[Self]) -> bool {
        backends.first() == Some(&Self::Gitfs)
    }
}
