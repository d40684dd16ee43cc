//! The rows of `cron.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "cron.list_tab",
        summary: "Returns a user's crontab: own lines, jobs and variables.",
        parameters: parameters!("user"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cron.ls",
        summary: "The same as cron.list_tab.",
        parameters: parameters!("user"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cron.raw_cron",
        summary: "Returns a user's crontab as text.",
        parameters: parameters!("user"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "cron.rm_env",
        summary: "Removes a variable.",
        parameters: parameters!("user, name"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.rm_job",
        summary: "Removes a job.",
        parameters: parameters!(
            "user, cmd, minute=None, hour=None, daymonth=None, month=None, dayweek=None, \
             identifier=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.rm_special",
        summary: "Removes a job with an @.",
        parameters: parameters!("user, cmd, special=None, identifier=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.set_env",
        summary: "Sets a variable.",
        parameters: parameters!("user, name, value=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.set_job",
        summary: "Adds or changes a job.",
        parameters: parameters!(
            "user, minute, hour, daymonth, month, dayweek, cmd, commented=False, comment=None, \
             identifier=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "cron.set_special",
        summary: "Adds or changes a job with an @.",
        parameters: parameters!(
            "user, special, cmd, commented=False, comment=None, identifier=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
];
