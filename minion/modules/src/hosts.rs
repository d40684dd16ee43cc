//! The `host.*` states and the `hosts.*` functions, which manage names in hosts(5). As in Salt,
//! adding a name rewrites the file with one line per address, and other edits change only the lines
//! of their address.

use crate::validate::{checked_word, join_lines};
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError, FunctionResult, Host,
    HostMut, StateFunction, StateResult, parameters,
};
use saltern_wire::Map;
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

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("hosts.add_host", |host, args| edit_pair(host, args, true)),
    Function::reads("hosts.get_alias", |host, args| {
        Ok(json!(names_of(host, &args.required_text("ip")?)?).into())
    }),
    Function::reads("hosts.get_ip", |host, args| {
        let name = args.required_text("host")?;
        let entry = parse(&read(host)?.1).into_iter().find(|entry| entry.names.contains(&name));
        Ok(json!(entry.unwrap_or_default().address).into())
    }),
    Function::reads("hosts.has_pair", |host, args| {
        let names = names_of(host, &args.required_text("ip")?)?;
        let has_all = args.texts("alias")?.iter().all(|name| names.contains(name));
        Ok(json!(has_all && !names.is_empty()).into())
    }),
    Function::reads("hosts.list_hosts", list_hosts),
    Function::writes("hosts.rm_host", |host, args| edit_pair(host, args, false)),
    Function::writes("hosts.set_comment", set_comment),
    Function::writes("hosts.set_host", set_host),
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

/// Returns the path and the text of the hosts file.
fn read(host: &Host) -> Result<(String, String), FunctionError> {
    let file = host.tree().path_option("hosts.file", DEFAULT_FILE)?;
    let text = host.read_config(&file)?;
    Ok((file, text))
}

fn names_of(host: &Host, address: &str) -> Result<Vec<String>, FunctionError> {
    Ok(entry_for(&mut parse(&read(host)?.1), address).names.clone())
}

/// Returns `text` without `name` in the lines of `address`. Those lines get Salt's layout for a
/// removal, in which a space follows each name.
fn without_name(text: &str, address: &str, name: &str) -> String {
    join_lines(text.lines().filter_map(|line| {
        let (words, comment) = line.split_once('#').unwrap_or((line, ""));
        let mut words = words.split_whitespace();
        if words.next() != Some(address) {
            return Some(line.to_owned());
        }

        let names: String =
            words.filter(|word| *word != name).flat_map(|word| [word, " "]).collect();
        let marker = if comment.trim().is_empty() { "" } else { "# " };
        (!names.is_empty()).then(|| format!("{address}\t\t{names}{marker}{}", comment.trim()))
    }))
}

/// Returns `text` with `entry` in place of the first line of its address, and without the other
/// lines of that address. If the address has no line yet, the entry is appended.
fn with_entry(text: &str, entry: Entry) -> String {
    let address = entry.address.clone();
    let mut new_line = entry.into_line();
    let is_for_address = |line: &str| line.split_whitespace().next() == Some(address.as_str());
    let edited =
        join_lines(text.lines().filter_map(|line| {
            if is_for_address(line) { new_line.take() } else { Some(line.into()) }
        }));
    edited + &join_lines(new_line)
}

/// Returns the validated host names in the argument `parameter`, a list or a string with spaces.
fn host_names(args: &Args, parameter: &str) -> Result<Vec<String>, ArgumentError> {
    let given = args.texts(parameter)?.join(" ");
    given.split_whitespace().map(|name| checked_word("a host name", name, "._-")).collect()
}

/// Checks `host.present` if `present` is true, and `host.absent` otherwise.
fn check_host(host: &Host, args: &Args, present: bool) -> CheckResult {
    let name = args.word("name", "._-")?;
    let addresses = args.texts("ip")?;
    let comment = args.non_empty_line("comment")?;
    let (file, mut text) = read(host)?;
    let mut entries = parse(&text);
    let clean = args.flag("clean", false)?;

    // Make sure that every requested address has an entry.
    for address in &addresses {
        // Salt writes any word as an address. With `clean`, that would replace a working entry.
        if clean || checked_word("ip", address, ".:%/_-").is_err() {
            check_address("ip", address)?;
        }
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
                text = without_name(&text, address, &name);
            }
        }
    }

    let subject = format!("{name} ({})", addresses.join(", "));
    let (state, verb) = if present { ("present", "Added") } else { ("absent", "Removed") };
    if changes == json!({}) {
        return CheckOutcome::in_sync(format!("Host {subject} already {state}"));
    }

    if changes.get("added").or(changes.get("comment_added")).is_some() {
        text = join_lines(entries.into_iter().filter_map(Entry::into_line));
    }
    CheckOutcome::needs_change(
        StateResult::new(
            format!("Host {subject} would be {}", verb.to_lowercase()),
            changes.clone(),
        ),
        move |host| {
            host.write(file, text, 0o644)?;
            Ok(StateResult::new(format!("{verb} host {subject}"), changes))
        },
    )
}

/// Checks `host.only`: the address has exactly the given names.
fn only(host: &Host, args: &Args) -> CheckResult {
    let address = args.required_text("name")?;
    let (file, text) = read(host)?;
    check_address("name", &address)?;
    let names = host_names(args, "hostnames")?;
    let old = entry_for(&mut parse(&text), &address).names.join(" ");
    let new = names.join(" ");
    if old == new {
        return CheckOutcome::in_sync(format!("IP address {address} already set to \"{new}\""));
    }

    let edited = with_entry(&text, Entry { address: address.clone(), names, ..Entry::default() });
    let changes = json!({&address: {"old": old, "new": new}});
    CheckOutcome::known_change(&address, "changed", changes, |host| host.write(file, edited, 0o644))
}

/// Implements `hosts.add_host` if `present` is true, and `hosts.rm_host` otherwise.
fn edit_pair(host: &HostMut, args: &Args, present: bool) -> FunctionResult {
    for name in host_names(args, "alias")? {
        check_host(host, &args.clone().with("name", name), present)?.apply(host)?;
    }
    Ok(json!(true).into())
}

fn set_host(host: &HostMut, args: &Args) -> FunctionResult {
    let address = args.required_text("ip")?;
    check_address("ip", &address)?;
    let names = host_names(args, "alias")?;
    let comment = args.non_empty_line("comment")?.unwrap_or_default();

    let (file, text) = read(host)?;
    host.write(file, with_entry(&text, Entry { address, names, comment }), 0o644)?;
    Ok(json!(true).into())
}

fn set_comment(host: &HostMut, args: &Args) -> FunctionResult {
    let (file, text) = read(host)?;
    let mut entries = parse(&text);
    let entry = entry_for(&mut entries, &args.required_text("ip")?);
    if entry.names.is_empty() {
        return Ok(crate::FunctionOutput { value: json!(false), retcode: 1 });
    }

    let comment = args.line("comment")?.unwrap_or_default();
    if entry.comment != comment {
        entry.comment = comment;
        host.write(file, join_lines(entries.into_iter().filter_map(Entry::into_line)), 0o644)?;
    }
    Ok(json!(true).into())
}

/// Implements `hosts.list_hosts`. As in Salt, comment lines are listed under the keys `comment-N`.
fn list_hosts(host: &Host, _: &Args) -> FunctionResult {
    let mut listed = Map::new();
    let mut comment_count = 0;
    for Entry { address, names, comment } in parse(&read(host)?.1) {
        if address.is_empty() {
            listed.insert(format!("comment-{comment_count}"), json!([comment]));
            comment_count += 1;
        } else if comment.is_empty() {
            listed.insert(address, json!({"aliases": names}));
        } else {
            listed.insert(address, json!({"aliases": names, "comment": comment}));
        }
    }
    Ok(json!(listed).into())
}

/// Returns whether the argument `ip` has an item that is not an IP address.
pub(crate) fn has_invalid_address(args: &Args) -> bool {
    args.texts("ip").unwrap_or_default().iter().any(|address| check_address("ip", address).is_err())
}

fn check_address(what: &str, address: &str) -> Result<IpAddr, ArgumentError> {
    address.parse().map_err(|_| {
        ArgumentError(format!("invalid {what} {address}: expected an IPv4 or IPv6 address"))
    })
}
