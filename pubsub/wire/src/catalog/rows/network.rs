//! The rows of `network.*`. More are in `renderer.rs`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "network.default_route",
        parameters: parameters!("family=None @word"),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.get_hostname",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure, Flag::ForLimitedCallers],
    },
    Entry {
        name: "network.hw_addr",
        parameters: parameters!("iface @word"),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.hwaddr",
        parameters: parameters!("iface @word"),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.ifacestartswith",
        parameters: parameters!("cidr @word"),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.in_subnet",
        parameters: parameters!("cidr @path"),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.interface",
        parameters: parameters!("iface @word"),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.interface_ip",
        parameters: parameters!("iface @word"),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.interfaces",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure, Flag::ForLimitedCallers],
    },
    Entry {
        name: "network.ip_addrs",
        parameters: parameters!(
            "interface: any=None @word, include_loopback=False @flag, cidr=None @path, \
             type=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.ip_addrs6",
        parameters: parameters!(
            "interface: any=None @word, include_loopback=False @flag, cidr=None @path"
        ),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.ipaddrs",
        parameters: parameters!(
            "interface: any=None @word, include_loopback=False @flag, cidr=None @path, \
             type=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.ipaddrs6",
        parameters: parameters!(
            "interface: any=None @word, include_loopback=False @flag, cidr=None @path"
        ),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.subnets",
        parameters: parameters!("interfaces: any=None @word"),
        runner: Runner::Module,
        flags: &[Flag::Pure],
    },
    Entry {
        name: "network.subnets6",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::Pure, Flag::ForLimitedCallers],
    },
];
