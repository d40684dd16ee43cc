//! The rows of `status.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "status.diskusage",
        parameters: parameters!("*paths @text"),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "status.loadavg",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure, Flag::ForLimitedCallers],
    },
    Entry {
        name: "status.meminfo",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure, Flag::ForLimitedCallers],
    },
    Entry {
        name: "status.pid",
        parameters: parameters!("sig @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "status.procs",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure, Flag::ForLimitedCallers],
    },
    Entry {
        name: "status.refusals",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Pure, Flag::ForLimitedCallers],
    },
    Entry {
        name: "status.time",
        parameters: parameters!("format='%A, %d. %B %Y %I:%M%p' @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "status.uptime",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure, Flag::ForLimitedCallers],
    },
];
