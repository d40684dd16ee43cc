//! Compares the lists of a zone or service, such as its ports, with the declared ones.
//!
//! firewalld does not list an entry as it was added. It can join ports into a range, replace their
//! names with numbers, and reorder the parts of a rich rule. A comparison of texts would add such
//! an entry in every run, and would remove it when pruning.

use crate::ArgumentError;
use saltern_wire::function::split_command_line;
use saltern_wire::{Map, Value};
use std::collections::BTreeSet;

/// The notation of the entries of a list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Notation {
    /// A name, which is compared exactly.
    Name,
    /// A network, a MAC address or an IP set.
    Source,
    /// A port or a range with its protocol, such as `80-90/tcp`.
    Port,
    /// A forwarded port.
    Forward,
    RichRule,
}

/// The entries to add to a list and to remove from it.
pub(super) struct Difference {
    pub added: Vec<String>,
    pub removed: Vec<String>,
}

impl Notation {
    /// Converts an `entry` of a state to the form that `firewall-cmd` takes. `services` is the text
    /// of `/etc/services`. Fails for a malformed port or forwarding.
    pub(super) fn convert(self, entry: &str, services: &str) -> Result<String, ArgumentError> {
        let invalid = |example: &str| {
            ArgumentError(format!("invalid entry {entry:?}; write it like {example}"))
        };
        match self {
            Self::Name | Self::Source => Ok(entry.into()),
            Self::RichRule => Ok(entry.lines().collect::<Vec<_>>().join(" ")),
            Self::Port => convert_port(entry, services).ok_or_else(|| invalid("8080-8090/tcp")),
            Self::Forward => convert_forward(entry, services)
                .ok_or_else(|| invalid("80:8080:tcp or 80:8080:tcp:192.0.2.1")),
        }
    }

    /// Returns the changes after which a list with the entries `current` has all `wanted` ones, and
    /// no others if `prunes` is set.
    pub(super) fn compare(self, current: &[String], wanted: &[String], prunes: bool) -> Difference {
        let allowed: BTreeSet<String> = wanted.iter().flat_map(|one| self.meaning(one)).collect();
        let mut removed = Vec::new();
        let mut present = BTreeSet::new();
        for entry in current {
            let meaning = self.meaning(entry);
            if prunes && !meaning.is_subset(&allowed) {
                removed.push(entry.clone());
            } else {
                present.extend(meaning);
            }
        }

        let mut added = Vec::new();
        for entry in wanted {
            let meaning = self.meaning(entry);
            if !meaning.is_subset(&present) {
                added.push(entry.clone());
                present.extend(meaning);
            }
        }
        Difference { added, removed }
    }

    /// Returns `entries` as Salt reports them.
    pub(super) fn report(self, entries: &[String]) -> Value {
        if self != Self::Forward {
            return entries.into();
        }

        let describe = |entry: &String| {
            let labels = ["Source port", "Protocol", "Destination port", "Destination address"];
            let values = entry.splitn(4, ':').map(|field| field.split('=').nth(1).into());
            Value::Object(labels.into_iter().map(String::from).zip(values).collect::<Map>())
        };
        entries.iter().map(describe).collect()
    }

    /// Returns what `entry` stands for, in a form that is the same for all its spellings. That is
    /// one item for each port of a range, and a single item otherwise.
    fn meaning(self, entry: &str) -> BTreeSet<String> {
        let meaning = match self {
            Self::Port => single_ports(entry),
            Self::RichRule => sorted_rule(entry).map(|rule| BTreeSet::from([rule])),
            Self::Source if !entry.starts_with("ipset:") => {
                Some(BTreeSet::from([entry.to_uppercase()]))
            }
            Self::Name | Self::Source | Self::Forward => None,
        };
        meaning.unwrap_or_else(|| BTreeSet::from([entry.to_owned()]))
    }
}

/// Returns a forwarding in the notation of `firewall-cmd`.
pub(super) fn forward(port: &str, protocol: &str, to_port: &str, to_address: &str) -> String {
    format!("port={port}:proto={protocol}:toport={to_port}:toaddr={to_address}")
}

fn convert_port(entry: &str, services: &str) -> Option<String> {
    let (ports, protocol) = entry.split_once('/')?;
    let ports = numeric_range(ports, services)?;
    ["tcp", "udp", "sctp", "dccp"].contains(&protocol).then(|| format!("{ports}/{protocol}"))
}

fn convert_forward(entry: &str, services: &str) -> Option<String> {
    let mut fields = entry.splitn(4, ':');
    let port = numeric_range(fields.next()?, services)?;
    let to_port = match fields.next()? {
        "" => String::new(),
        ports => numeric_range(ports, services)?,
    };
    let protocol = fields.next()?;
    Some(forward(&port, protocol, &to_port, fields.next().unwrap_or_default()))
}

fn numeric_range(text: &str, services: &str) -> Option<String> {
    let (first, last) = parse_range(text, services)?;
    Some(if first == last { first.to_string() } else { format!("{first}-{last}") })
}

/// Returns the lowest and the highest port of a range or a single port.
fn parse_range(text: &str, services: &str) -> Option<(u16, u16)> {
    // The name of a port may contain a hyphen.
    if let Some(port) = parse_port(text, services) {
        return Some((port, port));
    }

    let (one, other) = text.split_once('-')?;
    let one = parse_port(one, services)?;
    let other = parse_port(other, services)?;
    Some((one.min(other), one.max(other)))
}

/// Parses the number of a port, or looks its name up in `services`.
fn parse_port(text: &str, services: &str) -> Option<u16> {
    let lookup = |line: &str| -> Option<u16> {
        let fields: Vec<&str> = line.split('#').next()?.split_whitespace().collect();
        let (number, _) = fields.get(1)?.split_once('/')?;
        number.parse().ok().filter(|_| fields.contains(&text))
    };
    text.trim().parse().ok().or_else(|| services.lines().find_map(lookup))
}

fn single_ports(entry: &str) -> Option<BTreeSet<String>> {
    let (ports, protocol) = entry.split_once('/')?;
    let (first, last) = parse_range(ports, "")?;
    Some((first..=last).map(|port| format!("{port}/{protocol}")).collect())
}

/// Returns a text for comparing firewalld rich rules that ignores the order of their parts.
/// Returns `None` if a quote is not closed.
fn sorted_rule(rule: &str) -> Option<String> {
    let mut parts = Vec::new();
    let mut element = String::new();
    for word in split_command_line(rule)? {
        let part = match word.split_once('=') {
            None if word.eq_ignore_ascii_case("not") => format!("{element} not"),
            None => {
                // A limit belongs to the log or the action before it.
                element = if word == "limit" { format!("{element} limit") } else { word };
                element.clone()
            }
            Some(("priority", "0")) => continue,
            Some(("family" | "priority", _)) => word,
            Some(("invert", "true" | "True" | "yes")) => format!("{element} not"),
            Some(("mac", address)) => format!("{element} mac={}", address.to_uppercase()),
            Some(("value", rate)) if element.ends_with("limit") => {
                let (count, unit) = rate.split_once('/')?;
                format!("{element} {count}/{unit:.1}")
            }
            Some(_) => format!("{element} {word}"),
        };
        parts.push(part);
    }

    parts.sort();
    Some(parts.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewalld::words;

    #[test]
    fn pruning_keeps_a_range_only_if_all_its_ports_are_declared() {
        let current = words("80-81/tcp 90-99/tcp 80/udp");

        let difference = Notation::Port.compare(&current, &words("80/tcp 81/tcp 95/tcp"), true);

        assert_eq!(difference.removed, ["90-99/tcp", "80/udp"]);
        assert_eq!(difference.added, ["95/tcp"]);
    }

    #[test]
    fn rich_rules_with_the_same_words_in_other_elements_differ() {
        for (one, other) in [
            ("source address=a destination address=b", "source address=b destination address=a"),
            ("source not ipset=a destination ipset=b", "source ipset=a destination not ipset=b"),
            ("log limit value=1/m accept", "log accept limit value=1/m"),
        ] {
            assert_ne!(sorted_rule(one), sorted_rule(other), "{one}");
        }
    }
}
