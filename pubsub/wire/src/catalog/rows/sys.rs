//! The rows of `sys.*`.

use crate::catalog::{Entry, Flag, Runner, text};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "sys.doc",
        summary: "Returns what functions do and take: all, those of the modules named, or the \
                  functions named.",
        parameters: &[text("names").rest()],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "sys.list_functions",
        summary: "Returns the names of all functions, or of those in the modules named.",
        parameters: &[text("modules").rest()],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "sys.list_state_functions",
        summary: "Returns the names of all state functions, or of those in the modules named.",
        parameters: &[text("modules").rest()],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "sys.state_doc",
        summary: "Returns what state functions do and take: all, those of the modules named, or \
                  the functions named.",
        parameters: &[text("names").rest()],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
];
