//! The rows of `timezone.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "timezone.get_hwclock",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "timezone.get_offset",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "timezone.get_zone",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "timezone.get_zonecode",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "timezone.set_hwclock",
        parameters: parameters!("clock @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "timezone.set_zone",
        parameters: parameters!("timezone @path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "timezone.zone_compare",
        parameters: parameters!("timezone @path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
