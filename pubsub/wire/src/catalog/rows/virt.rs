//! The rows of `virt.*`.
//!
//! A libvirt URI can name a program to start, as in `qemu+ext:///system?command=…`, and so can the
//! XML of a domain. Both therefore count as code.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "virt.define_xml_str",
        parameters: parameters!("xml, connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCode],
    },
    Entry {
        name: "virt.get_xml",
        parameters: parameters!("vm_, connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.list_active_vms",
        parameters: parameters!("connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.list_domains",
        parameters: parameters!("connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.node_info",
        parameters: parameters!("connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.pause",
        parameters: parameters!("vm_, connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.purge",
        parameters: parameters!(
            "vm_, dirs=False, removables=False, connection=None, username=None, password=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.reboot",
        parameters: parameters!("name, connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.resume",
        parameters: parameters!("vm_, connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.revert_snapshot",
        parameters: parameters!(
            "name, vm_snapshot=None, cleanup=False, connection=None, username=None, password=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.shutdown",
        parameters: parameters!("vm_, connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.snapshot",
        parameters: parameters!(
            "domain, name=None, suffix=None, connection=None, username=None, password=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.start",
        parameters: parameters!("name, connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.stop",
        parameters: parameters!("name, connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.vm_info",
        parameters: parameters!("vm_=None, connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::RunsCodeIn("connection")],
    },
    Entry {
        name: "virt.vm_state",
        parameters: parameters!("vm_=None, connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::RunsCodeIn("connection")],
    },
];
