//! Saves nftables, and decides how to restore it. Each table that differs is replaced in a
//! transaction of its own, so that a table which cannot be loaded does not hold back the others.

use super::step::{Listing, Step, is_unloaded_module, list};
use saltern_modules::Host;
use std::collections::BTreeMap;

/// The line under "not undone" if a recovery has removed tables on a host that had no `nft` before
/// the run. Some of those tables may have been older than the run.
pub(super) const UNKNOWN_TABLES: &str = "any nftables tables from before the run, because `nft` \
    was not installed to save them; restart the programs that need the removed tables";

/// Returns whether `host` may have tables that [`read`] cannot list, such as those of a container.
pub(super) fn is_unknown(host: &Host) -> bool {
    !host.has_tool("nft") && !is_unloaded_module(host, "nf_tables")
}

/// Lists the ruleset without its counters. The ruleset of a host without `nft` counts as empty, so
/// that a firewall which the run installs is removed.
pub(super) fn read(host: &Host) -> Listing {
    if !host.has_tool("nft") || is_unloaded_module(host, "nf_tables") {
        return Ok(String::new());
    }
    list(host, "nft --stateless list ruleset")
}

/// Restores the tables that differ, and then deletes the new ones. `iptables_tables` names tables
/// that are known to have existed, even if there was no `nft` to list them.
pub(super) fn restore(saved: &str, current: &str, iptables_tables: &[String]) -> Vec<Step> {
    let saved = tables(saved);
    let current = tables(current);
    let subject = |name| format!("the nftables table {name}");

    let mut steps = Vec::new();
    for (name, lines) in &saved {
        if is_unchanged(lines, current.get(name)) {
            continue;
        }
        steps.push(if lines.iter().any(|line| has_extension(line)) {
            Step::impossible(subject(name), "`nft` cannot load the extensions of iptables")
        } else if lines.iter().any(|line| line.starts_with("\tflags") && line.contains("owner")) {
            Step::impossible(subject(name), "another program owns it")
        } else {
            let body = lines.join("\n");
            let script =
                format!("add table {name}\ndelete table {name}\ntable {name} {{\n{body}\n}}\n");
            Step::new("restored", subject(name)).feed("nft -f -", script)
        });
    }

    for name in current.keys() {
        if !saved.contains_key(name) && !iptables_tables.iter().any(|table| table == name) {
            steps.push(Step::new("removed", subject(name)).run("nft delete table", (*name).into()));
        }
    }
    steps
}

/// Returns the lines inside each table, by the table's family and name.
pub(super) fn tables(ruleset: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut tables = BTreeMap::new();
    let mut lines = ruleset.lines().filter(|line| !line.is_empty());
    while let Some(line) = lines.next() {
        if let Some((name, _)) = line.strip_prefix("table ").and_then(|rest| rest.split_once(" {"))
        {
            tables.insert(name, lines.by_ref().take_while(|line| *line != "}").collect());
        }
    }
    tables
}

/// Returns whether iptables may have written this table. It gives every rule a counter.
pub(super) fn resembles_iptables(table: &[&str]) -> bool {
    table.iter().map(|line| line.trim()).all(|line| {
        line == "}" || ["chain ", " hook ", "counter"].iter().any(|word| line.contains(word))
    })
}

/// Returns whether `nft` has printed a placeholder for a part of this rule. Older versions print a
/// comment, and would load the rest of the rule without complaint.
fn has_extension(line: &str) -> bool {
    let mut unquoted = line.split('"').step_by(2);
    unquoted.any(|text| ["#", "xt match", "xt target"].iter().any(|mark| text.contains(mark)))
        && line.contains("counter")
}

/// Returns whether a table still exists with its `saved` content.
pub(super) fn is_unchanged(saved: &[&str], current: Option<&Vec<&str>>) -> bool {
    current.is_some_and(|current| comparable(current) == comparable(saved))
}

/// Returns the chains and sets of a table, without the differences that arise by themselves.
fn comparable<'a>(table: &[&'a str]) -> Vec<Vec<&'a str>> {
    let mut blocks = Vec::new();
    for block in table.split(|line| *line == "\t}") {
        // iptables creates its built-in chains only when it needs them.
        if matches!(block, [_, hook] if hook.ends_with("policy accept;")) {
            continue;
        }

        // The elements come last in a set. Packets add them to some sets, or they expire.
        let is_volatile = block.iter().any(|line| {
            (line.starts_with("\t\tflags ") || line.starts_with("\t\ttimeout "))
                && (line.contains("dynamic") || line.contains("timeout"))
        });
        let lines = block.iter().take_while(|line| !(is_volatile && line.contains("elements = ")));
        blocks.push(lines.map(|line| line.split("\t# count").next().unwrap_or(line)).collect());
    }
    blocks.sort();
    blocks
}
