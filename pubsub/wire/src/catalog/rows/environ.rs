//! The rows of `environ.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "environ.get",
        parameters: parameters!("key @text, default: any='' @data"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "environ.has_value",
        parameters: parameters!("key @text, value=None @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "environ.item",
        parameters: parameters!("keys: any @text, default: any='' @data"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "environ.items",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "environ.setenv",
        parameters: parameters!(
            "environ: any @data stock:none, false_unsets=False @flag, clear_all=False @flag, \
             update_minion=False, permanent=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "environ.setval",
        parameters: parameters!(
            "key @text stock:none, val: any @text stock:none, false_unsets=False @flag, \
             permanent=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
];
