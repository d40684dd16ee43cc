//! The rows of `aliases.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "aliases.get_target",
        parameters: parameters!("alias"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "aliases.has_target",
        parameters: parameters!("alias, target: any"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "aliases.list_aliases",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "aliases.rm_alias",
        parameters: parameters!("alias"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "aliases.set_target",
        parameters: parameters!("alias, target: any"),
        runner: Runner::Module,
        flags: &[],
    },
];
