//! The rows of `mine.*`.

use crate::catalog::{Entry, Flag, Runner, text, value};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "mine.delete",
        parameters: &[text("fun")],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "mine.flush",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "mine.get",
        parameters: &[
            text("tgt"),
            text("fun"),
            text("tgt_type").or("'glob'"),
            value("exclude_minion").or("False"),
        ],
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "mine.send",
        parameters: &[text("name"), value("args").rest(), value("kwargs").keywords()],
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "mine.update",
        parameters: &[value("clear").or("False")],
        runner: Runner::Agent,
        flags: &[],
    },
    Entry { name: "mine.valid", parameters: &[], runner: Runner::Agent, flags: &[Flag::Pure] },
];
