//! The rows of `alternatives.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "alternatives.auto",
        summary: "Lets a name follow the highest priority.",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.check_exists",
        summary: "Whether a path is an alternative for a name.",
        parameters: parameters!("name, path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.check_installed",
        summary: "Whether a name leads to this path.",
        parameters: parameters!("name, path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.display",
        summary: "Describes the alternatives for a name.",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.install",
        summary: "Adds an alternative.",
        parameters: parameters!("name, link, path, priority"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.remove",
        summary: "Removes an alternative.",
        parameters: parameters!("name, path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.set",
        summary: "Chooses an alternative.",
        parameters: parameters!("name, path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.show_current",
        summary: "The path that a name leads to, or False.",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.show_link",
        summary: "The link that stands for a name, or False.",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
