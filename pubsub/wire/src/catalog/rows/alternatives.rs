//! The rows of `alternatives.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "alternatives.auto",
        parameters: parameters!("name @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.check_exists",
        parameters: parameters!("name @word, path @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.check_installed",
        parameters: parameters!("name @word, path @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.display",
        parameters: parameters!("name @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.install",
        parameters: parameters!("name @word, link @path, path @path, priority @number"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.remove",
        parameters: parameters!("name @word, path @path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.set",
        parameters: parameters!("name @word, path @path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "alternatives.show_current",
        parameters: parameters!("name @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "alternatives.show_link",
        parameters: parameters!("name @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
