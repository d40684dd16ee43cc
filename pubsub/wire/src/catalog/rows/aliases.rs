//! The rows of `aliases.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "aliases.get_target",
        parameters: parameters!("alias @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "aliases.has_target",
        parameters: parameters!("alias @word, target: any @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "aliases.list_aliases",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "aliases.rm_alias",
        parameters: parameters!("alias @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "aliases.set_target",
        parameters: parameters!("alias @word, target: any @word"),
        runner: Runner::Module,
        flags: &[],
    },
];
