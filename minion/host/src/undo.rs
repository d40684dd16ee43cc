//! The descriptions of changes from which a state run writes its undo journal (ADR 148).
//!
//! [`HostMut`](crate::HostMut) announces each change as an [`Intent`] before it makes it. A change
//! to a file describes itself. Any other change cannot be undone, unless its function passes a
//! [`Reversal`] to [`HostMut::reversibly`](crate::HostMut::reversibly).

use crate::paths::ResolvedPath;
use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};

/// A change that is about to be made.
#[derive(Debug, Clone, Copy)]
pub enum Intent<'a> {
    /// A state begins its apply phase. Its changes are announced one by one.
    Apply,
    /// The file, link or directory at a path changes, or is created.
    Path(&'a ResolvedPath<'a>, Extent),
    /// A file, link or directory gets another name.
    Rename {
        /// The old name.
        from: &'a ResolvedPath<'a>,
        /// The new name. Whatever has it is replaced. If that is a directory, its
        /// [tree](Extent::Tree) has been announced before.
        to: &'a ResolvedPath<'a>,
    },
    /// A change that these calls reverse. Without any, it leaves nothing behind.
    Reversible(&'a [Reversal]),
    /// A change of which nothing is known, such as that of a program.
    Unknown,
}

/// The part of a file that a change affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    /// Only the owner, the mode or the extended attributes.
    Attributes,
    /// Also the content or the existence, but nothing inside a directory.
    Content,
    /// Also everything inside a directory.
    Tree,
}

/// A call that reverses one change.
///
/// It runs without masters, the state tree and the pillar. It may run although its change was never
/// made, and again after a crash, so it should describe a result rather than a difference.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Reversal {
    /// The part of an undo in which the call is made.
    pub phase: UndoPhase,
    /// The thing that has changed, such as `service nginx`. It is empty for the command of a
    /// state, which the state's ID names instead.
    ///
    /// If a subject has calls in both [`UndoPhase::Stop`] and [`UndoPhase::Repeat`], only the phase
    /// of its first call counts. So a service that a run has started and then reloaded is stopped.
    pub subject: String,
    /// The words for the result once the call has succeeded, such as `reloaded nginx`.
    pub summary: String,
    /// The way in which `function` is called.
    pub kind: CallKind,
    /// The name of a built-in function, as `module.function`.
    pub function: String,
    /// The keyword arguments.
    pub arguments: Map,
}

/// The parts of an undo, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UndoPhase {
    /// Stops what the run has started, newest first.
    Stop,
    /// Restores files and values, newest first.
    Restore,
    /// Makes programs read the restored files, in the order of the run.
    Repeat,
}

/// The kind of function that a [`Reversal`] calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallKind {
    /// A state function.
    State,
    /// The reaction of a state function to `watch`.
    Watch,
    /// An execution function. It has failed if it returns an error, `false` or a non-zero code.
    Function,
}

impl Reversal {
    /// Creates a call of the state function `function` in `phase`. `arguments` must be a mapping.
    pub fn state(
        phase: UndoPhase,
        subject: impl Into<String>,
        summary: impl Into<String>,
        function: &str,
        arguments: &Value,
    ) -> Self {
        Self {
            phase,
            subject: subject.into(),
            summary: summary.into(),
            kind: CallKind::State,
            function: function.into(),
            arguments: arguments.as_object().cloned().unwrap_or_default(),
        }
    }
}
