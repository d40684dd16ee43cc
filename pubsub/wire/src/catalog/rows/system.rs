//! The rows of `system.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "system.get_computer_desc",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "system.get_computer_name",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "system.get_system_date",
        parameters: parameters!("utc_offset=None @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "system.get_system_date_time",
        parameters: parameters!("utc_offset=None @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "system.get_system_time",
        parameters: parameters!("utc_offset=None @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "system.halt",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::ForLimitedCallers],
    },
    Entry {
        name: "system.poweroff",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::ForLimitedCallers],
    },
    Entry {
        name: "system.reboot",
        parameters: parameters!("at_time=None @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "system.set_computer_desc",
        parameters: parameters!("desc @text stock:word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "system.set_computer_name",
        parameters: parameters!("hostname @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "system.shutdown",
        parameters: parameters!("at_time=None @word"),
        runner: Runner::Module,
        flags: &[],
    },
];
