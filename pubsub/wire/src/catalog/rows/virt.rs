//! The rows of `virt.*`.
//!
//! A libvirt URI can name a program to start, as in `qemu+ext:///system?command=…`, and so can the
//! XML of a domain. Both are therefore undeclared.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "virt.define_xml_str",
        parameters: parameters!("xml, connection=None, username=None, password=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "virt.get_xml",
        parameters: parameters!(
            "vm_ @word, connection=None, username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "virt.list_active_vms",
        parameters: parameters!("connection=None, username=None @word, password=None @text"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "virt.list_domains",
        parameters: parameters!("connection=None, username=None @word, password=None @text"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "virt.node_info",
        parameters: parameters!("connection=None, username=None @word, password=None @text"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "virt.pause",
        parameters: parameters!(
            "vm_ @word, connection=None, username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "virt.purge",
        parameters: parameters!(
            "vm_ @word, dirs=False @flag stock:none, removables=False @flag, connection=None, \
             username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "virt.reboot",
        parameters: parameters!(
            "name @word, connection=None, username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "virt.resume",
        parameters: parameters!(
            "vm_ @word, connection=None, username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "virt.revert_snapshot",
        parameters: parameters!(
            "name @word, vm_snapshot=None @word, cleanup=False @flag, connection=None, \
             username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "virt.shutdown",
        parameters: parameters!(
            "vm_ @word, connection=None, username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "virt.snapshot",
        parameters: parameters!(
            "domain @word, name=None @word, suffix=None @word, connection=None, \
             username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "virt.start",
        parameters: parameters!(
            "name @word, connection=None, username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "virt.stop",
        parameters: parameters!(
            "name @word, connection=None, username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "virt.vm_info",
        parameters: parameters!(
            "vm_=None @word, connection=None, username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "virt.vm_state",
        parameters: parameters!(
            "vm_=None @word, connection=None, username=None @word, password=None @text"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
];
