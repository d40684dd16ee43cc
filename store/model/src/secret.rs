//! The records of secrets, and the minions that may read them.

use crate::access::Grant;
use crate::label::{LabelsError, check_labels};
use saltern_wire::pillar::{Labels, is_reader};
use saltern_wire::{LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The minions that may read a secret. A minion must meet every condition that is given. If no
/// condition is given, no minion may read the secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SecretReaders {
    /// Globs for minion ids. Unless the list is empty, the minion's id must match at least one.
    pub minions: Vec<String>,
    /// Labels that the minion must all have.
    pub labels: Labels,
}

impl SecretReaders {
    /// Returns whether the minion with this id and these labels may read the secret.
    pub fn include(&self, minion: &MinionId, labels: &Labels) -> bool {
        is_reader(&self.minions, &self.labels, minion, labels)
    }

    /// Validates the conditions that a minion must meet to read a secret.
    ///
    /// Fails if a minion id glob breaks the rules for target patterns in permission grants, or if
    /// the labels are too many or are not plain words.
    pub fn check(&self) -> Result<(), LabelsError> {
        let as_targets = Grant { targets: self.minions.clone(), ..Grant::viewer() };
        as_targets.check()?;
        check_labels(&self.labels)
    }
}

impl fmt::Display for SecretReaders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels: Vec<String> =
            self.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
        match (self.minions.join(", ").as_str(), labels.join(" and ").as_str()) {
            ("", "") => f.write_str("no minion"),
            (minions, "") => f.write_str(minions),
            ("", labels) => write!(f, "minions with {labels}"),
            (minions, labels) => write!(f, "{minions} with {labels}"),
        }
    }
}

/// The metadata of a secret, without its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretRecord {
    /// The name by which templates refer to the secret.
    pub name: String,
    /// The minions that may read the secret.
    pub readers: SecretReaders,
    /// The cluster time at which the value was set.
    pub set: LogicalTime,
    /// The operator who set the value.
    pub by: String,
}
