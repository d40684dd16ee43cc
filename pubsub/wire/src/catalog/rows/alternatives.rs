//! The rows of `alternatives.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "alternatives.auto",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.check_exists",
        parameters: parameters!("name, path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.check_installed",
        parameters: parameters!("name, path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.display",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.install",
        parameters: parameters!("name, link, path, priority"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.remove",
        parameters: parameters!("name, path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.set",
        parameters: parameters!("name, path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.show_current",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.show_link",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
