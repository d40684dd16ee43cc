//! The rows of `ps.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "ps.boot_time",
        parameters: parameters!("time_format=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.cpu_percent",
        parameters: parameters!("interval=0.2, per_cpu=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.disk_usage",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.get_pid_list",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.kill_pid",
        parameters: parameters!("pid, signal=15"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ps.network_io_counters",
        parameters: parameters!("interface=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.num_cpus",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.pgrep",
        parameters: parameters!("pattern, user=None, full=False, pattern_is_regex=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.pkill",
        parameters: parameters!("pattern, user=None, signal=15, full=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ps.proc_info",
        parameters: parameters!("pid, attrs: any=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.swap_memory",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.top",
        parameters: parameters!("num_processes=5, interval=3"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.total_physical_memory",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.virtual_memory",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
