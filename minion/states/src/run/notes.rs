//! Collects what the first state's result reports about the whole run.
//!
//! Templates add notes, and states render templates too. The notes therefore belong to no phase.

use std::cell::RefCell;
use std::collections::BTreeSet;

/// The notes of a run that have not been reported yet.
#[derive(Default)]
pub(super) struct RunNotes {
    /// The calls made by templates that may have changed the host. A dry run reports them.
    commands: RefCell<Vec<String>>,
    /// The warnings that concern the whole run instead of one state.
    warnings: RefCell<BTreeSet<String>>,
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

    pub(super) fn take_warnings(&self) -> BTreeSet<String> {
        self.warnings.take()
    }

    /// Returns a copy of the warnings, to be saved across a reboot.
    pub(super) fn warnings(&self) -> BTreeSet<String> {
        self.warnings.borrow().clone()
    }

    /// Continues with the `warnings` from before a reboot.
    pub(super) fn restore_warnings(&self, warnings: BTreeSet<String>) {
        self.warnings.replace(warnings);
    }
}
