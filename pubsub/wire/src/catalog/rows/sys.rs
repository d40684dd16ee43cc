//! The rows of `sys.*`.

use crate::catalog::{Entry, Flag, Runner, text};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "sys.doc",
        parameters: &[text("names").rest()],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "sys.list_functions",
        parameters: &[text("modules").rest()],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "sys.list_state_functions",
        parameters: &[text("modules").rest()],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "sys.state_doc",
        parameters: &[text("names").rest()],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
];
