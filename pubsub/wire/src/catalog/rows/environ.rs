//! The rows of `environ.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "environ.get",
        parameters: parameters!("key, default: any=''"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "environ.has_value",
        parameters: parameters!("key, value=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "environ.item",
        parameters: parameters!("keys: any, default: any=''"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "environ.items",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "environ.setenv",
        parameters: parameters!(
            "environ: any, false_unsets=False, clear_all=False, update_minion=False, \
             permanent=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "environ.setval",
        parameters: parameters!("key, val: any, false_unsets=False, permanent=False"),
        runner: Runner::Module,
        flags: &[],
    },
];
