//! The rows of `sysctl.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "sysctl.assign",
        parameters: parameters!("name @word, value @phrase"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "sysctl.get",
        parameters: parameters!("name @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "sysctl.persist",
        parameters: parameters!("name @word, value @phrase, config=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "sysctl.show",
        parameters: parameters!("!config_file: any=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
];
