//! Finds the calls that reverse commands of `iptables`.
//!
//! An addition is reversed by itself, which keeps the rules that other programs have added since.
//! After a deletion, the whole chain is loaded again, which puts each rule back in its position.

use super::FilterTable;
use crate::reversal::{self, Reversal};
use crate::validate::join_lines;
use serde_json::json;

/// Returns the call that reverses `command`, or `None` if the current rules cannot be read.
pub(super) fn reverse(filter: &FilterTable<'_>, command: &[String]) -> Option<Reversal> {
    let FilterTable { host, args, table, .. } = *filter;
    let program = if filter.is_ipv6 { "ip6tables" } else { "iptables" };
    let chain = command.get(1);
    let subject = match chain {
        Some(chain) => format!("{program} chain {table} {chain}"),
        None => format!("{program} table {table}"),
    };
    let list = || host.output(&filter.iptables.clone().arg("--list-rules").args(chain)).ok();

    let mut arguments = reversal::inherit(args, "name table family");
    let function = match command.first()?.as_str() {
        "--append" | "--insert" => {
            // The file of saved rules is restored like any other file.
            let mut rule = args.keywords().clone();
            rule.retain(|name, _| !["position", "rules", "save"].contains(&name.as_str()));
            arguments.as_object_mut()?.extend(rule);
            "iptables.delete"
        }
        "--new-chain" => "iptables.chain_absent",
        "--delete-chain" => "iptables.chain_present",
        "--policy" => {
            // The listing begins with `-P CHAIN POLICY`.
            let listed = list()?;
            arguments["chain"] = json!(chain);
            arguments["policy"] = json!(listed.strip_prefix("-P ")?.split_whitespace().nth(1)?);
            "iptables.set_policy"
        }
        "--delete" | "--flush" => {
            let listed = list()?;
            let rules = join_lines(listed.lines().filter(|line| line.starts_with("-A ")));
            let flushed = chain.map_or("", String::as_str);
            let script = format!("*{table}\n-F {flushed}\n{rules}COMMIT\n");

            let restore = if filter.is_ipv6 { "ip6tables-restore" } else { "iptables-restore" };
            let restore = host.tool(restore).args(["--wait", "--noflush"]).stdin(script);
            return Some(reversal::program(&subject, &restore));
        }
        _ => return None,
    };
    Some(reversal::state(&subject, function, &arguments))
}
