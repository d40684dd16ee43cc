//! The rows of `mine.*`.

use crate::catalog::{Entry, Flag, Runner, text, value};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "mine.delete",
        summary: "Removes one function's value from the mine.",
        parameters: &[text("fun")],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "mine.flush",
        summary: "Removes all of this minion's values from the mine.",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "mine.get",
        summary: "Returns the mine values of a function, by minion, for the minions that match \
                  the target.",
        parameters: &[text("tgt"), text("fun"), text("tgt_type").or("'glob'")],
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "mine.send",
        summary: "Runs a function and stores its value in the mine; mine_function= names the \
                  function if the first argument is an alias, allow_tgt= and allow_tgt_type= the \
                  minions that may read it. Returns True once the value is committed.",
        parameters: &[text("name"), value("args").rest(), value("kwargs").keywords()],
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "mine.update",
        summary: "Runs the configured mine_functions and stores their values. Returns True once \
                  they are committed; fails if one fails.",
        parameters: &[value("clear").or("False")],
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "mine.valid",
        summary: "Returns the configured mine_functions that this minion has, with their \
                  arguments.",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
];
