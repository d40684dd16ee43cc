//! Tests with malicious symbolic links that a user plants in the paths of functions and states.
//! These tests need root, because they create files that belong to other users.

mod every_path;
mod rule;

/// The part of the error message that shows that a symbolic link was not followed because another
/// user could have planted it.
const UNSAFE_LINK_ERROR: &str = "is a symbolic link to";
