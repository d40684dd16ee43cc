//! The rows of `data.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "data.cas",
        parameters: parameters!("key @data, value: any @data, old_value: any @data"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "data.clear",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::ForLimitedCallers],
    },
    Entry {
        name: "data.dump",
        parameters: parameters!("new_data: any @data"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "data.get",
        parameters: parameters!("key: any @data, default: any=None @data"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "data.has_key",
        parameters: parameters!("key @data"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "data.items",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "data.keys",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "data.load",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "data.pop",
        parameters: parameters!("key @data, default: any=None @data"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "data.update",
        parameters: parameters!("key @data, value: any @data"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "data.values",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
];
