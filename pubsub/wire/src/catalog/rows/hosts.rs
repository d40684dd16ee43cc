//! The rows of `hosts.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "hosts.add_host",
        parameters: parameters!("ip, alias"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "hosts.get_alias",
        parameters: parameters!("ip"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "hosts.get_ip",
        parameters: parameters!("host"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "hosts.has_pair",
        parameters: parameters!("ip, alias: any"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "hosts.list_hosts",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "hosts.rm_host",
        parameters: parameters!("ip, alias"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "hosts.set_comment",
        parameters: parameters!("ip, comment"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "hosts.set_host",
        parameters: parameters!("ip, alias, comment=None"),
        runner: Runner::Module,
        flags: &[],
    },
];
