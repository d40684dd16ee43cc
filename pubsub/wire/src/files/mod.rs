//! Revisions of the file tree and the pillar tree, stored in git's own object format.
//!
//! A revision is a git commit with all files of an environment. Its parents are its layers, one for
//! each source of files.
//!
//! ```text
//!   commit (a revision)
//!     ├─ tree (Root) ─┬─ files ─▶ tree ─▶ … ─▶ blob    the files under salt://
//!     │               └─ modes ─▶ blob (Modes)         unusual permissions, and symbolic links
//!     └─ parents: layers, commits of the same shape ─▶ the pushed commit, with its history
//! ```
//!
//! An object's id is its SHA-1 hash, computed with collision detection. A parsed [`Tree`] never has
//! a name that could escape its directory. There are only files and directories below `files`,
//! because each symbolic link was replaced with a copy of its target when the revision was made.
//! [`Modes`] remembers the links. An empty directory is an entry that points to the empty tree.

mod left_out;
mod name;
mod object;
mod source;
mod tree;
mod url;

pub use left_out::LeftOut;
pub use name::{Environment, TreeKind, check_name, entries_below, split_path};
pub use object::{Commit, Object, ObjectHasher, ObjectId, ObjectKind};
pub use source::{Source, SourceKind, TopFileRule};
pub use tree::{Entry, EntryKind, Modes, Root, Tree};
pub use url::SaltUrl;

/// An error for a malformed name, path or git object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The string is not an object id of 40 hexadecimal digits.
    #[error("invalid revision or object id {0:?}; use all 40 hexadecimal digits")]
    Id(String),
    /// The string is neither `files` nor `pillar`.
    #[error("invalid tree {0:?}; use files, pillar or reactor")]
    TreeKind(String),
    /// The string is not a valid name for an environment.
    #[error(
        "invalid environment name {0:?}; use 1 to 64 characters from a-z, A-Z, 0-9, '.', '_', '-' \
         and '/', starting with a letter or digit, as in dev or feature/login"
    )]
    Environment(String),
    /// A file or directory name is not allowed. The fields are the name and the reason.
    #[error("the file name {0:?} {1}; rename the file")]
    Name(String, &'static str),
    /// A path is not a valid path inside a tree. The fields are the path and the reason.
    #[error("the path {0:?} {1}; specify a file inside the tree")]
    Path(String, &'static str),
    /// The bytes do not parse as an object of the named kind.
    #[error("a {0} is malformed; run `git fsck` in the repository that it came from")]
    Malformed(&'static str),
    /// The content was crafted for a SHA-1 collision.
    #[error(
        "a file's content matches a known SHA-1 collision attack; remove the file from the tree"
    )]
    Collision,
}

/// Returns the first 200 characters of untrusted `text`, for use in a message.
fn truncate_for_message(text: &str) -> String {
    text.chars().take(200).collect()
}
