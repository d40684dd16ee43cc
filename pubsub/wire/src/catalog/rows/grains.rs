//! The rows of `grains.*`.

use crate::catalog::{Entry, Flag, Runner, text, value};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "grains.delval",
        parameters: &[text("key"), value("destructive").or("False")],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "grains.get",
        parameters: &[text("key"), value("default").or("''"), text("delimiter").or("':'")],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.item",
        parameters: &[text("names").rest(), value("kwargs").keywords()],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.items",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.setval",
        parameters: &[text("key"), value("val")],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::SetsGrain],
    },
];
