//! The rows of `system.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "system.get_computer_desc",
        summary: "Returns the host's description; false if it has none.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "system.get_computer_name",
        summary: "Returns the host's name.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "system.get_system_date",
        summary: "Returns the date.",
        parameters: parameters!("utc_offset=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "system.get_system_date_time",
        summary: "Returns date and time.",
        parameters: parameters!("utc_offset=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "system.get_system_time",
        summary: "Returns the time.",
        parameters: parameters!("utc_offset=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "system.halt",
        summary: "Halts the host.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "system.poweroff",
        summary: "Turns the host off.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "system.reboot",
        summary: "Reboots, now or in at_time minutes.",
        parameters: parameters!("at_time=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "system.set_computer_desc",
        summary: "Sets the host's description.",
        parameters: parameters!("desc"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "system.set_computer_name",
        summary: "Sets the host's name, also for the next boot.",
        parameters: parameters!("hostname"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "system.shutdown",
        summary: "Shuts down, now or in at_time minutes.",
        parameters: parameters!("at_time=None"),
        runner: Runner::Module,
        flags: &[],
    },
];
