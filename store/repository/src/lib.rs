//! The git repositories that store every revision of files and pillar.
//!
//! Each source of an environment (a directory or a git commit) is stored as a *layer*. A *revision*
//! is the overlay of the environment's layers. Both are git commits.
//!
//! ```text
//!   a directory ── dir ──┐
//!                        ├─▶ layers ── overlay ─▶ a revision ── View ─▶ files by path
//!   a commit ── layer ───┘                            │
//!                                                Repository: git on disk, or memory
//! ```
//!
//! **Invariants.** A commit that is *held* (pinned by [`Repository::hold`]) is complete and
//! survives a power loss. The same files have the same ids on every master and in both engines.
//! Every tree walk has a budget of memory, steps and time, and every git process has resource
//! limits (ADR 50).
//!
//! This crate does not deal with Raft, and does not track which revision is current. Only
//! [`remote`] uses the network. Every call may block.

pub mod boundary;
mod budget;
pub mod content;
pub mod dir;
mod draft;
mod engine;
mod git;
pub mod layer;
pub mod manifest;
mod memory;
mod overlay;
pub mod passes;
mod recent;
pub mod remote;
pub mod roots;
mod scratch;
mod serve;
mod stream;
mod view;

pub use budget::TREE_PATHS_BYTES_MAX;
pub use engine::{ObjectInfo, Repository, RepositoryError};
pub use git::{GitRepository, UntrustedPack};
pub use memory::MemoryRepository;
pub use overlay::overlay;
pub use recent::ObjectCache;
pub use scratch::ScratchRepository;
pub use serve::{ResponseRanges, ServedRevision};
pub use view::{Listing, TreeCache, View, read_commit};
