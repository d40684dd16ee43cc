//! The texts that all pages share.

/// The placeholder for a value that is absent or unknown.
pub const NO_VALUE: &str = "–";
