//! The rows of `timezone.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "timezone.get_hwclock",
        summary: "Returns UTC or localtime: what the hardware clock holds.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "timezone.get_offset",
        summary: "Returns the offset from UTC: +0200.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "timezone.get_zone",
        summary: "Returns the time zone: Europe/Berlin.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "timezone.get_zonecode",
        summary: "Returns its abbreviation: CEST.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "timezone.set_hwclock",
        summary: "Sets what the hardware clock holds: UTC or localtime.",
        parameters: parameters!("clock"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "timezone.set_zone",
        summary: "Sets the time zone.",
        parameters: parameters!("timezone"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "timezone.zone_compare",
        summary: "Returns whether the host has this time zone.",
        parameters: parameters!("timezone"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
