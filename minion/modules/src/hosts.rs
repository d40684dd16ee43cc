//! The states `host.*`: names in hosts(5). A changed file has Salt's layout: one line for each
//! address.

use crate::words::{file_of, word};
use crate::{Args, ArgumentError, Found, Host, Looked, State, StateResult, parameters};
use serde_json::json;
use std::net::IpAddr;

const FILE: &str = "/etc/hosts";

pub(crate) const STATES: &[State] = &[
    State {
        name: "host.absent",
        doc: "/etc/hosts does not give this name to these addresses.",
        parameters: parameters!("name, ip"),
        look: |host, args| look(host, args, false),
        watch: None,
    },
    State::new(
        "host.only",
        "/etc/hosts gives this address exactly these names.",
        parameters!("name, hostnames"),
        only,
    ),
    State {
        name: "host.present",
        doc: "/etc/hosts gives this name to these addresses; with clean, to no other.",
        parameters: parameters!("name, ip, comment='', clean=False"),
        look: |host, args| look(host, args, true),
        watch: None,
    },
];

/// An address with its names; without an address, a line that is only a comment.
#[derive(Default)]
struct Entry {
    address: String,
    names: Vec<String>,
    comment: String,
}

impl Entry {
    fn line(self) -> Option<String> {
        if self.address.is_empty() {
            return Some(self.comment);
        }
        let comment =
            if self.comment.is_empty() { String::new() } else { format!("\t\t# {}", self.comment) };
        (!self.names.is_empty())
            .then(|| format!("{}\t\t{}{comment}", self.address, self.names.join(" ")))
    }
}

/// The entry of an address, which is added if there is none.
fn entry<'a>(entries: &'a mut Vec<Entry>, address: &str) -> &'a mut Entry {
    let at = entries.iter().position(|entry| entry.address == address).unwrap_or(entries.len());
    if at == entries.len() {
        entries.push(Entry { address: address.into(), ..Entry::default() });
    }
    &mut entries[at]
}

fn parse(text: &str) -> Vec<Entry> {
    let mut entries = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (words, comment) = line.split_once('#').unwrap_or((line, ""));
        let mut words = words.split_whitespace();
        let Some(address) = words.next() else {
            entries.push(Entry { comment: line.into(), ..Entry::default() });
            continue;
        };

        let entry = entry(&mut entries, address);
        entry.names.extend(words.map(Into::into));
        entry.comment = format!("{} {}", entry.comment, comment.trim()).trim().into();
    }
    entries
}

fn look(host: &Host, args: &Args, present: bool) -> Looked {
    let name = args.word("name", "._-")?;
    let addresses = args.texts("ip")?;
    let comment = args.filled_line("comment")?;
    let mut entries = parse(&host.read_config(FILE)?);
    let cleans = args.flag("clean", false)?;
    for address in &addresses {
        check_address("ip", address)?;
        entry(&mut entries, address);
    }

    let mut changes = json!({});
    for Entry { address, names, comment: old_comment } in &mut entries {
        let is_named = addresses.contains(address);
        if is_named && present {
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
        } else if (is_named || cleans) && names.extract_if(.., |known| *known == name).count() > 0 {
            changes["removed"][&*address] = json!([name]);
        }
    }

    let subject = format!("{name} ({})", addresses.join(", "));
    let (state, verb) = if present { ("present", "Added") } else { ("absent", "Removed") };
    if changes == json!({}) {
        return Found::as_wanted(format!("Host {subject} already {state}"));
    }

    Found::differs(
        StateResult::new(
            format!("Host {subject} would be {}", verb.to_lowercase()),
            changes.clone(),
        ),
        move |host| {
            host.write(FILE, file_of(entries.into_iter().filter_map(Entry::line)), 0o644)?;
            Ok(StateResult::new(format!("{verb} host {subject}"), changes))
        },
    )
}

/// Unlike the other two, it leaves the lines of other addresses as they are.
fn only(host: &Host, args: &Args) -> Looked {
    let address = args.required_text("name")?;
    let text = host.read_config(FILE)?;
    check_address("name", &address)?;
    let given = args.texts("hostnames")?.join(" ");
    let names = given
        .split_whitespace()
        .map(|name| word("a host name", name, "._-"))
        .collect::<Result<Vec<_>, _>>()?;
    let old = entry(&mut parse(&text), &address).names.join(" ");
    let new = names.join(" ");
    if old == new {
        return Found::as_wanted(format!("IP address {address} already set to \"{new}\""));
    }

    let mut own = Entry { address: address.clone(), names, ..Entry::default() }.line();
    let is_about = |line: &str| line.split_whitespace().next() == Some(&address);
    let kept = file_of(
        text.lines().filter_map(|line| if is_about(line) { own.take() } else { Some(line.into()) }),
    );
    let changes = json!({&address: {"old": old, "new": new}});
    Found::to_be(&address, "changed", changes, |host| host.write(FILE, kept + &file_of(own), 0o644))
}

fn check_address(what: &str, address: &str) -> Result<IpAddr, ArgumentError> {
    address
        .parse()
        .map_err(|_| ArgumentError(format!("{what} has to be an IP address, not {address}")))
}
