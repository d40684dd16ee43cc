//! The rows of `cron.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "cron.list_tab",
        parameters: parameters!("user"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cron.ls",
        parameters: parameters!("user"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cron.raw_cron",
        parameters: parameters!("user"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cron.rm_env",
        parameters: parameters!("user, name"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.rm_job",
        parameters: parameters!(
            "user, cmd, minute=None, hour=None, daymonth=None, month=None, dayweek=None, \
             identifier=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.rm_special",
        parameters: parameters!("user, cmd, special=None, identifier=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.set_env",
        parameters: parameters!("user, name, value=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.set_job",
        parameters: parameters!(
            "user, minute, hour, daymonth, month, dayweek, cmd, commented=False, comment=None, \
             identifier=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.set_special",
        parameters: parameters!(
            "user, special, cmd, commented=False, comment=None, identifier=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
];
