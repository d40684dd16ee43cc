//! The rows of `schedule.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "schedule.add",
        parameters: parameters!("name @call stock:none, **kwargs @call stock:none"),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "schedule.build_schedule_item",
        parameters: parameters!("name @text, **kwargs @data"),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "schedule.copy",
        parameters: parameters!("name, target, test=False"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "schedule.delete",
        parameters: parameters!(
            "name @text, test=False @flag, persist=True @flag, offline=False @flag"
        ),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "schedule.disable",
        parameters: parameters!("test=False @flag, persist=True @flag, offline=False @flag"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.disable_job",
        parameters: parameters!(
            "name @text, test=False @flag, persist=True @flag, offline=False @flag"
        ),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.enable",
        parameters: parameters!("test=False @flag, persist=True @flag, offline=False @flag"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.enable_job",
        parameters: parameters!(
            "name @text, test=False @flag, persist=True @flag, offline=False @flag"
        ),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.is_enabled",
        parameters: parameters!("name=None @text"),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "schedule.job_status",
        parameters: parameters!("name=None @text, time_fmt='%Y-%m-%dT%H:%M:%S' @text"),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "schedule.list",
        parameters: parameters!(
            "show_all=False @flag, show_disabled=True @flag, where=None @word, \
             return_yaml=True @flag, offline=False @flag"
        ),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "schedule.modify",
        parameters: parameters!("name @call stock:none, **kwargs @call stock:none"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.move",
        parameters: parameters!("name, target, test=False"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "schedule.postpone_job",
        parameters: parameters!(
            "name @text, current_time @text, new_time @text, time_fmt='%Y-%m-%dT%H:%M:%S' @text, \
             test=False @flag"
        ),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "schedule.purge",
        parameters: parameters!("test=False @flag, persist=True @flag, offline=False @flag"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.reload",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions, Flag::ForLimitedCallers],
    },
    Entry {
        name: "schedule.run_job",
        parameters: parameters!("name @text, force=False @flag"),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "schedule.save",
        parameters: parameters!("test=False @flag"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.show_next_fire_time",
        parameters: parameters!("name @text"),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "schedule.skip_job",
        parameters: parameters!(
            "name @text, current_time @text, time_fmt='%Y-%m-%dT%H:%M:%S' @text, test=False @flag"
        ),
        runner: Runner::Agent,
        flags: &[],
    },
];
