//! The rows of `test.*`.

use crate::catalog::{ANYTHING, Entry, Flag, Runner, text, value};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "test.arg",
        parameters: ANYTHING,
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.echo",
        parameters: &[text("text")],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.fail",
        parameters: &[text("text").or("'test.fail was asked to fail'")],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry { name: "test.false", parameters: &[], runner: Runner::Module, flags: &[Flag::Constant] },
    Entry { name: "test.ping", parameters: &[], runner: Runner::Module, flags: &[Flag::Constant] },
    Entry {
        name: "test.sleep",
        parameters: &[value("length")],
        runner: Runner::Module,
        flags: &[],
    },
    Entry { name: "test.true", parameters: &[], runner: Runner::Module, flags: &[Flag::Constant] },
    Entry {
        name: "test.version",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.versions_report",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
];
