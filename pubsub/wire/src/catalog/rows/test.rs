//! The rows of `test.*`.

use crate::catalog::{ANYTHING, Entry, Flag, Runner, text, value};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "test.arg",
        summary: "Returns the positional and keyword arguments as they arrived.",
        parameters: ANYTHING,
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.echo",
        summary: "Returns its argument.",
        parameters: &[text("text")],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.fail",
        summary: "Fails with retcode 1 and returns its argument.",
        parameters: &[text("text").or("'test.fail was asked to fail'")],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.false",
        summary: "Returns False and retcode 1, as Salt does.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.ping",
        summary: "Returns True: the minion is up and answers.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.sleep",
        summary: "Waits for so many seconds and returns True. Runs as a job of its own, like a \
                  command.",
        parameters: &[value("length")],
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "test.true",
        summary: "Returns True.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.version",
        summary: "Returns the version of the minion's program.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
    Entry {
        name: "test.versions_report",
        summary: "Returns the versions of the minion's program and of its host, as text for a bug \
                  report.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Constant],
    },
];
