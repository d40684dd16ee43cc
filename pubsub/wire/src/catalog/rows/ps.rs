//! The rows of `ps.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "ps.boot_time",
        summary: "Returns when the host booted, in seconds since 1970 or in time_format.",
        parameters: parameters!("time_format=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.cpu_percent",
        summary: "Returns how busy the processors are during interval seconds.",
        parameters: parameters!("interval=0.2, per_cpu=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.disk_usage",
        summary: "Returns total, used and free bytes of the file system at a path.",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.get_pid_list",
        summary: "Returns the ids of all processes.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.kill_pid",
        summary: "Sends a signal to a process; false if there is none.",
        parameters: parameters!("pid, signal=15"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ps.network_io_counters",
        summary: "Returns bytes, packets and errors of the network.",
        parameters: parameters!("interface=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.num_cpus",
        summary: "Returns the number of processors.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.pgrep",
        summary: "Returns the processes whose name, or with full whose command, has pattern.",
        parameters: parameters!("pattern, user=None, full=False, pattern_is_regex=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.pkill",
        summary: "Sends a signal to the processes that ps.pgrep finds.",
        parameters: parameters!("pattern, user=None, signal=15, full=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ps.proc_info",
        summary: "Returns command, user, state and memory of a process.",
        parameters: parameters!("pid, attrs: any=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.swap_memory",
        summary: "Returns total, used and free bytes of swap.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.top",
        summary: "Returns the processes that are busiest during interval seconds.",
        parameters: parameters!("num_processes=5, interval=3"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.total_physical_memory",
        summary: "Returns the bytes of memory.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ps.virtual_memory",
        summary: "Returns total, used, available and free bytes of memory.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
