//! The rows of `mine.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "mine.delete",
        parameters: parameters!("fun @text"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "mine.flush",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Idempotent, Flag::ForLimitedCallers],
    },
    Entry {
        name: "mine.get",
        parameters: parameters!(
            "tgt @text, fun @text, tgt_type='glob' @word, exclude_minion=False @flag"
        ),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "mine.send",
        parameters: parameters!("name @call, *args: any @call stock:none, **kwargs @call"),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "mine.update",
        // The calls in `mine_functions` are not authorised one by one, so it needs full control.
        parameters: parameters!("clear=False @flag, mine_functions: any=None"),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "mine.valid",
        parameters: &[],
        runner: Runner::Agent,
        flags: &[Flag::Pure, Flag::ForLimitedCallers],
    },
];
