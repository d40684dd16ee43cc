//! The rows of `network.*`.

use crate::catalog::{Entry, Flag, Runner, text, value};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "network.interfaces",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.ip_addrs",
        parameters: &[
            text("interface").or("None"),
            value("include_loopback").or("False"),
            text("cidr").or("None"),
        ],
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
];
