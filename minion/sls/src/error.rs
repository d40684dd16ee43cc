//! What is wrong with a tree, and where.

use std::fmt;

/// Follows the name of something that stock Salt could run.
pub const USE_BRIDGE: &str = "is not built in; with `salt_bridge: true` stock Salt runs it";

/// A line of a file of a tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Place {
    /// The path within the tree; empty for what came as an argument.
    pub file: String,
    /// From 1.
    pub line: usize,
}

/// Why a tree cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct Error {
    /// Where the mistake stands.
    pub place: Place,
    /// What it is.
    pub message: String,
    /// The imports and includes that led there, the nearest first.
    pub via: Vec<Place>,
}

impl Place {
    /// An error at this place.
    pub fn refuse(&self, message: impl Into<String>) -> Error {
        Error { place: self.clone(), message: message.into(), via: Vec::new() }
    }

    /// The error for `what`, which only stock Salt has.
    pub fn needs_bridge(&self, what: impl fmt::Display) -> Error {
        self.refuse(format!("{what} {USE_BRIDGE}"))
    }
}

impl Error {
    /// Whether the bridge would mend it.
    pub fn needs_bridge(&self) -> bool {
        self.message.contains(USE_BRIDGE)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.place.file.is_empty() {
            write!(f, "{}: ", self.place)?;
        }
        f.write_str(&self.message)?;
        self.via.iter().filter(|place| !place.file.is_empty()).try_for_each(|place| write!(f, " (from {place})"))
    }
}
