//! The rows of `apache.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "apache.a2disconf",
        parameters: parameters!("conf @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "apache.a2dismod",
        parameters: parameters!("mod @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "apache.a2dissite",
        parameters: parameters!("site @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "apache.a2enconf",
        parameters: parameters!("conf @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "apache.a2enmod",
        parameters: parameters!("mod @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "apache.a2ensite",
        parameters: parameters!("site @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "apache.check_conf_enabled",
        parameters: parameters!("conf @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "apache.check_mod_enabled",
        parameters: parameters!("mod @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "apache.check_site_enabled",
        parameters: parameters!("site @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "apache.modules",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "apache.signal",
        parameters: parameters!("signal=None @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "apache.version",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
];
