//! The `host.*` states, which manage names in hosts(5). A changed file is written in Salt's layout,
//! with one line per address.

use crate::validate::{checked_word, join_lines};
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Host, StateFunction, StateResult, parameters,
};
use serde_json::json;
use std::net::IpAddr;

/// The file to edit, unless the setting `hosts.file` names another.
const DEFAULT_FILE: &str = "/etc/hosts";

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction {
        name: "host.absent",
        parameters: parameters!("name, ip"),
        check: |host, args| check_host(host, args, false),
        watch: None,
    },
    StateFunction::new("host.only", parameters!("name, hostnames"), only),
    StateFunction {
        name: "host.present",
        parameters: parameters!("name, ip, comment='', clean=False"),
        check: |host, args| check_host(host, args, true),
        watch: None,
    },
];

/// An entry of `/etc/hosts`: an address with its names. A comment line has an empty address.
#[derive(Default)]
struct Entry {
    address: String,
    names: Vec<String>,
    comment: String,
}

impl Entry {
    /// Formats the entry as a line. Returns `None` for an address without names, which is dropped.
    fn into_line(self) -> Option<String> {
        if self.address.is_empty() {
            return Some(self.comment);
        }
        let comment =
            if self.comment.is_empty() { String::new() } else { format!("\t\t# {}", self.comment) };
        (!self.names.is_empty())
            .then(|| format!("{}\t\t{}{comment}", self.address, self.names.join(" ")))
    }
}

/// Returns the entry for `address`, and adds an empty entry first if there is none.
fn entry_for<'a>(entries: &'a mut Vec<Entry>, address: &str) -> &'a mut Entry {
    let at = entries.iter().position(|entry| entry.address == address).unwrap_or(entries.len());
    if at == entries.len() {
        entries.push(Entry { address: address.into(), ..Entry::default() });
    }
    &mut entries[at]
}

/// Parses `/etc/hosts`. Lines with the same address are merged, and blank lines are dropped.
fn parse(text: &str) -> Vec<Entry> {
    let mut entries = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (words, comment) = line.split_once('#').unwrap_or((line, ""));
        let mut words = words.split_whitespace();
        let Some(address) = words.next() else {
            entries.push(Entry { comment: line.into(), ..Entry::default() });
            continue;
        };

        let entry = entry_for(&mut entries, address);
        entry.names.extend(words.map(Into::into));
        entry.comment = format!("{} {}", entry.comment, comment.trim()).trim().into();
    }
    entries
}

/// Checks `host.present` if `present` is true, and `host.absent` otherwise.
fn check_host(host: &Host, args: &Args, present: bool) -> CheckResult {
    let name = args.word("name", "._-")?;
    let addresses = args.texts("ip")?;
    let comment = args.non_empty_line("comment")?;
    let file = host.tree().path_option("hosts.file", DEFAULT_FILE)?;
    let mut entries = parse(&host.read_config(&file)?);
    let clean = args.flag("clean", false)?;

    // Make sure that every requested address has an entry.
    for address in &addresses {
        check_address("ip", address)?;
        entry_for(&mut entries, address);
    }

    // Edit the entries and record the changes. The name is removed from the requested addresses for
    // `host.absent`, and from all other addresses with `clean`.
    let mut changes = json!({});
    for Entry { address, names, comment: old_comment } in &mut entries {
        let is_requested = addresses.contains(address);
        if is_requested && present {
            if !names.contains(&name) {
                names.push(name.clone());
                changes["added"][&*address] = json!([name]);
            }

            if let Some(comment) =
                comment.as_deref().map(str::trim).filter(|comment| comment != old_comment)
            {
                *old_comment = comment.into();
                changes["comment_added"][&*address] = json!([comment]);
            }
        } else if is_requested || clean {
            let removed_count = names.extract_if(.., |known| *known == name).count();
            if removed_count > 0 {
                changes["removed"][&*address] = json!([name]);
            }
        }
    }

    let subject = format!("{name} ({})", addresses.join(", "));
    let (state, verb) = if present { ("present", "Added") } else { ("absent", "Removed") };
    if changes == json!({}) {
        return CheckOutcome::in_sync(format!("Host {subject} already {state}"));
    }

    CheckOutcome::needs_change(
        StateResult::new(
            format!("Host {subject} would be {}", verb.to_lowercase()),
            changes.clone(),
        ),
        move |host| {
            host.write(file, join_lines(entries.into_iter().filter_map(Entry::into_line)), 0o644)?;
            Ok(StateResult::new(format!("{verb} host {subject}"), changes))
        },
    )
}

/// Checks `host.only`: the address has exactly the given names. Unlike `host.present` and
/// `host.absent`, this leaves the lines of other addresses unchanged.
fn only(host: &Host, args: &Args) -> CheckResult {
    let address = args.required_text("name")?;
    let file = host.tree().path_option("hosts.file", DEFAULT_FILE)?;
    let text = host.read_config(&file)?;
    check_address("name", &address)?;
    let given = args.texts("hostnames")?.join(" ");
    let names = given
        .split_whitespace()
        .map(|name| checked_word("a host name", name, "._-"))
        .collect::<Result<Vec<_>, _>>()?;
    let old = entry_for(&mut parse(&text), &address).names.join(" ");
    let new = names.join(" ");
    if old == new {
        return CheckOutcome::in_sync(format!("IP address {address} already set to \"{new}\""));
    }

    // The new line replaces the address's first line, and its other lines are dropped. If the
    // address has no line yet, the new line is appended.
    let mut new_line = Entry { address: address.clone(), names, ..Entry::default() }.into_line();
    let is_for_address = |line: &str| line.split_whitespace().next() == Some(&address);
    let edited =
        join_lines(text.lines().filter_map(|line| {
            if is_for_address(line) { new_line.take() } else { Some(line.into()) }
        }));
    let changes = json!({&address: {"old": old, "new": new}});
    CheckOutcome::known_change(&address, "changed", changes, |host| {
        host.write(file, edited + &join_lines(new_line), 0o644)
    })
}

fn check_address(what: &str, address: &str) -> Result<IpAddr, ArgumentError> {
    address.parse().map_err(|_| {
        ArgumentError(format!("invalid {what} {address}: expected an IPv4 or IPv6 address"))
    })
}
