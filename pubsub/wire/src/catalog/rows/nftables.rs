//! The rows of `nftables.*`.
//!
//! A rule is a part of a script for `nft`, so no limited caller may pass one.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "nftables.append",
        parameters: parameters!("table='filter', chain=None, rule=None, family='ipv4'"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "nftables.build_rule",
        parameters: parameters!(
            "table=None, chain=None, command=None, position='', full=None, family='ipv4', \
             **kwargs"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "nftables.check",
        parameters: parameters!("table='filter', chain=None, rule=None, family='ipv4'"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "nftables.check_chain",
        parameters: parameters!("table='filter' @word, chain=None @word, family='ipv4' @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "nftables.check_table",
        parameters: parameters!("table=None @word, family='ipv4' @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "nftables.delete",
        parameters: parameters!("table, chain=None, position=None, rule=None, family='ipv4'"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "nftables.delete_chain",
        parameters: parameters!("table='filter' @word, chain=None @word, family='ipv4' @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "nftables.delete_table",
        parameters: parameters!("table @word, family='ipv4' @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "nftables.flush",
        parameters: parameters!("table='filter' @word, chain='' @word, family='ipv4' @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "nftables.get_policy",
        parameters: parameters!("table='filter' @word, chain=None @word, family='ipv4' @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "nftables.get_rule_handle",
        parameters: parameters!("table='filter', chain=None, rule=None, family='ipv4'"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "nftables.get_rules",
        parameters: parameters!("family='ipv4' @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "nftables.get_rules_json",
        parameters: parameters!("family='ipv4' @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "nftables.get_saved_rules",
        parameters: parameters!("conf_file=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "nftables.insert",
        parameters: parameters!(
            "table='filter', chain=None, position=None, rule=None, family='ipv4'"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "nftables.list_tables",
        parameters: parameters!("family='ipv4' @word"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "nftables.new_chain",
        parameters: parameters!(
            "table='filter' @word, chain=None @word, table_type=None @word, hook=None @word, \
             priority=None @word, family='ipv4' @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "nftables.new_table",
        parameters: parameters!("table @word, family='ipv4' @word"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "nftables.save",
        parameters: parameters!("filename=None, ~family='ipv4'"),
        runner: Runner::Module,
        flags: &[Flag::ForLimitedCallers],
    },
    Entry {
        name: "nftables.set_policy",
        parameters: parameters!(
            "table='filter' @word, chain=None @word, policy=None @word, family='ipv4' @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "nftables.version",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
    },
];
