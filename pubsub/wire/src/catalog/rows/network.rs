//! The rows of `network.*`.

use crate::catalog::{Entry, Flag, Runner, text, value};

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "network.interfaces",
        summary: "Returns the network interfaces with their state, hardware address and addresses.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.ip_addrs",
        summary: "Returns the IPv4 addresses, of one interface or of all, without 127.0.0.0/8 \
                  unless include_loopback=True, those inside cidr= only.",
        parameters: &[
            text("interface").or("None"),
            value("include_loopback").or("False"),
            text("cidr").or("None"),
        ],
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
];
