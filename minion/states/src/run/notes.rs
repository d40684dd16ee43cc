//! Collects what the first state's result reports about the whole run.
//!
//! Templates add notes, and states render templates too. The notes therefore belong to no phase.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

/// The notes of a run that have not been reported yet.
#[derive(Default)]
pub(super) struct RunNotes {
    /// The calls made by templates that may have changed the host. A dry run reports them.
    commands: RefCell<Vec<String>>,
    /// The warnings that concern the whole run instead of one state.
    warnings: RefCell<BTreeSet<String>>,
    /// The warnings that the option `strict` turns into errors. They are not in `warnings`.
    mistakes: RefCell<BTreeSet<String>>,
    /// Whether the minion is in test mode or shadow mode. A plan reports that.
    pub(super) is_dry_run_only: Cell<bool>,
}

impl RunNotes {
    pub(super) fn add_command(&self, command: String) {
        self.commands.borrow_mut().push(command);
    }

    pub(super) fn take_commands(&self) -> Vec<String> {
        self.commands.take()
    }

    /// Adds `warning`, unless the run has it already.
    pub(super) fn warn(&self, warning: String) {
        self.warnings.borrow_mut().insert(warning);
    }

    /// Adds a warning about a mistake in the tree that Salt tolerates.
    pub(super) fn add_mistake(&self, mistake: String) {
        self.mistakes.borrow_mut().insert(mistake);
    }

    pub(super) fn take_mistakes(&self) -> BTreeSet<String> {
        self.mistakes.take()
    }

    /// Removes and returns all warnings, including the mistakes.
    pub(super) fn take_warnings(&self) -> BTreeSet<String> {
        self.warnings.take().into_iter().chain(self.mistakes.take()).collect()
    }

    /// Returns a copy of all warnings, including the mistakes.
    pub(super) fn warnings(&self) -> BTreeSet<String> {
        self.warnings.borrow().union(&self.mistakes.borrow()).cloned().collect()
    }

    /// Continues with the `warnings` from before a reboot.
    pub(super) fn restore_warnings(&self, warnings: BTreeSet<String>) {
        self.warnings.replace(warnings);
    }
}
