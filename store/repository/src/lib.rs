//! The repositories that hold every revision of files and pillar.
//!
//! ```text
//!   a directory ── directory ──┐
//!                        ├─▶ layers ── overlay ─▶ a revision ── View ─▶ files by path
//!   a commit ── layer ───┘                            │
//!                                                Repository: git on disk, or memory
//! ```
//!
//! **Invariants.** A held commit is whole and survives a power loss. The same files give the same
//! ids, on every master and in both engines. Every walk has one budget of memory, steps and time,
//! and every git process has limits (ADR 50).
//!
//! **It refuses** to know about Raft, the network and which revision is current. Every call may
//! block.

pub mod boundary;
mod budget;
pub mod dir;
mod draft;
mod engine;
mod git;
pub mod layer;
mod memory;
mod overlay;
mod recent;
mod stream;
mod view;

pub use budget::TREE_PATHS_BYTES_MAX;
pub use engine::{Info, Repository, RepositoryError};
pub use git::{ForeignPack, GitRepository};
pub use memory::MemoryRepository;
pub use overlay::overlay;
pub use recent::Recent;
pub use view::{Listing, TreeCache, View, read_commit};
