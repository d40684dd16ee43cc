//! Names of trees, environments and files.

use super::{FormatError, truncate_for_message};
use crate::limits::{FILE_NAME_BYTES_MAX, NAME_BYTES_MAX, PATH_BYTES_MAX, TREE_DEPTH_MAX};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// One of the file trees: state files, pillar, reaction files or minion binaries. Each has its own
/// repository, so a pillar file cannot be fetched by its id as if it were a state file.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum TreeKind {
    /// The states and other files under `salt://`. Every minion may read them.
    #[default]
    Files,
    /// The pillar files. Only masters read them.
    Pillar,
    /// The reaction files that are not under `salt://`. Only masters and admins read them.
    Reactor,
    /// The minion binaries for upgrades. They are uploaded and removed under `/v1/binaries`.
    Binaries,
}

impl TreeKind {
    /// All kinds of tree.
    pub const ALL: [Self; 4] = [Self::Files, Self::Pillar, Self::Reactor, Self::Binaries];

    /// The trees whose files come from pushes, watched directories and git remotes.
    pub const WITH_SOURCES: [Self; 3] = [Self::Files, Self::Pillar, Self::Reactor];

    /// Returns the tree's name: `files`, `pillar`, `reactor` or `binaries`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Files => "files",
            Self::Pillar => "pillar",
            Self::Reactor => "reactor",
            Self::Binaries => "binaries",
        }
    }

    /// Returns whether the tree may hold passwords, so that minions and viewers must not read it.
    pub fn is_confidential(self) -> bool {
        matches!(self, Self::Pillar | Self::Reactor)
    }
}

impl fmt::Display for TreeKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.as_str())
    }
}

impl FromStr for TreeKind {
    type Err = FormatError;

    fn from_str(text: &str) -> Result<Self, FormatError> {
        Self::WITH_SOURCES
            .into_iter()
            .find(|kind| kind.as_str() == text)
            .ok_or_else(|| FormatError::TreeKind(truncate_for_message(text)))
    }
}

/// The name of an environment: Salt's `saltenv` or `pillarenv`. The default is `base`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, JsonSchema)]
#[serde(transparent)]
#[schemars(extend("pattern" = "^[A-Za-z0-9][A-Za-z0-9._/-]{0,63}$"))]
pub struct Environment(String);

impl Environment {
    /// Validates `text` as the name of an environment.
    ///
    /// Fails unless it has 1 to 64 ASCII letters, digits, `.`, `_`, `-` or `/`, and begins with a
    /// letter or digit. As in a git branch, no part after a `/` is empty or begins with `.`.
    pub fn new(text: impl Into<String>) -> Result<Self, FormatError> {
        let text = text.into();
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
        let starts_alphanumeric = text.starts_with(|first: char| first.is_ascii_alphanumeric());
        let is_valid_part =
            |part: &str| !part.is_empty() && !part.starts_with('.') && part.bytes().all(allowed);
        if !starts_alphanumeric
            || text.len() > NAME_BYTES_MAX
            || !text.split('/').all(is_valid_part)
        {
            return Err(FormatError::Environment(truncate_for_message(&text)));
        }
        Ok(Self(text))
    }

    /// Returns the default environment, `base`.
    pub fn base() -> Self {
        Self("base".into())
    }

    /// Returns the environment's name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for Environment {
    fn default() -> Self {
        Self::base()
    }
}

impl fmt::Display for Environment {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&self.0)
    }
}

impl FromStr for Environment {
    type Err = FormatError;

    fn from_str(text: &str) -> Result<Self, FormatError> {
        Self::new(text)
    }
}

impl<'de> Deserialize<'de> for Environment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// Validates the name of a file or directory in a tree, and returns it as a string.
///
/// Fails if the name is not UTF-8, is empty, `.`, `..` or `.git`, contains `/` or a control
/// character, or is longer than 255 bytes.
pub fn check_name(name: &[u8]) -> Result<&str, FormatError> {
    let reason = match std::str::from_utf8(name) {
        Err(_) => "is not UTF-8",
        Ok(text) if matches!(text, "" | "." | "..") || text.contains('/') => {
            "is empty or points outside its directory"
        }
        Ok(text) if text.eq_ignore_ascii_case(".git") => "is reserved by git",
        Ok(text) if text.contains(char::is_control) => {
            "contains a line break or another control character"
        }
        Ok(text) if text.len() > FILE_NAME_BYTES_MAX => "is longer than 255 bytes",
        Ok(text) => return Ok(text),
    };
    Err(FormatError::Name(truncate_for_message(&String::from_utf8_lossy(name)), reason))
}

/// Returns the entries of `by_path` whose paths lie below the directory `dir`, at any depth. The
/// paths have no slash at either end, and the empty path is the root of the tree.
pub fn entries_below<'a, T>(
    by_path: &'a BTreeMap<String, T>,
    dir: &str,
) -> impl Iterator<Item = (&'a String, &'a T)> + use<'a, T> {
    let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
    by_path.range(prefix.clone()..).take_while(move |(path, _)| path.starts_with(&prefix))
}

/// Splits a path inside a tree into its components, skipping empty ones and `.`. An empty result
/// means the root of the tree.
///
/// Fails if the path is too long or too deep, has a `..` component, or contains a control
/// character.
pub fn split_path(path: &str) -> Result<Vec<&str>, FormatError> {
    let parts = path.split('/').filter(|name| !matches!(*name, "" | "."));
    let names: Vec<&str> = parts.take(TREE_DEPTH_MAX + 1).collect();
    let reason = if path.len() > PATH_BYTES_MAX || names.len() > TREE_DEPTH_MAX {
        "is too long"
    } else if names.contains(&"..") {
        "contains `..`"
    } else if path.contains(char::is_control) {
        "contains a line break or another control character"
    } else {
        return Ok(names);
    };
    Err(FormatError::Path(truncate_for_message(path), reason))
}
