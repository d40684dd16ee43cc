//! The rows of `firewalld.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "firewalld.add_interface",
        parameters: parameters!("zone @word, interface @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.add_masquerade",
        parameters: parameters!("zone=None @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.add_port",
        parameters: parameters!(
            "zone @word, port @path, permanent=True @flag, force_masquerade=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.add_port_fwd",
        parameters: parameters!(
            "zone @word, src @word, dest @word, proto='tcp' @word, dstaddr='' @word, \
             permanent=True @flag, force_masquerade=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.add_rich_rule",
        parameters: parameters!("zone @word, rule @text stock:none, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.add_service",
        parameters: parameters!("service @word, zone=None @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.add_service_port",
        parameters: parameters!("service @word, port @path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.add_service_protocol",
        parameters: parameters!("service @word, protocol @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.add_source",
        parameters: parameters!("zone @word, source @path, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.allow_icmp",
        parameters: parameters!("zone @word, icmp @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.block_icmp",
        parameters: parameters!("zone @word, icmp @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.default_zone",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "firewalld.delete_service",
        parameters: parameters!("name @word, restart=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.delete_zone",
        parameters: parameters!("zone @word, restart=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.get_icmp_types",
        parameters: parameters!("permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.get_interfaces",
        parameters: parameters!("zone @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.get_masquerade",
        parameters: parameters!("zone=None @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.get_rich_rules",
        parameters: parameters!("zone @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.get_service_ports",
        parameters: parameters!("service @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.get_service_protocols",
        parameters: parameters!("service @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.get_services",
        parameters: parameters!("permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.get_sources",
        parameters: parameters!("zone @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.get_zones",
        parameters: parameters!("permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.list_all",
        parameters: parameters!("zone=None @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.list_icmp_block",
        parameters: parameters!("zone @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.list_port_fwd",
        parameters: parameters!("zone @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.list_ports",
        parameters: parameters!("zone @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.list_services",
        parameters: parameters!("zone=None @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.list_zones",
        parameters: parameters!("permanent=True @flag"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "firewalld.make_permanent",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::ForLimitedCallers],
    },
    Entry {
        name: "firewalld.new_service",
        parameters: parameters!("name @word, restart=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.new_zone",
        parameters: parameters!("zone @word, restart=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.reload_rules",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::ForLimitedCallers],
    },
    Entry {
        name: "firewalld.remove_interface",
        parameters: parameters!("zone @word, interface @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.remove_masquerade",
        parameters: parameters!("zone=None @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.remove_port",
        parameters: parameters!("zone @word, port @path, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.remove_port_fwd",
        parameters: parameters!(
            "zone @word, src @word, dest @word, proto='tcp' @word, dstaddr='' @word, \
             permanent=True @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.remove_rich_rule",
        parameters: parameters!("zone @word, rule @text stock:none, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.remove_service",
        parameters: parameters!("service @word, zone=None @word, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.remove_service_port",
        parameters: parameters!("service @word, port @path"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.remove_service_protocol",
        parameters: parameters!("service @word, protocol @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.remove_source",
        parameters: parameters!("zone @word, source @path, permanent=True @flag"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.set_default_zone",
        parameters: parameters!("zone @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "firewalld.version",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
];
