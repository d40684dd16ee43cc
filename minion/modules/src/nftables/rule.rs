//! Converts the arguments of an `nftables` state to the text of a rule.
//!
//! The parts of a rule are in Salt's order, so that a rule which Salt has added is recognised.
//!
//! **Invariant.** An argument that could narrow a rule becomes a part of it, or fails the call.

use super::{family, is_given};
use crate::argument_names::{ENGINE_ARGUMENTS, has_word};
use crate::limit::Query;
use crate::validate::checked_line;
use crate::{Args, ArgumentError, Limit};
use saltern_wire::function::split_command_line;

/// The arguments that the states for rules read from `**kwargs`.
pub(crate) const RULE_ARGUMENTS: &str = "chain connstate counter daddr destination dport dports \
                                         icmp-type icmpv6-type if j jump match of pkttype proto \
                                         redirect-to reject-with saddr save source sport sports \
                                         table target to-destination to-port to-source";

pub(crate) const LIMITS: &[Limit] = &[
    Limit::check(|query| dropped_argument(query.args))
        .of_states(RULE_STATES)
        .of_functions(&["nftables.build_rule"])
        .never_bridged(DROPPED_REMEDY),
    Limit::check(host_name).of_states(RULE_STATES).never_bridged("write the address instead"),
];

const RULE_STATES: &[&str] = &["nftables.append", "nftables.delete", "nftables.insert"];

const DROPPED_REMEDY: &str = "Salt leaves it out, so that the rule may match more packets; remove \
                              it, or use an argument such as 'if', 'of', 'proto' or 'connstate'";

/// The arguments that are ignored with a warning, because they select no packets.
const HARMLESS: [&str; 2] = ["comment", "position"];

/// The match modules of iptables that select nothing by themselves.
const NEUTRAL_MATCHES: [&str; 3] = ["comment", "multiport", "pkttype"];

/// The targets of iptables that `nft` has in lower case.
const TARGETS: [&str; 6] = ["ACCEPT", "DROP", "LOG", "MASQUERADE", "REJECT", "RETURN"];

/// The arguments for the source address and for the destination address. The first of each pair is
/// also the name of the field.
const ADDRESSES: [[&str; 2]; 2] = [["saddr", "source"], ["daddr", "destination"]];

/// Returns the rule that `args` describe, which may be empty.
///
/// Fails if an argument is unknown or has no value, or if ports have no protocol.
pub(super) fn build(args: &Args) -> Result<String, ArgumentError> {
    if let Some(argument) = dropped_argument(args) {
        return Err(ArgumentError(format!("{argument} is not supported; {DROPPED_REMEDY}")));
    }

    let mut parts = Vec::new();
    for (argument, key) in [("if", "meta iifname"), ("of", "meta oifname")] {
        parts.extend(one_of(args, &[argument])?.map(|name| format!("{key} {name}")));
    }
    for (argument, key) in [
        ("connstate", "ct state"),
        ("icmp-type", "icmp type"),
        ("icmpv6-type", "icmpv6 type"),
        ("pkttype", "meta pkttype"),
    ] {
        let items = one_of(args, &[argument])?;
        parts.extend(items.map(|items| format!("{key} {{ {} }}", items.to_lowercase())));
    }
    if is_given(args, "counter") {
        parts.push("counter".into());
    }

    for names in ADDRESSES {
        let Some(address) = one_of(args, &names)? else { continue };
        let header = match family(args)? {
            own @ ("ip" | "ip6" | "arp") => own,
            _ if address.contains(':') => "ip6",
            _ => "ip",
        };
        parts.push(format!("{header} {} {address}", names[0]));
    }

    parts.extend(protocol_and_ports(args)?);
    parts.extend(statements(args)?);
    Ok(parts.join(" "))
}

/// Returns the argument `name` as a part of one `nft` command. A list is joined with commas.
///
/// Fails if the argument is empty, or if it would cut off the rest of the command.
pub(super) fn fragment(args: &Args, name: &str) -> Result<String, ArgumentError> {
    let invalid = |problem: &str| ArgumentError(format!("argument {name} {problem}"));
    let mut text = checked_line(name, args.texts(name)?.join(", ").trim())?;

    // Salt splits the command as a shell does, so trees escape the quotes that are meant for `nft`.
    let outside_quotes = |text: &str| text.split('"').step_by(2).collect::<String>();
    if outside_quotes(&text).contains(['\\', '\'']) {
        text = split_command_line(&text).ok_or_else(|| invalid("has an unclosed quote"))?.join(" ");
    }

    if text.trim().is_empty() {
        return Err(invalid("needs a value"));
    }
    if text.matches('"').count() % 2 == 1 {
        return Err(invalid("has an unclosed quote"));
    }
    if outside_quotes(&text).contains([';', '#', '\\']) {
        return Err(invalid("may contain `;`, `#` and `\\` only in double quotes"));
    }
    Ok(text)
}

/// Returns the value of the one of `synonyms` that the call has. Fails if it has several.
fn one_of(args: &Args, synonyms: &[&'static str]) -> Result<Option<String>, ArgumentError> {
    let given = || synonyms.iter().copied().find(|name| is_given(args, name));
    args.at_most_one(synonyms)?.or_else(given).map(|name| fragment(args, name)).transpose()
}

fn protocol_and_ports(args: &Args) -> Result<Vec<String>, ArgumentError> {
    let protocol = one_of(args, &["proto"])?.map(|protocol| protocol.to_lowercase());

    let mut parts = Vec::new();
    for argument in ["dport", "sport", "dports", "sports"] {
        let Some(ports) = one_of(args, &[argument])? else { continue };
        let Some(protocol) = &protocol else {
            return Err(ArgumentError(format!("argument {argument} needs proto, such as tcp")));
        };
        let field = argument.trim_end_matches('s');
        parts.push(format!("{protocol} {field} {{ {} }}", ports.replace(':', "-")));
    }

    // A port or an ICMP type implies its protocol. Otherwise Salt would match all protocols.
    let has_icmp_type = is_given(args, "icmp-type") || is_given(args, "icmpv6-type");
    if let Some(protocol) = protocol.filter(|protocol| protocol != "all")
        && parts.is_empty()
        && !(has_icmp_type && protocol.contains("icmp"))
    {
        parts.push(format!("meta l4proto {protocol}"));
    }
    Ok(parts)
}

/// Returns the parts that say what happens to a packet.
fn statements(args: &Args) -> Result<Vec<String>, ArgumentError> {
    let mut parts = Vec::new();
    for target in [one_of(args, &["jump", "target"])?, one_of(args, &["j"])?].into_iter().flatten()
    {
        parts.push(if TARGETS.contains(&target.as_str()) { target.to_lowercase() } else { target });
    }

    let port = one_of(args, &["redirect-to", "to-port"])?;
    parts.extend(port.map(|port| format!("redirect to {port}")));
    parts.extend(one_of(args, &["to-source"])?);
    parts.extend(one_of(args, &["to-destination"])?);
    parts.extend(one_of(args, &["reject-with"])?.map(|reply| format!("reject with {reply}")));
    Ok(parts)
}

/// Describes the first argument that Salt would leave out of the rule, unless that is harmless.
fn dropped_argument(args: &Args) -> Option<String> {
    let is_known = |name: &str| {
        has_word(RULE_ARGUMENTS, name)
            || has_word(ENGINE_ARGUMENTS, name)
            || HARMLESS.contains(&name)
    };
    if let Some(name) = args.keywords().keys().find(|name| !is_known(name)) {
        return Some(format!("the argument '{name}' of an nftables rule"));
    }

    let is_neutral = |module: &String| {
        NEUTRAL_MATCHES.contains(&module.as_str())
            || (matches!(module.as_str(), "conntrack" | "state") && is_given(args, "connstate"))
            || args.get("proto").is_some_and(|protocol| protocol == module)
            || is_given(args, &format!("{module}-type"))
    };
    let are_neutral = args.items("match").is_ok_and(|modules| modules.iter().all(is_neutral));
    (!are_neutral).then(|| "this value of the argument 'match' of an nftables rule".into())
}

/// Describes an address that needs DNS, which the namespace for comparing rules cannot reach.
fn host_name(query: &Query<'_>) -> Option<String> {
    let is_host_name = |word: &str| {
        word.contains('.') && !word.contains([':', '@']) && word.contains(char::is_alphabetic)
    };
    let has_host_name =
        |name: &&str| query.text(name).is_some_and(|text| text.split([' ', ',']).any(is_host_name));
    let name = ADDRESSES.into_iter().flatten().find(has_host_name)?;
    Some(format!("a host name in the argument '{name}' of {}", query.function))
}
