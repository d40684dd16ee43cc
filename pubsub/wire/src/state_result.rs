//! The result of one Salt state. State functions return it, and requisites are evaluated against
//! it.

use crate::Value;
use serde_json::json;

/// The result of one state, with the fields of Salt's state return.
#[derive(Debug, Clone, PartialEq)]
pub struct StateResult {
    /// Whether the state succeeded. `None` if a dry run found that it would change something.
    pub result: Option<bool>,
    /// A mapping of the changes that the state made, or would make.
    pub changes: Value,
    /// A description of the outcome for the operator.
    pub comment: String,
    /// Whether a dry run cannot predict the changes, because the state runs a command or depends
    /// on a state that does.
    pub may_run: bool,
    /// Whether the state was not applied because the plan does not allow its change.
    pub refused: bool,
    /// Whether `watch` and `onchanges` ignore the changes.
    pub skip_req: bool,
    /// Warnings for the author of the state.
    pub warnings: Vec<String>,
}

impl StateResult {
    /// Creates a successful result with a mapping of changes.
    pub fn new(comment: impl Into<String>, changes: impl Into<Value>) -> Self {
        Self {
            result: Some(true),
            changes: changes.into(),
            comment: comment.into(),
            may_run: false,
            refused: false,
            skip_req: false,
            warnings: Vec::new(),
        }
    }

    /// Creates a successful result without changes.
    pub fn unchanged(comment: impl Into<String>) -> Self {
        Self::new(comment, json!({}))
    }

    /// Creates a failed result without changes.
    pub fn failure(comment: impl Into<String>) -> Self {
        Self::unchanged(comment).failed()
    }

    /// Marks the result as failed, and keeps its changes and its comment.
    #[must_use]
    pub fn failed(self) -> Self {
        Self { result: Some(false), ..self }
    }

    /// Returns whether the state failed. A dry run that predicts changes has not failed.
    pub fn is_failure(&self) -> bool {
        self.result == Some(false)
    }

    /// Returns whether the state made changes, or would make some.
    pub fn has_changes(&self) -> bool {
        match self.changes.as_object() {
            Some(changes) => !changes.is_empty(),
            None => !self.changes.is_null(),
        }
    }
}
