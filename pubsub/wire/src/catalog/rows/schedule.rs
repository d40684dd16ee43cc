//! The rows of `schedule.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "schedule.add",
        parameters: parameters!("name, **kwargs"),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "schedule.build_schedule_item",
        parameters: parameters!("name, **kwargs"),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "schedule.copy",
        parameters: parameters!("name, target, test=False"),
        runner: Runner::Engine,
        flags: &[Flag::RunsCode, Flag::NeedsRevisions],
    },
    Entry {
        name: "schedule.delete",
        parameters: parameters!("name, test=False, persist=True, offline=False"),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "schedule.disable",
        parameters: parameters!("test=False, persist=True, offline=False"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.disable_job",
        parameters: parameters!("name, test=False, persist=True, offline=False"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.enable",
        parameters: parameters!("test=False, persist=True, offline=False"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.enable_job",
        parameters: parameters!("name, test=False, persist=True, offline=False"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.is_enabled",
        parameters: parameters!("name=None"),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "schedule.job_status",
        parameters: parameters!("name=None, time_fmt='%Y-%m-%dT%H:%M:%S'"),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "schedule.list",
        parameters: parameters!(
            "show_all=False, show_disabled=True, where=None, return_yaml=True, offline=False"
        ),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "schedule.modify",
        parameters: parameters!("name, **kwargs"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.move",
        parameters: parameters!("name, target, test=False"),
        runner: Runner::Engine,
        flags: &[Flag::RunsCode, Flag::NeedsRevisions],
    },
    Entry {
        name: "schedule.postpone_job",
        parameters: parameters!(
            "name, current_time, new_time, time_fmt='%Y-%m-%dT%H:%M:%S', test=False"
        ),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "schedule.purge",
        parameters: parameters!("test=False, persist=True, offline=False"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.reload",
        parameters: &[],
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "schedule.run_job",
        parameters: parameters!("name, force=False"),
        runner: Runner::Agent,
        flags: &[],
    },
    Entry {
        name: "schedule.save",
        parameters: parameters!("test=False"),
        runner: Runner::Agent,
        flags: &[Flag::Idempotent],
    },
    Entry {
        name: "schedule.show_next_fire_time",
        parameters: parameters!("name"),
        runner: Runner::Agent,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "schedule.skip_job",
        parameters: parameters!("name, current_time, time_fmt='%Y-%m-%dT%H:%M:%S', test=False"),
        runner: Runner::Agent,
        flags: &[],
    },
];
