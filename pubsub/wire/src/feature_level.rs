//! The feature level, which identifies the features that every master of a cluster supports.
//!
//! Each build has a level ([`LEVEL`]), and masters report their levels to each other. Once every
//! voter supports a higher level, an admin can activate it (ADR 106). Until then, the masters can
//! go back to the previous version.
//!
//! The cluster's level is part of the replicated state and never decreases. A command, field or
//! setting that was introduced in level N is written only if the cluster's level is at least N. So
//! a voter that runs an older build never encounters data that it cannot read. A build below the
//! cluster's level refuses to start or join, with an error that names both levels.

use serde::{Deserialize, Serialize};

/// The feature level of the replicated state before the cluster has been bootstrapped.
pub const LEVEL_NOT_BOOTSTRAPPED: u32 = 0;

/// The newest feature level that this build supports.
///
/// Increment it with the first change after a release that an older build could not read, or would
/// apply differently.
pub const LEVEL: u32 = 1;

/// Returns the newest feature level that this master supports, which is [`LEVEL`] in a release.
///
/// A build with fault points supports one level more if the variable `SALTERN_NEXT_LEVEL` is set.
/// Tests thus upgrade to a later version without compiling one.
pub fn supported() -> u32 {
    #[cfg(feature = "faults")]
    if std::env::var_os("SALTERN_NEXT_LEVEL").is_some() {
        return LEVEL + 1;
    }
    LEVEL
}

/// The error for data that was written by a newer version of Saltern. The data is not corrupt, and
/// nothing is lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "{what} is from a newer version of Saltern: it needs {needs}, but this program ({program}) \
     only supports up to {known}; nothing is damaged, so install a version that supports {needs} \
     on this machine and start it again"
)]
pub struct NewerVersionError {
    /// A description of the data and its location.
    pub what: String,
    /// The version that the data requires, such as `feature level 3` or `format version 2`.
    pub needs: String,
    /// The newest such level or version that this build supports.
    pub known: String,
    /// The version of this program.
    pub program: String,
}

impl NewerVersionError {
    /// Creates the error for the data `what`, which requires the feature level `needs`.
    pub fn level(what: impl Into<String>, needs: u32) -> Self {
        Self::new(what, format!("feature level {needs}"), format!("level {}", supported()))
    }

    /// Creates the error for the data `what`, which has the format version `needs`, while this
    /// build reads only versions up to `known`.
    pub fn format(what: impl Into<String>, needs: u8, known: u8) -> Self {
        Self::new(what, format!("format version {needs}"), format!("version {known}"))
    }

    /// Creates the error for the data `what` from free-form texts, for a requirement that has no
    /// version number. `needs` describes the requirement, and `known` describes what this build
    /// supports.
    pub fn new(
        what: impl Into<String>,
        needs: impl Into<String>,
        known: impl Into<String>,
    ) -> Self {
        let program = env!("CARGO_PKG_VERSION").into();
        Self { what: what.into(), needs: needs.into(), known: known.into(), program }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_both_versions_and_the_fix() {
        let text = NewerVersionError::level("the state", LEVEL + 1).to_string();
        let needs = format!("feature level {}", LEVEL + 1);
        let known = format!("level {LEVEL}");
        for part in [
            "the state",
            &needs,
            &known,
            env!("CARGO_PKG_VERSION"),
            "nothing is damaged",
            "install a version",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
