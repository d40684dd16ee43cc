//! The rows of `status.*`.

use crate::catalog::{Entry, Flag, Runner, text};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "status.diskusage",
        parameters: &[text("paths").rest()],
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry { name: "status.loadavg", parameters: &[], runner: Runner::Module, flags: &[Flag::Pure] },
    Entry { name: "status.meminfo", parameters: &[], runner: Runner::Module, flags: &[Flag::Pure] },
    Entry {
        name: "status.pid",
        parameters: parameters!("sig"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry { name: "status.procs", parameters: &[], runner: Runner::Module, flags: &[Flag::Pure] },
    Entry { name: "status.refusals", parameters: &[], runner: Runner::Agent, flags: &[Flag::Pure] },
    Entry {
        name: "status.time",
        parameters: parameters!("format='%A, %d. %B %Y %I:%M%p'"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry { name: "status.uptime", parameters: &[], runner: Runner::Module, flags: &[Flag::Pure] },
];
