//! The rows of `hosts.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "hosts.add_host",
        parameters: parameters!("ip @word, alias @text"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "hosts.get_alias",
        parameters: parameters!("ip @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "hosts.get_ip",
        parameters: parameters!("host @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "hosts.has_pair",
        parameters: parameters!("ip @word, alias: any @text"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "hosts.list_hosts",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "hosts.rm_host",
        parameters: parameters!("ip @word, alias @text"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "hosts.set_comment",
        parameters: parameters!("ip @word, comment @text"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "hosts.set_host",
        parameters: parameters!("ip @word, alias @text, comment=None @text"),
        runner: Runner::Module,
        flags: &[],
    },
];
