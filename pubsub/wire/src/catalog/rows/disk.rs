//! The rows of `disk.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "disk.blkid",
        parameters: parameters!("device=None @path, token=None @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "disk.inodeusage",
        parameters: parameters!("args=None @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "disk.percent",
        parameters: parameters!("args=None @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "disk.usage",
        parameters: parameters!("args=None @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
