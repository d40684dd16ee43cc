//! The rows of `sysctl.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "sysctl.assign",
        summary: "Changes a setting of the kernel until the next boot.",
        parameters: parameters!("name, value"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "sysctl.get",
        summary: "Returns a setting of the kernel.",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "sysctl.persist",
        summary: "Changes a setting of the kernel, also for the next boot.",
        parameters: parameters!("name, value, config=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "sysctl.show",
        summary: "Returns the settings of the kernel that every user may read.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
