//! The rows of `status.*`.

use crate::catalog::{Entry, Flag, Runner, text};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "status.diskusage",
        summary: "Returns available and total bytes of each mounted file system, or of the paths \
                  named.",
        parameters: &[text("paths").rest()],
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "status.loadavg",
        summary: "Returns the load averages over 1, 5 and 15 minutes.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "status.meminfo",
        summary: "Returns /proc/meminfo: value and unit of each line.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "status.procs",
        summary: "Returns the processes: command and user by pid.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "status.refusals",
        summary: "Returns how often this minion refused something since it started, by reason: \
                  jobs that are forged, of an unknown master or too old, frames that were \
                  replayed, directories that are older, a disk that takes nothing.",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "status.time",
        summary: "Returns the host's time, in a format of strftime(3).",
        parameters: parameters!("format='%A, %d. %B %Y %I:%M%p'"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "status.uptime",
        summary: "Returns for how long the host has been up, and since when.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
];
