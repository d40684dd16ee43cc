//! The rows of `service.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "service.available",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.disable",
        parameters: parameters!("name, no_block=False, runlevels: any=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.disabled",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.enable",
        parameters: parameters!(
            "name, no_block=False, unmask=False, unmask_runtime=False, runlevels: any=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.enabled",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.force_reload",
        parameters: parameters!("name, no_block=False, unmask=False, unmask_runtime=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.get_all",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.get_disabled",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.get_enabled",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.get_running",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.mask",
        parameters: parameters!("name, runtime=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.masked",
        parameters: parameters!("name, runtime=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.missing",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.reload",
        parameters: parameters!("name, no_block=False, unmask=False, unmask_runtime=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.restart",
        parameters: parameters!("name, no_block=False, unmask=False, unmask_runtime=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.show",
        parameters: parameters!("name"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.start",
        parameters: parameters!("name, no_block=False, unmask=False, unmask_runtime=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.status",
        parameters: parameters!("name, sig=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.stop",
        parameters: parameters!("name, no_block=False"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry { name: "service.systemctl_reload", parameters: &[], runner: Runner::Module, flags: &[] },
    Entry {
        name: "service.unmask",
        parameters: parameters!("name, runtime=False"),
        runner: Runner::Module,
        flags: &[],
    },
];
