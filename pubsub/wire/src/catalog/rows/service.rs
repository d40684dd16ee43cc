//! The rows of `service.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "service.available",
        parameters: parameters!("name @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.disable",
        parameters: parameters!(
            "name @word, no_block=False @flag, !root=None, runlevels: any=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.disabled",
        parameters: parameters!("name @word, !root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.enable",
        parameters: parameters!(
            "name @word, no_block=False @flag, unmask=False @flag, unmask_runtime=False @flag, \
             !root=None, runlevels: any=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.enabled",
        parameters: parameters!("name @word, !root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.force_reload",
        parameters: parameters!(
            "name @word, no_block=False @flag, unmask=False @flag, unmask_runtime=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.get_all",
        parameters: parameters!("!root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "service.get_disabled",
        parameters: parameters!("!root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "service.get_enabled",
        parameters: parameters!("!root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "service.get_running",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "service.mask",
        parameters: parameters!("name @word, runtime=False @flag, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.masked",
        parameters: parameters!("name @word, runtime=False @flag, !root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.missing",
        parameters: parameters!("name @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.reload",
        parameters: parameters!(
            "name @word, no_block=False @flag, unmask=False @flag, unmask_runtime=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.restart",
        parameters: parameters!(
            "name @word, no_block=False @flag, unmask=False @flag, unmask_runtime=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.show",
        parameters: parameters!("name @word, !root=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.start",
        parameters: parameters!(
            "name @word, no_block=False @flag, unmask=False @flag, unmask_runtime=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.status",
        parameters: parameters!("name @word, sig=None @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "service.stop",
        parameters: parameters!("name @word, no_block=False @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "service.systemctl_reload",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::ForLimitedCallers],
    },
    Entry {
        name: "service.unmask",
        parameters: parameters!("name @word, runtime=False @flag, !root=None"),
        runner: Runner::Module,
        flags: &[],
    },
];
