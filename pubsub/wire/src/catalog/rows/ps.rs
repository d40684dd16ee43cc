//! The rows of `ps.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "ps.boot_time",
        parameters: parameters!("time_format=None @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.cpu_percent",
        parameters: parameters!("interval=0.2 @number, per_cpu=False @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.disk_usage",
        parameters: parameters!("path @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.get_pid_list",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "ps.kill_pid",
        parameters: parameters!("pid @number, signal=15 @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ps.network_io_counters",
        parameters: parameters!("interface=None @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.num_cpus",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "ps.pgrep",
        parameters: parameters!(
            "pattern @text, user=None @word, full=False @flag, pattern_is_regex=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.pkill",
        parameters: parameters!(
            "pattern @text, user=None @word, signal=15 @word, full=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ps.proc_info",
        parameters: parameters!("pid @number, attrs: any=None @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.swap_memory",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "ps.top",
        parameters: parameters!("num_processes=5 @number, interval=3 @number"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.total_physical_memory",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "ps.virtual_memory",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
];
