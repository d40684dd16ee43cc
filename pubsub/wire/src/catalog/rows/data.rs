//! The rows of `data.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "data.cas",
        parameters: parameters!("key, value: any, old_value: any"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry { name: "data.clear", parameters: &[], runner: Runner::Module, flags: &[] },
    Entry {
        name: "data.dump",
        parameters: parameters!("new_data: any"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "data.get",
        parameters: parameters!("key: any, default: any=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "data.has_key",
        parameters: parameters!("key"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "data.items",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "data.keys",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "data.load",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "data.pop",
        parameters: parameters!("key, default: any=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "data.update",
        parameters: parameters!("key, value: any"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "data.values",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
