//! Finds the calls that reverse commands of `nft`.
//!
//! An addition is reversed by itself, which keeps the rules that other programs have added since.
//! After a deletion, the whole chain or table is loaded again, because handles do not last.

use super::{Chain, FAMILIES, Table};
use crate::Host;
use crate::reversal::{self, Reversal};
use serde_json::json;

/// Returns the calls that reverse the transaction `commands`, or `None` if that is not possible.
pub(super) fn reversals(host: &Host, commands: &[String]) -> Option<Vec<Reversal>> {
    let mut calls: Vec<Reversal> =
        commands.iter().map(|command| reverse(host, command)).collect::<Option<_>>()?;
    calls.dedup();
    Some(calls)
}

/// Returns the call that reverses `command`, which reads `VERB OBJECT FAMILY TABLE [CHAIN [REST]]`.
fn reverse(host: &Host, command: &str) -> Option<Reversal> {
    let mut words = command.splitn(6, ' ');
    let [verb, object, family, table, chain, rest] =
        std::array::from_fn(|_| words.next().unwrap_or_default());
    let family = FAMILIES.into_iter().find(|known| *known == family)?;
    let table = Table { family, name: table.into() };
    let nft = host.tool("nft --file -");

    if object == "table" {
        let former =
            if verb == "add" { String::new() } else { list(host, &format!("table {table}"))? };

        // Adding the table first lets the deletion succeed if there is none.
        let script = format!("add table {table}\ndelete table {table}\n{former}\n");
        return Some(reversal::program(&format!("nftables table {table}"), &nft.stdin(script)));
    }

    let mut arguments = json!({"family": family, "table": table.name});
    let chain = Chain { table, name: chain.into() };
    let subject = format!("nftables chain {chain}");
    match (verb, object) {
        ("add", "chain") => {
            arguments["name"] = json!(chain.name);
            let Some(former) = chain.attributes(host).ok()? else {
                return Some(reversal::state(&subject, "nftables.chain_absent", &arguments));
            };
            let script = chain.policy_command(former["policy"].as_str()?) + "\n";
            Some(reversal::program(&subject, &nft.stdin(script)))
        }
        ("add" | "insert", "rule") => {
            let positioned = rest.strip_prefix("position ").and_then(|rest| rest.split_once(' '));
            arguments["chain"] = json!(chain.name);
            arguments["rule"] = json!(positioned.map_or(rest, |(_, rule)| rule));
            Some(reversal::function(&subject, "nftables.delete", &arguments))
        }
        _ => {
            // The first copy creates the chain if it is missing, so that it can be flushed.
            let former = list(host, &format!("chain {chain}"))?;
            let script = format!("{former}\nflush chain {chain}\n{former}\n");
            Some(reversal::program(&subject, &nft.stdin(script)))
        }
    }
}

/// Returns the script that declares `object`. Returns `None` if `nft` fails or warns, as it does
/// for rules of iptables that it cannot express.
fn list(host: &Host, object: &str) -> Option<String> {
    let output = host.query(&host.tool("nft --stateless list").arg(object)).ok()?;
    if !output.stderr.is_empty() {
        return None;
    }
    output.checked().ok()
}
