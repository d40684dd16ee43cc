//! The rows of `cron.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "cron.list_tab",
        parameters: parameters!("user @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cron.ls",
        parameters: parameters!("user @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cron.raw_cron",
        parameters: parameters!("user @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cron.rm_env",
        parameters: parameters!("user @word, name @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.rm_job",
        parameters: parameters!(
            "user @word, cmd @text, minute=None @path, hour=None @path, daymonth=None @path, \
             month=None @path, dayweek=None @path, identifier=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.rm_special",
        parameters: parameters!("user @word, cmd @text, special=None @word, identifier=None @text"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.set_env",
        parameters: parameters!("user @word, name @word, value=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.set_job",
        parameters: parameters!(
            "user @word, minute @path, hour @path, daymonth @path, month @path, dayweek @path, \
             cmd, commented=False @flag, comment=None @text stock:word, \
             identifier=None @text stock:word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.set_special",
        parameters: parameters!(
            "user @word, special @word, cmd, commented=False @flag, comment=None @text stock:word, \
             identifier=None @text stock:word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
];
