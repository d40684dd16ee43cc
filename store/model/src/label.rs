//! The rules for the labels of minions, and the changes to them.

use crate::access::AccessError;
use saltern_wire::limits::LABELS_MAX;
use saltern_wire::pillar::Labels;
use saltern_wire::word::{WordError, WordKind, check_word};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The error for invalid minion labels, or for invalid conditions on which minions may read a
/// secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LabelsError {
    /// There are more labels than a minion may have.
    #[error("{0} labels exceed the limit of {LABELS_MAX} per minion; remove some")]
    TooMany(usize),
    /// A name or a value is not a plain word.
    #[error(transparent)]
    Word(#[from] WordError),
    /// A pattern of minion ids is invalid.
    #[error(transparent)]
    Pattern(#[from] AccessError),
}

/// Checks the number, names and values of labels.
///
/// Fails if there are more than [`LABELS_MAX`] labels, or if a name or a value is not a plain word.
pub fn check_labels(labels: &Labels) -> Result<(), LabelsError> {
    if labels.len() > LABELS_MAX {
        return Err(LabelsError::TooMany(labels.len()));
    }

    for (name, value) in labels {
        check_word(WordKind::LabelName, name)?;
        check_word(WordKind::LabelValue, value)?;
    }
    Ok(())
}

/// A request to add, replace or remove labels of a minion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LabelChange {
    /// Labels to add or replace.
    pub set: Labels,
    /// Names of labels to remove.
    pub remove: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_labels_are_rejected() {
        let labels: Labels =
            (0..=LABELS_MAX).map(|number| (format!("label-{number}"), "on".to_owned())).collect();

        assert!(matches!(check_labels(&labels), Err(LabelsError::TooMany(_))));
    }

    #[test]
    fn a_label_that_needs_quoting_is_rejected() {
        let labels = Labels::from([("role".to_owned(), "web server".to_owned())]);

        assert!(matches!(check_labels(&labels), Err(LabelsError::Word(WordError { .. }))));
    }
}
