//! Revisions of files and pillar, in git's own format.
//!
//! ```text
//!   commit (a revision) ─▶ tree (Root) ─┬─ files ─▶ tree ─▶ … ─▶ blob      what salt:// names
//!     │                                 └─ modes ─▶ blob (Modes)           only if a mode is neither 644 nor 755
//!     └─ parents: one layer for each source, of the same shape ─▶ the commit that was pushed, with its history
//! ```
//!
//! **Invariants.** An id is the SHA-1 of its object, with collision detection. A parsed [`Tree`]
//! has no name that could leave its directory. Below `files` stand only files and directories:
//! links were followed when the revision was made. An empty directory is an entry for the empty
//! tree.

mod name;
mod object;
mod tree;

pub use name::{Environment, TreeKind, check_name, split_path};
pub use object::{Commit, Object, ObjectHasher, ObjectId, ObjectKind};
pub use tree::{Entry, EntryKind, Modes, Root, Tree};

/// A name or an object that is not well-formed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// No object id.
    #[error("{0:?} is no revision or object id: use all 40 hexadecimal digits")]
    Id(String),
    /// Neither `files` nor `pillar`.
    #[error("{0:?} is no tree: use files or pillar")]
    TreeKind(String),
    /// No environment.
    #[error(
        "{0:?} cannot name an environment: use 1 to 64 of a-z A-Z 0-9 . \
         _ and -, with a letter or digit first"
    )]
    Environment(String),
    /// No name of a file.
    #[error("the name {0:?} {1}: rename it")]
    Name(String, &'static str),
    /// No path inside a tree.
    #[error("the path {0:?} {1}: name a file inside the tree")]
    Path(String, &'static str),
    /// Bytes that are no object of this kind.
    #[error("a {0} is malformed: check the repository that it came from with `git fsck`")]
    Malformed(&'static str),
    /// Content that was crafted for a SHA-1 collision.
    #[error("the content is part of a SHA-1 collision attack: take it out of the tree")]
    Collision,
}

/// The beginning of a text from outside, for a message.
fn shown(text: &str) -> String {
    text.chars().take(200).collect()
}
