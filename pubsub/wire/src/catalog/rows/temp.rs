//! The rows of `temp.*`.

use crate::catalog::{Entry, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "temp.dir",
        parameters: parameters!("suffix='', prefix='tmp', parent=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "temp.file",
        parameters: parameters!("suffix='', prefix='tmp', parent=None"),
        runner: Runner::Module,
        flags: &[],
    },
];
