//! The rows of `grains.*`.

use crate::catalog::{Entry, Flag, Runner, text, value};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "grains.delval",
        summary: "Removes a grain that was set with grains.setval.",
        parameters: &[text("key"), value("destructive").or("False")],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "grains.get",
        summary: "Returns one grain; colons lead into nested ones. The default if there is none.",
        parameters: &[text("key"), value("default").or("''"), text("delimiter").or("':'")],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.item",
        summary: "Returns the grains named, as a mapping.",
        parameters: &[text("names").rest(), value("kwargs").keywords()],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.items",
        summary: "Returns all grains.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "grains.setval",
        summary: "Sets a grain, keeps it over restarts and reports it.",
        parameters: &[text("key"), value("val")],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::SetsGrain],
    },
];
