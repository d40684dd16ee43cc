//! The rows of `dnsutil.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "dnsutil.A",
        parameters: parameters!("host @word, nameserver=None @word"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "dnsutil.AAAA",
        parameters: parameters!("host @word, nameserver=None @word"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
];
