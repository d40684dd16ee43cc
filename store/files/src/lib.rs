//! The repositories that hold every revision of files and pillar.
//!
//! ```text
//!   a folder ── folder ──┐
//!                        ├─▶ layers ── overlay ─▶ a revision ── View ─▶ files by path
//!   a commit ── layer ───┘                            │
//!                                                Repository: git on disk, or memory
//! ```
//!
//! **Invariants.** A held commit is whole and survives a power loss. The same files give the same ids, on every master and in both
//! engines. Every walk is bounded by the limits of a tree.
//!
//! **It refuses** to know about Raft, the network and which revision is current. Every call may block.

mod draft;
mod engine;
pub mod folder;
mod git;
pub mod layer;
mod limits;
mod memory;
mod overlay;
mod stream;
mod view;

pub use engine::{Info, Repository, RepositoryError};
pub use git::GitRepository;
pub use memory::MemoryRepository;
pub use overlay::overlay;
pub use view::{Listing, View, read_commit};
