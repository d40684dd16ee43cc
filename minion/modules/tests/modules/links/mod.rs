//! Links that a user plants in the paths of functions and states. These tests need root, because
//! they give files to other users.

mod every_path;
mod rule;

/// The words by which a refused symbolic link is recognised.
const REFUSED: &str = "is a symbolic link to";
